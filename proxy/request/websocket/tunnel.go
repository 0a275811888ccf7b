// Package websocket reads a WebSocket's handshake, and carries its bytes between client and
// backend.
package websocket

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"kvca/internal/panics"
)

// keyRecheckInterval is how often a WebSocket's key is looked up again.
const keyRecheckInterval = 2 * time.Second

// bufferBytes is the buffer of one direction.
const bufferBytes = 32 << 10

// closeGrace is how long a WebSocket may stay open once one side has ended its half.
const closeGrace = 10 * time.Second

// socketTunnel is an open WebSocket: bytes pass between its two ends, unchanged. Two goroutines
// carry it, and Carry waits for both.
type socketTunnel struct {
	client     net.Conn
	backend    io.ReadWriteCloser
	lastActive atomic.Int64 // when bytes last moved, Unix nanoseconds
	idleLimit  atomic.Int64 // how long no bytes may move, in nanoseconds
	keyValid   func() bool  // whether its tenant may keep it open; nil without tenants
	closing    sync.Once
	timer      *time.Timer
	life       context.Context // ends with cut
	end        context.CancelFunc
}

// Set holds the open WebSockets. The zero value is ready.
type Set struct {
	mu     sync.Mutex
	taken  int // permits of open WebSockets and of handshakes
	open   map[*socketTunnel]struct{}
	closed bool // no more are opened
}

// AcquirePermit takes a permit, or returns false at the limit.
func (s *Set) AcquirePermit(most int) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed || s.taken >= most {
		return false
	}
	s.taken++
	return true
}

// Permits returns how many permits are taken.
func (s *Set) Permits() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.taken
}

// ReleasePermit undoes AcquirePermit.
func (s *Set) ReleasePermit() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.taken--
}

// add registers a socket, so that Cut closes it. After Cut, it closes the socket at once.
func (s *Set) add(one *socketTunnel) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.open == nil {
		s.open = make(map[*socketTunnel]struct{})
	}
	if s.open[one] = struct{}{}; s.closed {
		one.cut()
	}
}

func (s *Set) remove(one *socketTunnel) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.open, one)
}

// Cut closes every WebSocket and rejects new ones.
func (s *Set) Cut() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closed = true
	for one := range s.open {
		one.cut()
	}
}

// Ends are the two connections of a WebSocket that a backend has accepted, and its limits.
type Ends struct {
	Client  net.Conn
	Backend io.ReadWriteCloser
	Header  http.Header // of the client's 101
	Early   []byte      // what the client has sent already
	// Idle bounds silence in both directions, WriteIdle each write.
	Idle, WriteIdle time.Duration
	// KeyValid reports whether the tenant may keep the socket open; nil without tenants.
	KeyValid func() bool
	// Messages reads the backend's text messages.
	Messages MessageReader
	// AwaitTokens returns when the client's next bytes may pass, or when its context ends.
	AwaitTokens func(context.Context)
}

// Carry completes the handshake and copies both ways. It returns when both connections are closed.
func (s *Set) Carry(e Ends) {
	t := newSocketTunnel(e.Client, &backendWriter{ReadWriteCloser: e.Backend, idle: e.WriteIdle}, e.Idle, e.KeyValid)
	defer t.close()
	s.add(t)
	defer s.remove(t)
	if t.sendHandshake(e.Header, e.Early, e.WriteIdle) {
		t.run(&e)
	}
}

func newSocketTunnel(client net.Conn, backend io.ReadWriteCloser, idle time.Duration, keyValid func() bool) *socketTunnel {
	s := &socketTunnel{client: client, backend: backend, keyValid: keyValid}
	s.life, s.end = context.WithCancel(context.Background())
	s.idleLimit.Store(int64(idle))
	s.lastActive.Store(time.Now().UnixNano())
	// check reads s.timer, so the real time is set only after this assignment.
	s.timer = time.AfterFunc(time.Hour, s.check)
	s.timer.Reset(s.nextCheck(idle))
	return s
}

// nextCheck is when to check the socket next.
func (s *socketTunnel) nextCheck(idle time.Duration) time.Duration {
	if s.keyValid != nil {
		return min(idle, keyRecheckInterval)
	}
	return idle
}

