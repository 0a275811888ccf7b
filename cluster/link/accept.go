package link

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"sync"
	"time"
)

const (
	// Bounds on connections that have not finished their handshake, in total and for one host.
	// Further ones are closed at once.
	maxPending     = 64
	maxPendingHost = 16
)

// accept takes connections until the listener is closed.
func (l *Links) accept(ctx context.Context) {
	waiting := &pendingHandshakes{hosts: map[string]int{}}
	pause := 5 * time.Millisecond
	for {
		conn, err := l.c.Listener.Accept()
		if ctx.Err() != nil || errors.Is(err, net.ErrClosed) {
			if conn != nil {
				conn.Close()
			}
			return
		}
		if err != nil { // out of file descriptors, most likely
			l.warn("accept", "", "accept peer connection", err)
			sleep(ctx, pause)
			pause = min(2*pause, time.Second)
			continue
		}
		pause = 5 * time.Millisecond
		host := remoteHost(conn)
		if !waiting.enter(host) {
			l.m.failures.WithLabelValues("crowded").Inc()
			l.warn("crowded", host, "peer connection closed before its handshake", errCrowded)
			conn.Close()
			continue
		}
		l.wg.Go(func() { l.serveAccepted(ctx, conn, host, waiting) })
	}
}

var errCrowded = errors.New("too many connections wait for their handshake")

// serveAccepted takes one accepted connection through its handshake and serves it.
func (l *Links) serveAccepted(ctx context.Context, conn net.Conn, host string, waiting *pendingHandshakes) {
	p, err := l.handshake(ctx, conn, "")
	waiting.leave(host)
	if err != nil {
		conn.Close()
		if ctx.Err() == nil {
			l.reportFailure(host, err)
		}
		return
	}
	if p.hello.Role == AgentRole {
		l.serveAgent(p)
		return
	}
	l.serve(p) //nolint:errcheck // serve logs it, and the dialler reconnects
}

// reportFailure counts and logs a failed handshake. who is the target's name or the remote host.
func (l *Links) reportFailure(who string, err error) {
	var r *refusal
	if !errors.As(err, &r) {
		l.m.failures.WithLabelValues(failureLabel(err)).Inc()
		l.warn("handshake "+failureLabel(err), who, "peer handshake failed", err)
		return
	}
	by := "us"
	if r.theirs {
		by = "them"
	}
	l.m.refused.WithLabelValues(r.code.String(), by).Inc()
	if !r.code.temporary() {
		l.warn(r.Error(), r.peer, "peer refused", err, slog.String("by", by), slog.String("reason", r.code.String()))
	}
}

// pendingHandshakes counts the handshakes in progress.
type pendingHandshakes struct {
	mu    sync.Mutex
	all   int
	hosts map[string]int
}

func (w *pendingHandshakes) enter(host string) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.all >= maxPending || w.hosts[host] >= maxPendingHost {
		return false
	}
	w.all++
	w.hosts[host]++
	return true
}

func (w *pendingHandshakes) leave(host string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.all--
	if w.hosts[host]--; w.hosts[host] == 0 {
		delete(w.hosts, host)
	}
}

func remoteHost(c net.Conn) string {
	addr := c.RemoteAddr().String()
	if host, _, err := net.SplitHostPort(addr); err == nil {
		return host
	}
	return addr
}
