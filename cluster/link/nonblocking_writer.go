package link

import (
	"errors"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
)

// nonblockingWriter wraps a connection so that a sender can write without blocking, even through TLS, whose
// records can't be interrupted. While tryOnly is set, bytes that the socket does not accept are
// kept in rest, and the caller must arrange a flush.
//
// Only one goroutine of the link writes at a time. The lock is needed because TLS answers a key
// update from within a read.
type nonblockingWriter struct {
	net.Conn
	raw     syscall.RawConn // nil if the connection supports only blocking writes
	tryOnly atomic.Bool

	mu   sync.Mutex
	rest []byte

	// The arguments and results of one attempt, kept here to avoid allocating a closure.
	attempt func(fd uintptr) bool
	b       []byte
	n       int
	err     error
}

func newNonblockingWriter(c net.Conn) *nonblockingWriter {
	o := &nonblockingWriter{Conn: c}
	if sc, ok := c.(syscall.Conn); ok && canAttempt {
		if raw, err := sc.SyscallConn(); err == nil {
			o.raw = raw
			o.attempt = func(fd uintptr) bool {
				o.n, o.err = writeNow(fd, o.b)
				return true // never wait until it is writable
			}
		}
	}
	return o
}

func (o *nonblockingWriter) Write(b []byte) (int, error) {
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
func (o *nonblockingWriter) tryWrite(b []byte) (int, error) {
	o.b, o.n, o.err = b, 0, nil
	err := o.raw.Write(o.attempt)
	o.b = nil
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return 0, nil // of an earlier write: the writer sets a new one
	}
	if err != nil {
		return 0, err
	}
	return o.n, o.err
}

// pending reports whether unwritten bytes are buffered.
func (o *nonblockingWriter) pending() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return len(o.rest) > 0
}

// flush writes the buffered bytes, blocking if needed.
func (o *nonblockingWriter) flush() error {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.flushLocked()
}

func (o *nonblockingWriter) flushLocked() error {
	if len(o.rest) == 0 {
		return nil
	}
	_, err := o.Conn.Write(o.rest)
	o.rest = nil
	return err
}
