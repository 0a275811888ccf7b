package node

import (
	"context"
	"net/http"
	"sync"
	"time"
)

// Fixed shutdown timeouts: for handlers whose connections were closed, for admin requests, and for
// leaving the cluster.
const (
	handlerGrace = 5 * time.Second
	adminGrace   = time.Second
	leaveGrace   = 2 * time.Second
)

// drain fails readiness, waits for load balancers to notice, lets requests finish or cuts them off,
// and leaves the cluster. The admin API stays up until the end.
func (n *Node) drain(failed <-chan error) {
	n.draining.Store(true)
	s := n.current.Load()
	n.log.Info("draining", "delay", s.DrainDelay, "timeout", s.DrainTimeout, "in_flight", n.proxy.InFlight())
	if s.DrainDelay > 0 {
		select {
		case <-time.After(s.DrainDelay):
		case <-failed: // a listener failed, so there is no point in waiting
		}
	}
	n.drainClients(s.DrainTimeout)
	if n.peers != nil {
		n.peers.leave()
	}
	_ = shutdown(n.listeners.byFlag("admin").server, adminGrace) // Close cuts what is left
	n.log.Info("drained")
}

// drainClients shuts down all client listeners in parallel and cuts off requests after limit. It
// also waits for handlers, because Server.Shutdown ignores WebSockets.
func (n *Node) drainClients(limit time.Duration) {
	end := time.Now().Add(limit)
	var ending sync.WaitGroup
	for _, l := range n.listeners.all {
		if l.flag == "admin" {
			continue
		}
		ending.Go(func() {
			err := shutdown(l.server, limit)
			if err == nil && l.handlers.wait(time.Until(end)) {
				return
			}
			n.log.Warn("requests cut", "listener", l.flag, "in_flight", n.proxy.InFlight(), "timeout", limit)
			l.server.Close()
			n.proxy.CutSockets()
			l.handlers.wait(handlerGrace)
		})
	}
	ending.Wait()
}

func shutdown(s *http.Server, limit time.Duration) error {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	return s.Shutdown(ctx)
}

// inFlight counts running handlers. net/http waits only for connections, but handlers outlive a
// closed connection and still use the node's parts.
type inFlight struct {
	mu      sync.Mutex
	running int
	empty   chan struct{} // closed when the count reaches 0; nil without waiters
}

// track makes a handler that counts its requests.
func (v *inFlight) track(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		v.mu.Lock()
		v.running++
		v.mu.Unlock()
		defer v.done()
		h.ServeHTTP(w, r)
	})
}

func (v *inFlight) done() {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.running--; v.running == 0 && v.empty != nil {
		close(v.empty)
		v.empty = nil
	}
}

// wait reports whether all handlers returned within limit.
func (v *inFlight) wait(limit time.Duration) bool {
	v.mu.Lock()
	if v.running == 0 {
		v.mu.Unlock()
		return true
	}
	if v.empty == nil {
		v.empty = make(chan struct{})
	}
	empty := v.empty
	v.mu.Unlock()
	select {
	case <-empty:
		return true
	case <-time.After(limit):
		return false
	}
}
