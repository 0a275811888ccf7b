package proxy

import (
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

// A prefill leg that outlasts the answer delays its end in the same way.
func TestWriteIdleCutsNoClientThatWaitsForTheEngine(t *testing.T) {
	const writeIdle = time.Second
	stream := streamAPIs["chat"]
	for name, c := range map[string]struct {
		answer http.HandlerFunc
		want   string
	}{
		"a stream ends late": {stream.sends(stream.whole(), func(http.ResponseWriter, *http.Request) { time.Sleep(2 * writeIdle) }), "[DONE]"},
		"a body pauses": {func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Length", strconv.Itoa(len(`{"choices":[]}`)))
			io.WriteString(w, `{"choices":`)
			w.(http.Flusher).Flush()
			time.Sleep(2 * writeIdle)
			io.WriteString(w, `[]}`)
		}, `{"choices":[]}`},
	} {
		for _, version := range []int{1, 2} {
			inVirtualFleet(t, fmt.Sprint(name, " in HTTP ", version), func(f *virtualFleet) {
				f.serveDoor(version, f.proxy)
				f.add("a", c.answer)
				if r := f.request(http.MethodPost, "http://door"+chatPath, chat("hello")); !r.has(200, c.want) || r.err != nil {
					f.Errorf("got %v, want all of the answer", r)
				}
			}, with(func(c *rigConfig) { c.WriteIdle = writeIdle }))
		}
	}
}

// serveDoor serves a handler at http://door, and makes the fleet's client use that HTTP version.
func (f *virtualFleet) serveDoor(version int, h http.Handler) {
	protocols := new(http.Protocols)
	protocols.SetHTTP1(version == 1)
	protocols.SetUnencryptedHTTP2(version == 2)
	f.serve(f.listen("door"), &http.Server{Handler: h, Protocols: protocols})
	f.http.Transport.(*http.Transport).Protocols = protocols
}

type deadlineCounter struct {
	http.ResponseWriter
	calls *atomic.Int64
}

func (d deadlineCounter) Unwrap() http.ResponseWriter { return d.ResponseWriter }

func (d deadlineCounter) SetWriteDeadline(t time.Time) error {
	d.calls.Add(1)
	return http.NewResponseController(d.ResponseWriter).SetWriteDeadline(t)
}

// Each deadline of an HTTP/2 stream wakes the connection's goroutine.
func TestStreamSetsNoWriteDeadlineForEachToken(t *testing.T) {
	stream := streamAPIs["chat"]
	for _, version := range []int{1, 2} {
		inVirtualFleet(t, fmt.Sprint("HTTP ", version), func(f *virtualFleet) {
			var calls atomic.Int64
			f.serveDoor(version, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { f.proxy.ServeHTTP(deadlineCounter{w, &calls}, r) }))
			f.add("a", stream.sends(stream.opening+strings.Repeat(stream.token, 100)+stream.ending, nil))
			f.want(f.request(http.MethodPost, "http://door"+chatPath, streamed(chat("hello"))), 200, "[DONE]")
			if n := calls.Load(); n > 5 {
				f.Errorf("100 tokens set %d write deadlines, want at most 5", n)
			}
		})
	}
}
