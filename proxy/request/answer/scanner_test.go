package answer

import (
	"io"
	"net/http"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"kvca/proxy/request/apierror"
)

// pieces is a body whose reads are limited to the given sizes, in rotation.
type pieces struct {
	io.Reader
	sizes []int
	reads int
}

func (p *pieces) Read(b []byte) (int, error) {
	p.reads++
	return p.Reader.Read(b[:min(len(b), p.sizes[p.reads%len(p.sizes)])])
}

func TestClientGetsOnlyTheBytesBeforeAnAbortAtAnyReadSize(t *testing.T) {
	messages := API{Style: apierror.Anthropic, KnownEvents: true, HasText: true}
	word := "event: content_block_delta\ndata: {\"delta\":{\"text\":\"a\"}}\n\n"
	cases := []struct {
		api         API
		event, last string
	}{
		{chatAPI, chatChunk(`{"content":"a"}`), `data: {"choices":[{"finish_reason":"abort"}]}` + "\n\ndata: [DONE]\n\n"},
		{chatAPI, chatChunk(`{"content":"` + strings.Repeat("a", 40_000) + `"}`), `data: {"error":{"code":500}}` + "\n\ndata: [DONE]\n\n"},
		{messages, word, "event: message_delta\r\ndata: {\"delta\":{\"stop_reason\": null}}\r\n\r\nevent: message_stop\ndata: {}\n\n"},
		{messages, word, "event: error\ndata: {\"error\":{}}\n\n"},
	}
	rapid.Check(t, func(t *rapid.T) {
		c := rapid.SampledFrom(cases).Draw(t, "case")
		before := strings.Repeat(c.event, rapid.IntRange(1, 4).Draw(t, "events"))
		body := &pieces{Reader: strings.NewReader(before + c.last), sizes: rapid.SliceOfN(rapid.IntRange(1, 50_000), 1, 5).Draw(t, "sizes")}
		a := NewReader(&http.Response{StatusCode: 200, Header: http.Header{"Content-Type": {eventStream}}, Body: io.NopCloser(body)}, c.api)
		defer a.Release()
		var got []byte
		readOn := func() {
			for got = append(got, a.Take()...); a.Err == nil && !a.Suspended(); got = append(got, a.Take()...) {
				a.Next()
			}
		}
		if readOn(); string(got) != before || !a.Suspended() || a.MidEvent() {
			t.Fatalf("before the judgement the client has %d of %d bytes, which end in %q", len(got), len(before), got[max(len(got)-60, 0):])
		}
		a.Resume()
		if readOn(); string(got) != before+c.last {
			t.Fatalf("after Resume the stream ends in %q", got[len(before):])
		}
	})
}

func TestAbortInAnOverlongEventIsWithheld(t *testing.T) {
	stream := `data: {"choices":[{"text":"` + strings.Repeat("a", 3*maxLine) + `","finish_reason":"abort"}]}` + "\n\ndata: [DONE]\n\n"
	for cut := len(stream) - 60; cut < len(stream); cut++ {
		body := io.MultiReader(strings.NewReader(stream[:cut]), strings.NewReader(stream[cut:]))
		a := NewReader(&http.Response{StatusCode: 200, Header: http.Header{"Content-Type": {eventStream}}, Body: io.NopCloser(body)}, chatAPI)
		var got []byte
		for a.Err == nil && !a.Suspended() {
			a.Next()
			got = append(got, a.Take()...)
		}
		if !a.Aborted || strings.Contains(string(got), `"abort"`) || !a.MidEvent() {
			t.Errorf("cut at %d: aborted %t, and the client's part ends in %q", cut, a.Aborted, got[len(got)-40:])
		}
		a.Release()
	}
}
