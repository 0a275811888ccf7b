package simtest

import (
	"context"
	"io"
	"net"
	"os"
	"slices"
	"syscall"
	"time"
)

// conn is one end of a stream.
type conn struct {
	net           *Network
	host, peer    *Host
	in, out       *pipe
	local, remote net.Addr

	// Guarded by the network's mutex.
	readBy, writeBy time.Time
	closed          bool
	broken          error // an error that this end sees at once, even in a partition
}

func (c *conn) LocalAddr() net.Addr  { return c.local }
func (c *conn) RemoteAddr() net.Addr { return c.remote }

func (c *conn) fault(op string, err error) error {
	return &net.OpError{Op: op, Net: "tcp", Source: c.local, Addr: c.remote, Err: err}
}

// Read reads what has arrived, or waits for something.
func (c *conn) Read(b []byte) (int, error) {
	c.net.mu.Lock()
	defer c.net.mu.Unlock()
	for {
		now := time.Now()
		if err := c.stopped(c.in, c.readBy, now); err != nil {
			return 0, c.fault("read", err)
		}
		if !c.host.paused {
			c.in.arrive(now)
			switch {
			case len(b) == 0:
				return 0, nil
			case len(c.in.ready) > 0:
				return c.in.take(b), nil
			case c.in.over(now):
				return 0, io.EOF
			}
		}
		c.wait(c.in, earlier(c.readBy, c.arrival()))
	}
}

func (c *conn) arrival() time.Time {
	if c.host.paused {
		return time.Time{}
	}
	return c.in.due()
}

// Write sends b, and blocks while the pipe is full.
func (c *conn) Write(b []byte) (int, error) {
	c.net.mu.Lock()
	defer c.net.mu.Unlock()
	sent := 0
	for {
		now := time.Now()
		if err := c.stopped(c.out, c.writeBy, now); err != nil {
			return sent, c.fault("write", err)
		}
		if !c.host.paused {
			if c.out.gone && c.net.reach(c.host, c.peer) {
				return sent, c.fault("write", syscall.EPIPE)
			}
			sent += c.out.put(b[sent:], now)
			if sent == len(b) {
				return sent, nil
			}
		}
		c.wait(c.out, c.writeBy)
	}
}

// stopped returns the error that keeps this end from using p, or nil. The caller holds the lock.
func (c *conn) stopped(p *pipe, deadline, now time.Time) error {
	switch {
	case c.broken != nil:
		return c.broken
	case c.closed:
		return net.ErrClosed
	case p.reset != nil && c.net.reach(c.host, c.peer) && !c.host.paused:
		return p.reset
	case !deadline.IsZero() && !now.Before(deadline):
		return os.ErrDeadlineExceeded
	}
	return nil
}

// wait releases the lock until p changes or the deadline passes.
func (c *conn) wait(p *pipe, until time.Time) {
	if p.changed == nil {
		p.changed = make(chan struct{})
	}
	changed := p.changed
	c.net.mu.Unlock()
	defer c.net.mu.Lock()
	if until.IsZero() {
		<-changed
		return
	}
	t := time.NewTimer(time.Until(until))
	defer t.Stop()
	select {
	case <-changed:
	case <-t.C:
	}
}

func earlier(a, b time.Time) time.Time {
	if a.IsZero() || !b.IsZero() && b.Before(a) {
		return b
	}
	return a
}

// Close ends this side; the peer reads what was sent, and then io.EOF.
func (c *conn) Close() error {
	c.net.mu.Lock()
	defer c.net.mu.Unlock()
	if c.closed {
		return c.fault("close", net.ErrClosed)
	}
	c.closed = true
	c.out.ended, c.in.gone = true, true
	c.out.hold(time.Now())
	c.in.wake()
	c.out.wake()
	delete(c.net.conns, c)
	return nil
}

// reset breaks the connection for both ends. The caller holds the lock.
func (c *conn) reset(err error) {
	for _, p := range []*pipe{c.in, c.out} {
		if p.reset == nil {
			p.reset = err
		}
		p.wake()
	}
	if c.host.killed {
		c.broken = err
	}
}

