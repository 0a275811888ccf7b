package node

import (
	"io"
	"net/http"
	"time"
)

// startupWait bounds how long a request waits for a node that is starting.
const startupWait = 30 * time.Second

// startupHandler serves a listener from the moment that it is open. Until the node
// behind it can take requests it answers health checks by itself: the process is alive
// and not ready. All other requests wait, at most startupWait.
type startupHandler struct {
	opened chan struct{} // closed by open
	next   http.Handler  // set before opened is closed
}

func newStartupHandler() *startupHandler { return &startupHandler{opened: make(chan struct{})} }

// open hands all requests on to next, those that wait too. It may be called once.
func (h *startupHandler) open(next http.Handler) {
	h.next = next
	close(h.opened)
}

func (h *startupHandler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	select {
	case <-h.opened:
		h.next.ServeHTTP(w, r)
		return
	default:
	}
	switch r.URL.Path {
	case "/healthz":
		io.WriteString(w, "ok\n") // a checker that has gone needs no answer
		return
	case "/readyz":
		http.Error(w, "not ready: the node is starting", http.StatusServiceUnavailable)
		return
	}
	limit := time.NewTimer(startupWait)
	defer limit.Stop()
	select {
	case <-h.opened:
		h.next.ServeHTTP(w, r)
	case <-limit.C:
		w.Header().Set("Content-Type", "application/json")
		w.Header().Set("Retry-After", "5")
		w.WriteHeader(http.StatusServiceUnavailable)
		io.WriteString(w, `{"error":{"message":"This gateway is still starting. Try again in a few seconds.","type":"server_error","param":null,"code":"starting"}}`+"\n")
	case <-r.Context().Done():
	}
}

// withHealth answers health checks before anything else looks at the request, whoever
// asks and by whatever name: load balancers send the address that they know, or no
// Host at all.
func withHealth(next, health http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/readyz" || r.URL.Path == "/healthz" {
			health.ServeHTTP(w, r)
			return
		}
		next.ServeHTTP(w, r)
	})
}
