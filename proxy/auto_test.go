package proxy

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/tenant"
	"kvca/router/fleet"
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
			if held := f.proxy.statusSources().QueueStatus().Shares[0].Held; held < want || held > want+10 {
				f.Errorf("the team holds %d units, want about %d", held, want)
			}
		}
		f.want(<-done, 200)
		f.wantShares()
	}, withQueue(fleet.AutoMaxActive), withRoster(tenant.Tenant{Name: "team"}))
}

// The document takes 60 kB of 100. Its questions arrive while another prompt fills the engine. The answers have no usage, which
// would change the bytes of a token.
func TestWaitersNeedNoRoomForADocumentThatHasBegunToRun(t *testing.T) {
	inVirtualFleet(t, "a burst", func(f *virtualFleet) {
		e := f.start("a", delayed(20*time.Second, answers(200, "application/json", `{"choices":[{"message":{"content":"a"},"finish_reason":"stop"}]}`)))
		f.register(backend.Config{ID: "a", CacheTokens: 25_000})
		pending := []<-chan reply{f.begin(chatPath, chat(long(99, 60_000)), "Authorization", "job")}
		time.Sleep(18 * time.Second)
		for i := range 4 {
			pending = append(pending, f.begin(chatPath, chat(long(0, 60_000)+long(i+1, 500)), "Authorization", "job"))
		}
		time.Sleep(10 * time.Second)
		if sent := e.served.Load(); sent != 5 {
			f.Errorf("the engine has got %d requests, want all 5", sent)
		}
		for _, done := range pending {
			f.want(<-done, 200)
		}
	}, withQueue(fleet.AutoMaxActive), withRoster(tenant.Tenant{Name: "job"}, tenant.Tenant{Name: "other"}))
}

func TestOnlyAvailableBackendsShowWhatLimitsThem(t *testing.T) {
	g := newRig(t, 1, withQueue(fleet.AutoMaxActive))
	b := g.pool.All()[0]
	for _, standing := range []fleet.Standing{fleet.Available, fleet.Unhealthy, fleet.Broken, fleet.Draining} {
		g.await("the status of a backend that is "+standing.String(), func() bool {
			b.SetStanding(standing) // a health check may reset it
			_, status := g.adminDo("GET", "/cluster/status", "")
			return strings.Contains(status, `"prefill_s"`) == (standing == fleet.Available)
		})
	}
}
