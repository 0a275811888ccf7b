package node

import (
	"io"
	"net/http"
	"time"

	"kvca/proxy"
)

// startupWait bounds how long a request waits for a node that is starting.
const startupWait = 30 * time.Second

// startupHandler serves a listener while the node starts. It answers health checks itself (alive,
// not ready) and holds other requests for up to startupWait.
type startupHandler struct {
	opened chan struct{} // closed by open
	next   http.Handler  // set before opened is closed
}

func newStartupHandler() *startupHandler { return &startupHandler{opened: make(chan struct{})} }

// open passes waiting and future requests to next. Call it once.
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
	switch {
	case proxy.IsLivenessPath(r.URL.Path):
		io.WriteString(w, "ok\n") // a checker that has gone needs no answer
		return
	case proxy.IsHealthPath(r.URL.Path):
		http.Error(w, "not ready: the node is starting", http.StatusServiceUnavailable)
		return
	}
	select {
	case <-h.opened:
		h.next.ServeHTTP(w, r)
	case <-time.After(startupWait):
		w.Header().Set("Content-Type", "application/json")
		w.Header().Set("Retry-After", "5")
		w.WriteHeader(http.StatusServiceUnavailable)
		io.WriteString(w, `{"error":{"message":"This gateway is still starting. Try again in a few seconds.","type":"server_error","param":null,"code":"starting"}}`+"\n")
	case <-r.Context().Done():
	}
}

// withHealth answers health checks before any access control, because load balancers send any Host,
// or none.
func withHealth(next, health http.Handler, isHealth func(path string) bool) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if isHealth(r.URL.Path) {
			health.ServeHTTP(w, r)
			return
		}
		next.ServeHTTP(w, r)
	})
}
