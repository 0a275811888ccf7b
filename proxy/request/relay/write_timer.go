package relay

import (
	"net/http"
	"sync"
	"time"
)

// writeTimer resets an HTTP/2 stream when a single write takes longer than the timeout. The writes
// must not overlap.
//
// An HTTP/2 write deadline also resets a stream that is only waiting for the engine, so each write
// would have to set and clear it. Each of those calls wakes the connection's goroutine. With a
// writeTimer, a write only records its start time.
type writeTimer struct {
	rc      *http.ResponseController
	timeout time.Duration

	mu    sync.Mutex
	began time.Time   // of the current write; zero between writes
	timer *time.Timer // calls check; nil if no check is pending
}

func (t *writeTimer) beginWrite() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.began = time.Now()
	if t.timer == nil {
		t.timer = time.AfterFunc(t.timeout, t.check)
	}
}

func (t *writeTimer) endWrite() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.began = time.Time{}
}

// check uses the response only during a write, and endWrite waits for it. net/http forbids any use
// after the handler has returned.
func (t *writeTimer) check() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.timer = nil
	if t.began.IsZero() {
		return
	}
	if left := t.timeout - time.Since(t.began); left > 0 {
		t.timer = time.AfterFunc(left, t.check)
		return
	}
	t.rc.SetWriteDeadline(t.began) // a deadline in the past resets the stream at once
}

// stop cancels the pending check, which would keep the request in memory. It may be called on nil.
func (t *writeTimer) stop() {
	if t == nil {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.timer != nil {
		t.timer.Stop()
	}
}
