package proxy

import (
	"errors"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// welcomeEvery is how often a WebSocket's key is looked up again.
const welcomeEvery = 2 * time.Second

// closeGrace is how long a WebSocket may live on once one side has ended its half.
const closeGrace = 10 * time.Second

// socket is an open WebSocket: bytes pass between its two ends, and nobody looks at
// them. Two goroutines carry it; the exchange waits for both.
type socket struct {
	client  net.Conn
	backend io.ReadWriteCloser
	moved   atomic.Int64 // when bytes last moved, Unix nanoseconds
	limit   atomic.Int64 // for how long none may move, in nanoseconds
	welcome func() bool  // whether its tenant still may have it; nil without tenants
	closing sync.Once
	timer   *time.Timer
}

// sockets are those that are open.
type sockets struct {
	mu    sync.Mutex
	taken int // places, of open ones and of those that are being opened
	open  map[*socket]struct{}
	over  bool // no more are opened
}

// take takes a place, or returns false where most are taken.
func (s *sockets) take(most int) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.over || s.taken >= most {
		return false
	}
	s.taken++
	return true
}

func (s *sockets) give() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.taken--
}

// enter has a socket cut with the others.
func (s *sockets) enter(one *socket) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.open == nil {
		s.open = make(map[*socket]struct{})
	}
	if s.open[one] = struct{}{}; s.over {
		one.cut()
	}
}

func (s *sockets) leave(one *socket) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.open, one)
}

// CutSockets ends every WebSocket, for good. A server that shuts down knows nothing
// of them: whoever drains it calls this once their time is over, and then waits for
// their handlers.
func (p *Proxy) CutSockets() {
	p.sockets.mu.Lock()
	defer p.sockets.mu.Unlock()
	p.sockets.over = true
	for s := range p.sockets.open {
		s.cut()
	}
}

func newSocket(client net.Conn, backend io.ReadWriteCloser, idle time.Duration, welcome func() bool) *socket {
	s := &socket{client: client, backend: backend, welcome: welcome}
	s.limit.Store(int64(idle))
	s.moved.Store(time.Now().UnixNano())
	s.timer = time.AfterFunc(time.Hour, s.check) // which looks at the timer: only now is it there
	s.timer.Reset(s.until(idle))
	return s
}

// until is when to look at the socket next.
func (s *socket) until(idle time.Duration) time.Duration {
	if s.welcome != nil {
		return min(idle, welcomeEvery)
	}
	return idle
}

// leave closes what is open. The exchange ends with it.
func (s *socket) leave() {
	s.timer.Stop()
	s.cut()
}

// check cuts a socket in which nothing has moved for too long, or whose key has been removed or
// has expired.
func (s *socket) check() {
	quiet := time.Duration(time.Now().UnixNano() - s.moved.Load())
	if left := time.Duration(s.limit.Load()) - quiet; left > 0 && (s.welcome == nil || s.welcome()) {
		s.timer.Reset(s.until(left))
		return
	}
	s.cut()
}

// cut closes both ends, which ends both goroutines.
func (s *socket) cut() {
	s.closing.Do(func() {
		s.client.Close()
		s.backend.Close()
	})
}

// greet sends the answer's header to the client, and to the backend what the client
// has sent before it came.
func (s *socket) greet(head http.Header, early []byte, limit time.Duration) bool {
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
func (s *socket) run(writeIdle time.Duration) {
	var other sync.WaitGroup
	other.Go(func() { s.carry(&timedWriter{s.client, writeIdle, time.Time{}}, s.backend) })
	s.carry(s.backend, s.client)
	other.Wait()
}

// carry carries one direction. The end of a side is passed on as such; then the other
// one has a little time to end too.
func (s *socket) carry(to io.Writer, from io.Reader) {
	buf := chunkBuffers.Get().(*[]byte)
	defer chunkBuffers.Put(buf)
	for {
		n, err := from.Read(*buf)
		if n > 0 {
			s.moved.Store(time.Now().UnixNano())
			if _, failed := to.Write((*buf)[:n]); failed != nil {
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
		s.limit.Store(int64(closeGrace))
		s.moved.Store(time.Now().UnixNano())
		s.timer.Reset(closeGrace)
		return
	}
}

// timedWriter cuts off a client that takes nothing for a while.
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

// CloseWrite ends the gateway's half of the client's connection.
func (w *timedWriter) CloseWrite() error {
	if half, ok := w.Conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return errors.ErrUnsupported
}

// impatient cuts off a backend that takes nothing for a while: a client that has left
// is not noticed while what it sent waits.
type impatient struct {
	io.ReadWriteCloser
	idle time.Duration
}

func (b *impatient) Write(p []byte) (int, error) {
	late := time.AfterFunc(b.idle, func() { b.Close() })
	defer late.Stop()
	return b.ReadWriteCloser.Write(p)
}

// CloseWrite ends this side's half, where the connection can.
func (b *impatient) CloseWrite() error {
	if half, ok := b.ReadWriteCloser.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return b.Close()
}
