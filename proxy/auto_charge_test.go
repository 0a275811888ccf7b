package proxy

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"kvca/proxy/tenant"
	"kvca/router"
)

// Without a known memory, 5,120 bytes are 100 units.
func TestStreamPaysForTheTextThatItHasSoFar(t *testing.T) {
	inVirtualFleet(t, "longer than expected", func(f *virtualFleet) {
		f.add("a", func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", "text/event-stream")
			for range 10 {
				fmt.Fprintf(w, `data: {"choices":[{"delta":{"content":"%s"}}]}`+"\n\n", strings.Repeat("a", 5120))
				w.(http.Flusher).Flush()
				time.Sleep(time.Second)
			}
			io.WriteString(w, `data: {"choices":[{"delta":{},"finish_reason":"stop"}]}`+"\n\ndata: [DONE]\n\n")
		})
		done := f.begin(chatPath, withMembers(chat("hi"), `"stream":true`), "Authorization", "team")
		time.Sleep(time.Second / 2)
		for _, want := range []int{500, 900} {
			time.Sleep(4 * time.Second)
			if held := (*f.proxy.statusSources().QueueStatus().Shares)[0].Held; held < want || held > want+10 {
				f.Errorf("the team holds %d units, want about %d", held, want)
			}
		}
		f.want(<-done, 200)
		f.wantShares()
	}, withQueue(router.AutoMaxActive), withRoster(tenant.Tenant{Name: "team"}))
}
