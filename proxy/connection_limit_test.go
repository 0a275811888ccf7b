package proxy

import (
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"kvca/proxy/status/finding"
	"kvca/router"
)

func withTwoConnections(_ *rigConfig, _ *router.Config, pool *poolConfig) { pool.MaxConns = 2 }

// runsUntil answers when ended is closed.
func runsUntil(ended chan struct{}) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		io.Copy(io.Discard, r.Body)
		select {
		case <-ended:
			answersJSON(`{"choices":[{"message":{"content":"Half"},"finish_reason":"abort"}]}`)(w, r)
		case <-r.Context().Done():
		}
	}
}

func TestAbortPassesAndEndsTheRequestsThatWaitForAConnection(t *testing.T) {
	for _, scheme := range []string{"http", "https"} {
		inVirtualFleet(t, scheme, func(f *virtualFleet) {
			f.scheme = scheme
			aborted := make(chan struct{})
			e := f.add("a", runsUntil(aborted))
			e.route("/abort_requests", func(http.ResponseWriter, *http.Request) { close(aborted) })
			var replies []<-chan reply
			for range 5 {
				replies = append(replies, f.begin(chatPath, chat("hi")))
			}
			began := time.Now()
			f.want(f.ask("/abort_requests", "{}"), 200)
			if took := time.Since(began); took > time.Second || e.served.Load() != 2 {
				f.Errorf("the abort took %v, and %d requests have reached the engine", took, e.served.Load())
			}
			for _, r := range replies[2:] {
				f.want(<-r, 410, "request_aborted")
			}
			for _, r := range replies[:2] {
				f.want(<-r, 200, "Half")
			}
		}, with(withAbortPaths), withTwoConnections)
	}
}

func TestCancelOfAResponsePassesTheLimitOnConnections(t *testing.T) {
	inVirtualFleet(t, "", func(f *virtualFleet) {
		cancelled := make(chan struct{})
		e := f.add("a", runsUntil(cancelled))
		e.route("/v1/responses/resp_1", answersJSON(`{"id":"resp_1"}`))
		f.want(f.request(http.MethodGet, "http://gateway/v1/responses/resp_1", ""), 200)
		e.route("/v1/responses/resp_1/cancel", func(w http.ResponseWriter, r *http.Request) {
			close(cancelled)
			answersJSON(`{"id":"resp_1"}`)(w, r)
		})
		first, second := f.begin(chatPath, chat("a")), f.begin(chatPath, chat("b"))
		f.want(f.ask("/v1/responses/resp_1/cancel", ""), 200)
		<-first
		<-second
	}, withTwoConnections)
}

func TestRequestsThatWaitForAConnectionAreShown(t *testing.T) {
	for scheme, want := range map[string]string{"http": `"running":2,"waiting":3`, "https": `"running":2,"waiting":3`, "h2": `"running":5,"waiting":0`} {
		inDiagnosedFleet(t, scheme, func(d *diagnosed) {
			d.scheme = scheme
			ended := make(chan struct{})
			d.add("a", func(w http.ResponseWriter, r *http.Request) {
				<-ended
				chatAnswer(w, r)
			})
			var replies []<-chan reply
			for range 5 {
				replies = append(replies, d.begin(chatPath, chat("hi")))
			}
			time.Sleep(time.Second)
			if status := strings.Join(strings.Fields(d.get("/cluster/status")), ""); !strings.Contains(status, want) {
				d.Errorf("want %s in %s", want, status)
			}
			if scheme != "h2" {
				d.wantOnly(finding.ConnectionLimit, "a", "3 requests", "--max-connections")
			}
			close(ended)
			for _, r := range replies {
				d.want(<-r, 200)
			}
			d.wantNone(time.Second)
		}, withTwoConnections)
	}
}
