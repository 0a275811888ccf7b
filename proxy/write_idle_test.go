package proxy

import (
	"fmt"
	"io"
	"net/http"
	"strconv"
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
				protocols := new(http.Protocols)
				protocols.SetHTTP1(version == 1)
				protocols.SetUnencryptedHTTP2(version == 2)
				f.serve(f.listen("door"), &http.Server{Handler: f.proxy, Protocols: protocols})
				f.http.Transport.(*http.Transport).Protocols = protocols
				f.add("a", c.answer)
				if r := f.request(http.MethodPost, "http://door"+chatPath, chat("hello")); !r.has(200, c.want) || r.err != nil {
					f.Errorf("got %v, want all of the answer", r)
				}
			}, with(func(c *rigConfig) { c.WriteIdle = writeIdle }))
		}
	}
}