func (c *conn) SetDeadline(t time.Time) error {
	if err := c.SetReadDeadline(t); err != nil {
		return err
	}
	return c.SetWriteDeadline(t)
}

func (c *conn) SetReadDeadline(t time.Time) error {
	return c.deadline(&c.readBy, c.in, t)
}

func (c *conn) SetWriteDeadline(t time.Time) error {
	return c.deadline(&c.writeBy, c.out, t)
}

func (c *conn) deadline(which *time.Time, p *pipe, t time.Time) error {
	c.net.mu.Lock()
	defer c.net.mu.Unlock()
	if c.closed {
		return c.fault("set", net.ErrClosed)
	}
	*which = t
	p.wake()
	return nil
}

const backlog = 4096 // connections that wait to be accepted, as on Linux

// listener accepts streams at a host's port.
type listener struct {
	host    *Host
	port    int
	backlog chan net.Conn
	done    chan struct{}
	closed  bool
}

// Listen listens for streams at a port; 0 takes a free one.
func (h *Host) Listen(port int) (net.Listener, error) {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	l, err := h.listen(port)
	if err != nil {
		return nil, err
	}
	return l, nil
}

// listen opens a port. The caller holds the lock.
func (h *Host) listen(port int) (*listener, error) {
	if port == 0 {
		port = h.freePort()
	}
	switch {
	case h.killed:
		return nil, h.fault("listen", syscall.ENETDOWN)
	case h.listeners[port] != nil:
		return nil, h.fault("listen", syscall.EADDRINUSE)
	}
	l := &listener{host: h, port: port, backlog: make(chan net.Conn, backlog), done: make(chan struct{})}
	h.listeners[port] = l
	return l, nil
}

func (h *Host) freePort() int {
	h.ephemeral++
	return h.ephemeral
}

func (h *Host) fault(op string, err error) error {
	return &net.OpError{Op: op, Net: "tcp", Addr: h.addr(0), Err: err}
}

func (h *Host) addr(port int) net.Addr {
	return &net.TCPAddr{IP: h.ip.AsSlice(), Port: port}
}

func (l *listener) Accept() (net.Conn, error) {
	select {
	case c := <-l.backlog:
		return c, nil
	case <-l.done:
		return nil, l.host.fault("accept", net.ErrClosed)
	}
}

func (l *listener) Addr() net.Addr { return l.host.addr(l.port) }

func (l *listener) Close() error {
	l.host.net.mu.Lock()
	defer l.host.net.mu.Unlock()
	if l.closed {
		return l.host.fault("close", net.ErrClosed)
	}
	l.close()
	return nil
}

// close ends the listener and the connections nobody accepted. The caller holds the lock.
func (l *listener) close() {
	if l.closed {
		return
	}
	l.closed = true
	close(l.done)
	if l.host.listeners[l.port] == l {
		delete(l.host.listeners, l.port)
	}
	for {
		select {
		case c := <-l.backlog:
			c.(*conn).reset(syscall.ECONNRESET)
		default:
			return
		}
	}
}

// Dial connects to "name:port" or "ip:port". In a partition, and while this host is
// paused, it waits as long as ctx does.
func (h *Host) Dial(ctx context.Context, addr string) (net.Conn, error) {
	return h.dial(ctx, addr, func() bool { return false })
}

// dial is Dial for a process that may have exited. gone reports that, and is called with the lock
// held.
func (h *Host) dial(ctx context.Context, addr string, gone func() bool) (net.Conn, error) {
	n := h.net
	n.mu.Lock()
	defer n.mu.Unlock()
	to, port, err := n.find(addr)
	if err != nil {
		return nil, h.fault("dial", err)
	}
	// The handshake takes one round trip, once the first packet gets through.
	due := time.Time{}
	for {
		switch {
		case h.killed || gone():
			return nil, h.fault("dial", syscall.ENETDOWN)
		case ctx.Err() != nil:
			return nil, to.fault("dial", ctx.Err())
		case h.paused || !n.reach(h, to):
			n.sleep(ctx, time.Time{})
		case due.IsZero():
			due = time.Now().Add(n.draw(n.streams) + n.draw(n.streams) + 2*n.distance(h, to))
		case time.Now().Before(due):
			n.sleep(ctx, due)
		default:
			return h.connect(to, port)
		}
	}
}

