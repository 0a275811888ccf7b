package link

import (
	"net"
	"sync"
	"sync/atomic"
)

// nonblockingConn wraps a connection so that a sender can write without blocking, even through TLS,
// whose records can't be interrupted. While tryOnly is set, bytes that the socket does not accept
// are kept in rest, and the caller must arrange a flush.
//
// Only one goroutine of the link writes at a time. The lock is needed because TLS answers a key
// update from within a read.
type nonblockingConn struct {
	net.Conn
	raw     tryWriter // nil if the connection supports only blocking writes
	tryOnly atomic.Bool

	mu   sync.Mutex
	rest []byte
}

// tryWriter is a connection that can write without waiting. TryWrite returns how many bytes the
// socket took. It takes none after a failure, which the next Write reports.
type tryWriter interface{ TryWrite(b []byte) int }

func (c *Config) newNonblockingConn(conn net.Conn) *nonblockingConn {
	if c.WrapConn != nil {
		conn = c.WrapConn(conn)
	}
	raw, _ := conn.(tryWriter)
	return &nonblockingConn{Conn: conn, raw: raw}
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
		n = o.raw.TryWrite(b)
	}
	o.rest = append(o.rest, b[n:]...)
	return len(b), nil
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