// close stops the timer, and closes both ends.
func (s *socketTunnel) close() {
	s.timer.Stop()
	s.cut()
}

// check closes a socket in which nothing has moved for too long, or whose key has been removed or
// has expired.
func (s *socketTunnel) check() {
	quiet := time.Duration(time.Now().UnixNano() - s.lastActive.Load())
	if left := time.Duration(s.idleLimit.Load()) - quiet; left > 0 && (s.keyValid == nil || s.keyValid()) {
		s.timer.Reset(s.nextCheck(left))
		return
	}
	s.cut()
}

// cut closes both ends, which ends both goroutines.
func (s *socketTunnel) cut() {
	s.closing.Do(func() {
		s.end()
		s.client.Close()
		s.backend.Close()
	})
}

// sendHandshake sends the response's header to the client, and to the backend what the client has
// sent before it came.
func (s *socketTunnel) sendHandshake(head http.Header, early []byte, limit time.Duration) bool {
	s.client.SetWriteDeadline(time.Now().Add(limit))
	var text strings.Builder
	text.WriteString("HTTP/1.1 101 Switching Protocols\r\n")
	_ = head.Write(&text) // a builder does not fail
	text.WriteString("\r\n")
	if _, err := io.WriteString(s.client, text.String()); err != nil {
		return false
	}
	if len(early) == 0 {
		return true
	}
	_, err := s.backend.Write(early)
	return err == nil
}

// run carries bytes both ways until both sides have ended.
func (s *socketTunnel) run(e *Ends) {
	fromBackend := io.TeeReader(s.backend, &frameReader{messages: e.Messages})
	var other panics.Group
	other.Go(func() { s.copyOneWay(&timedWriter{s.client, e.WriteIdle, time.Time{}}, fromBackend) })
	s.copyOneWay(s.backend, &limitedClient{s.client, func() { e.AwaitTokens(s.life) }})
	other.Wait()
}

// limitedClient holds back what a client has sent until await returns. TCP then stops the client.
type limitedClient struct {
	io.Reader
	await func()
}

func (c *limitedClient) Read(b []byte) (int, error) {
	n, err := c.Reader.Read(b)
	if n > 0 {
		c.await()
	}
	return n, err
}

// copyOneWay carries one direction. When one side ends, it half-closes the other, which then has a
// little time to end too.
func (s *socketTunnel) copyOneWay(to io.Writer, from io.Reader) {
	buf := make([]byte, bufferBytes)
	for {
		n, err := from.Read(buf)
		if n > 0 {
			s.lastActive.Store(time.Now().UnixNano())
			if _, failed := to.Write(buf[:n]); failed != nil {
				s.cut()
				return
			}
		}
		if err == nil {
			continue
		}
		half, ok := to.(interface{ CloseWrite() error })
		if err != io.EOF || !ok || half.CloseWrite() != nil {
			s.cut()
			return
		}
		s.idleLimit.Store(int64(closeGrace))
		s.lastActive.Store(time.Now().UnixNano())
		s.timer.Reset(closeGrace)
		return
	}
}

// timedWriter disconnects a client that reads nothing for a while.
type timedWriter struct {
	net.Conn
	idle  time.Duration
	armed time.Time
}

func (w *timedWriter) Write(b []byte) (int, error) {
	if now := time.Now(); now.Sub(w.armed) > w.idle/10 {
		w.armed = now
		w.SetWriteDeadline(now.Add(w.idle))
	}
	return w.Conn.Write(b)
}

// backendWriter disconnects a backend that reads nothing for a while. Otherwise the gateway would
// not notice that a client has left while its bytes wait.
type backendWriter struct {
	io.ReadWriteCloser
	idle time.Duration
}

func (b *backendWriter) Write(p []byte) (int, error) {
	late := time.AfterFunc(b.idle, func() { b.Close() })
	defer late.Stop()
	return b.ReadWriteCloser.Write(p)
}

// CloseWrite ends this side's half, where the connection can.
func (b *backendWriter) CloseWrite() error {
	if half, ok := b.ReadWriteCloser.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return b.Close()
}

// CloseWrite ends the gateway's half of the client's connection.
func (w *timedWriter) CloseWrite() error {
	if half, ok := w.Conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return errors.ErrUnsupported
}