// sleep waits, without the lock, until the faults change, the time until is reached, or ctx ends.
func (n *Network) sleep(ctx context.Context, until time.Time) {
	changed := n.changed
	n.mu.Unlock()
	defer n.mu.Lock()
	var due <-chan time.Time
	if !until.IsZero() {
		t := time.NewTimer(time.Until(until))
		defer t.Stop()
		due = t.C
	}
	select {
	case <-changed:
	case <-due:
	case <-ctx.Done():
	}
}

// connect makes the two ends. The caller holds the lock.
func (h *Host) connect(to *Host, port int) (net.Conn, error) {
	l := to.listeners[port]
	if l == nil || len(l.backlog) == cap(l.backlog) {
		return nil, to.fault("dial", syscall.ECONNREFUSED)
	}
	there, back := newPipe(h, to), newPipe(to, h)
	from, at := h.addr(h.freePort()), to.addr(port)
	ours := &conn{net: h.net, host: h, peer: to, in: back, out: there, local: from, remote: at}
	theirs := &conn{net: h.net, host: to, peer: h, in: there, out: back, local: at, remote: from}
	h.net.conns[ours], h.net.conns[theirs] = struct{}{}, struct{}{}
	l.backlog <- theirs // does not block: its length was checked under the same lock
	return ours, nil
}

const maxPipe = 64 << 10 // bytes sent and not yet read, one direction

type segment struct {
	at   time.Time
	data []byte
}

// pipe is one direction of a stream. Fields are guarded by the network's mutex.
type pipe struct {
	net      *Network
	from, to *Host

	flight []segment // on the way, in order of arrival
	ready  []byte    // arrived
	size   int       // bytes of both
	last   time.Time // when the last segment arrives
	ended  bool      // the writer closed; the reader sees that after all data, and not before last
	gone   bool      // the reader closed
	reset  error     // the connection is broken

	changed chan struct{} // closed by wake; nil while nobody waits
}

func newPipe(from, to *Host) *pipe {
	return &pipe{net: from.net, from: from, to: to}
}

func (p *pipe) wake() {
	if p.changed != nil {
		close(p.changed)
		p.changed = nil
	}
}

// arrive moves the segments that are due to ready.
func (p *pipe) arrive(now time.Time) {
	if !p.net.reach(p.from, p.to) {
		return
	}
	n := 0
	for n < len(p.flight) && !p.flight[n].at.After(now) {
		p.ready = append(p.ready, p.flight[n].data...)
		n++
	}
	p.flight = slices.Delete(p.flight, 0, n)
}

// put sends as much of b as fits, and returns the number of bytes.
func (p *pipe) put(b []byte, now time.Time) int {
	n := min(len(b), maxPipe-p.size)
	if n == 0 {
		return 0
	}
	p.hold(now)
	p.flight = append(p.flight, segment{p.last, slices.Clone(b[:n])})
	p.size += n
	p.wake()
	return n
}

// hold sets last to the arrival time of data sent now, which is never before the arrival of earlier
// data.
func (p *pipe) hold(now time.Time) {
	at := now.Add(p.net.draw(p.net.streams) + p.from.streamDelay + p.to.streamDelay + p.net.distance(p.from, p.to))
	if at.After(p.last) {
		p.last = at
	}
}

// take reads what is ready into b.
func (p *pipe) take(b []byte) int {
	n := copy(b, p.ready)
	p.ready = p.ready[n:]
	if len(p.ready) == 0 {
		p.ready = nil
	}
	p.size -= n
	p.wake()
	return n
}

// due returns when the next segment or the end arrives, or zero if neither is on its way.
func (p *pipe) due() time.Time {
	switch {
	case !p.net.reach(p.from, p.to):
		return time.Time{}
	case len(p.flight) > 0:
		return p.flight[0].at
	case p.ended:
		return p.last
	}
	return time.Time{}
}

// over reports whether the reader has reached the end of the stream.
func (p *pipe) over(now time.Time) bool {
	return p.ended && p.size == 0 && p.net.reach(p.from, p.to) && !now.Before(p.last)
}
