package upstream

import (
	"errors"
	"io"
	"sync"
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

// writeAll writes what is left, without a copy.
func (p *bodyReader) writeAll(w io.Writer) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.gone {
		return errBodyReleased
	}
	n, err := w.Write(p.rest)
	p.rest = p.rest[n:]
	return err
}
