package feed

import (
	"bytes"
	"slices"
	"sync"
	"sync/atomic"

	"kvca/proxy/engine/zmtp"
)

// listener is the zmtp.Handler: it copies what comes into the inbox. Its calls
// come from several goroutines where the endpoint is bound.
type listener struct {
	inbox   *inbox
	foreign atomic.Uint64 // messages from other connections since the current one took over

	mu   sync.Mutex   // guards open, and is held while adding to the inbox
	open []*zmtp.Conn // oldest first; only the last one is used
}

func (l *listener) isCurrent(c *zmtp.Conn) bool {
	return len(l.open) > 0 && l.open[len(l.open)-1] == c
}

// Connected makes c the current connection: an engine that restarts may be back before its old
// connection is known to be dead.
func (l *listener) Connected(c *zmtp.Conn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.open = append(l.open, c)
	l.foreign.Store(0)
	l.inbox.put(item{kind: connectionUp})
}

// Message never blocks, since the engine drops batches for a slow reader.
func (l *listener) Message(c *zmtp.Conn, frames [][]byte) {
	seq, payload, err := parseBatch(frames)
	var b batch
	if err == nil {
		b = newBatch(seq, bytes.Clone(payload))
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case !l.isCurrent(c):
		l.foreign.Add(1)
	case err != nil:
		l.inbox.putMalformed(err)
	default:
		l.inbox.putLive(b)
	}
}

// Disconnected switches to the next newest connection, if there is one. That belongs to another
// process.
func (l *listener) Disconnected(c *zmtp.Conn, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	wasCurrent := l.isCurrent(c)
	l.open = slices.DeleteFunc(l.open, func(o *zmtp.Conn) bool { return o == c })
	if !wasCurrent {
		return
	}
	l.foreign.Store(0)
	l.inbox.put(item{kind: connectionDown, err: err})
	if len(l.open) > 0 {
		l.inbox.put(item{kind: otherEngine})
		l.inbox.put(item{kind: connectionUp})
	}
}

// failed is called for each failed connect.
func (l *listener) failed(err error) {
	l.inbox.put(item{kind: connectionFailed, err: err})
}
