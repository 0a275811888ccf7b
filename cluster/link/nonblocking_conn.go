package link

import (
	"cmp"
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
)

// nonblockingConn wraps a connection so that a sender can write without blocking, even through TLS, whose
// records can't be interrupted. While tryOnly is set, bytes that the socket does not accept are
// kept in rest, and the caller must arrange a flush.
//
// Only one goroutine of the link writes at a time. The lock is needed because TLS answers a key
// update from within a read.
type nonblockingConn struct {
	net.Conn
	raw     syscall.RawConn // nil if the connection supports only blocking writes
	tryOnly atomic.Bool

	mu   sync.Mutex
	rest []byte

	read, write socketCall
}

// socketCall has the argument and results of a read or write, to avoid allocating a closure for each.
type socketCall struct {
	attempt func(fd uintptr) (done bool)
	b       []byte
	n       int
	err     error
}

// bind sets the system call. Unless it waits, a socket that is not ready transfers 0 bytes.
func (c *socketCall) bind(call func(fd int, b []byte) (int, error), waits bool) {
	c.attempt = func(fd uintptr) bool {
		for c.err = syscall.EINTR; c.err == syscall.EINTR; {
			c.n, c.err = call(int(fd), c.b)
		}
		if c.err != syscall.EAGAIN {
			return true
		}
		c.err = nil
		return !waits
	}
}

// run transfers b through the Read or Write of a syscall.RawConn.
func (c *socketCall) run(through func(func(uintptr) bool) error, b []byte) (int, error) {
	c.b, c.n, c.err = b, 0, nil
	err := through(c.attempt)
	c.b = nil
	return max(c.n, 0), cmp.Or(err, c.err)
}

func newNonblockingConn(c net.Conn) *nonblockingConn {
	o := &nonblockingConn{Conn: c}
	if sc, ok := c.(syscall.Conn); ok && sysWrite != nil {
		if raw, err := sc.SyscallConn(); err == nil {
			o.raw = raw
			o.read.bind(sysRead, true)
			o.write.bind(sysWrite, false)
		}
	}
	return o
}

// Read waits for bytes as the connection's does. One goroutine at a time may call it.
func (o *nonblockingConn) Read(b []byte) (int, error) {
	if o.raw == nil || len(b) == 0 {
		return o.Conn.Read(b)
	}
	n, err := o.read.run(o.raw.Read, b)
	if n == 0 && err == nil {
		err = io.EOF
	}
	return n, err
}

func (o *nonblockingConn) Write(b []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if !o.tryOnly.Load() {
		if err := o.flushLocked(); err != nil {
			return 0, err
		}
		return o.Conn.Write(b)
	}
	n := 0
	if len(o.rest) == 0 {
		var err error
		if n, err = o.tryWrite(b); err != nil {
			return n, err
		}
	}
	o.rest = append(o.rest, b[n:]...)
	return len(b), nil
}

// tryWrite writes as much as the socket accepts without blocking.
func (o *nonblockingConn) tryWrite(b []byte) (int, error) {
	n, err := o.write.run(o.raw.Write, b)
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return 0, nil // of an earlier write: the writer sets a new one
	}
	return n, err
}

// pending reports whether unwritten bytes are buffered.
func (o *nonblockingConn) pending() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return len(o.rest) > 0
}

// flush writes the buffered bytes, blocking if needed.
func (o *nonblockingConn) flush() error {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.flushLocked()
}

func (o *nonblockingConn) flushLocked() error {
	if len(o.rest) == 0 {
		return nil
	}
	_, err := o.Conn.Write(o.rest)
	o.rest = nil
	return err
}
