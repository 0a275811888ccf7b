package node

import (
	"context"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"kvca/proxy"
	"kvca/proxy/socket"
)

// Fixed shutdown timeouts: for the errors of requests that are cut off, for handlers whose connections
// were closed, for admin requests, and for leaving the cluster.
const (
	cutGrace     = time.Second
	handlerGrace = 5 * time.Second
	adminGrace   = time.Second
	leaveGrace   = 2 * time.Second
)

const (
	// handshakeGrace is for the handshakes that are under way as a port closes, and for accepting them.
	handshakeGrace = 50 * time.Millisecond
	// firstRequestGrace is for the first request of an accepted connection. Some are opened ahead of need.
	firstRequestGrace = 3 * time.Second
)

// drain fails readiness, waits for load balancers to notice, lets requests finish or cuts them off,
// and leaves the cluster. The admin API stays up until the end.
func (n *Node) drain(failed <-chan error) {
	n.draining.Store(true)
	n.proxy.ReleaseSessions()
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
	if n.picker != nil {
		ending.Go(func() { n.drainPicker(limit) })
	}
	for _, l := range n.listeners.all {
		if l.flag == "admin" {
			continue
		}
		ending.Go(func() {
			l.stopAccepting(min(limit, firstRequestGrace))
			err := shutdown(l.server, time.Until(end))
			if err == nil && l.handlers.wait(time.Until(end)) {
				return
			}
			n.log.Warn("requests cut", "listener", l.flag, "in_flight", n.proxy.InFlight(), "timeout", limit)
			n.proxy.CutSockets()
			l.cutRequests(proxy.ErrShuttingDown)
			_ = shutdown(l.server, cutGrace) // Close cuts what is left
			l.server.Close()
			l.handlers.wait(handlerGrace)
		})
	}
	ending.Wait()
}

// stopAccepting closes the port, and waits up to limit until each accepted connection has brought a request.
// Server.Shutdown drops a request that it reads, and a balancer without health checks sends them to the last.
func (l *listener) stopAccepting(limit time.Duration) {
	if socket.IgnoreNewHandshakes(l.port) {
		time.Sleep(handshakeGrace)
	}
	l.Listener.Close()
	<-l.served
	pollUntil(context.Background(), limit, func() bool { return l.Unused() == 0 })
}

func shutdown(s *http.Server, limit time.Duration) error {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	return s.Shutdown(ctx)
}

// closeConnectionsWhen makes a handler whose HTTP/1 answers end their connections while draining is set.
// A TCP balancer moves only new connections, and a request on a kept one is lost if the server closes it
// at that moment.
func closeConnectionsWhen(draining *atomic.Bool, h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.ProtoMajor == 1 && draining.Load() {
			w.Header().Set("Connection", "close")
		}
		h.ServeHTTP(w, r)
	})
}

// inFlight counts running handlers. net/http waits only for connections, but handlers outlive a
// closed connection and still use the node's parts.
type inFlight struct{ running atomic.Int64 }

// track makes a handler that counts its requests.
func (v *inFlight) track(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		v.running.Add(1)
		defer v.running.Add(-1)
		h.ServeHTTP(w, r)
	})
}

// wait reports whether all handlers returned within limit. It polls, as Server.Shutdown does, so
// that requests take no lock.
func (v *inFlight) wait(limit time.Duration) bool {
	returned := func() bool { return v.running.Load() == 0 }
	pollUntil(context.Background(), limit, returned)
	return returned()
}
