package backend

import (
	"errors"
	"io"
	"net"
	"sync"
	"syscall"
	"time"
)

var errBodyReleased = errors.New("request body is no longer there")

// bodyReader reads a request body from the caller's slice. After detach it does not touch the
// slice, so the caller may reuse it while net/http still holds the reader.
type bodyReader struct {
	mu   sync.Mutex // held while the slice is read, during a write to the backend too
	rest []byte
	gone bool
}

func (p *bodyReader) Read(b []byte) (int, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case p.gone:
		return 0, errBodyReleased
	case len(p.rest) == 0:
		return 0, io.EOF
	}
	n := copy(b, p.rest)
	p.rest = p.rest[n:]
	return n, nil
}

// Close is net/http's: it has read what it wants.
func (p *bodyReader) Close() error { return nil }

// detach waits for a write in progress, which ends with its connection. A body that
// has been read whole still ends in io.EOF: net/http asks once more, and takes
// anything else for a broken request.
func (p *bodyReader) detach() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.rest, p.gone = nil, p.gone || len(p.rest) > 0
}

// sent reports whether all has been read, without waiting for a write in progress.
func (p *bodyReader) sent() bool {
	if !p.mu.TryLock() {
		return false
	}
	defer p.mu.Unlock()
	return len(p.rest) == 0
}

// writeTo writes at most limit bytes of what is left with a single Write. An engine may
// answer before it has all, and close: a body that it refuses by its length. The rest then
// counts as written, or net/http would drop the answer for the error.
func (p *bodyReader) writeTo(w io.Writer, limit int64) (int64, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.gone {
		return 0, errBodyReleased
	}
	all := min(limit, int64(len(p.rest)))
	n, err := w.Write(p.rest[:all])
	if errors.Is(err, syscall.EPIPE) || errors.Is(err, syscall.ECONNRESET) {
		n, err = int(all), nil // the read gets the answer, or the same error
	}
	p.rest = p.rest[n:]
	return int64(n), err
}

// bulkConn writes a payload as it lies. net/http hands a body that exceeds its
// write buffer to the connection's ReadFrom, which would copy it through 32 KiB:
// thirteen writes and as many copies for a prompt of 100k tokens.
type bulkConn struct {
	net.Conn
	opening time.Duration // that it took
}

func (c bulkConn) ReadFrom(r io.Reader) (int64, error) {
	if limited, ok := r.(*io.LimitedReader); ok {
		if p, ok := limited.R.(*bodyReader); ok {
			n, err := p.writeTo(c.Conn, limited.N)
			limited.N -= n
			return n, err
		}
	}
	return io.Copy(c.Conn, r)
}

// CloseWrite ends this side's half of a connection that has become a WebSocket.
func (c bulkConn) CloseWrite() error {
	if half, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return errors.ErrUnsupported
}
