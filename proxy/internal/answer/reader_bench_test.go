package answer

import (
	"io"
	"net/http"
	"testing"
)

// endless is a stream that gives its events in turn, one for each read.
type endless struct {
	events []string
	reads  int
}

func (e *endless) Read(b []byte) (int, error) {
	e.reads++
	return copy(b, e.events[e.reads%len(e.events)]), nil
}

func BenchmarkPassChunk(b *testing.B) {
	body := &endless{events: []string{chatChunk(`{"content":" harbour"}`), chatChunk(`{"content":" of"}`)}}
	a := NewReader(&http.Response{StatusCode: 200, Header: http.Header{"Content-Type": {eventStream}}, Body: io.NopCloser(body)}, chatAPI, nil)
	defer a.Release()
	b.ReportAllocs()
	for b.Loop() {
		a.Next()
		a.Take()
	}
}
