package logbuffer

import (
	"sync"
	"time"
)

// RememberFor is how long a loss stays recent. It is long enough for an operator to see a short outage in the node's status.
const RememberFor = 3 * time.Minute

// Loss is what a log has lost lately. The zero value is nothing. Its JSON form is part of the peer protocol.
type Loss struct {
	// Count is the lines or spans that were lost since the last pause of RememberFor.
	Count int64 `json:"count"`
	// Cause is the error of the latest one.
	Cause string `json:"cause"`
}

// Losses remembers a log's recent Loss. The zero value is ready, and it is safe for concurrent use.
type Losses struct {
	mu     sync.Mutex
	count  int64
	cause  error
	latest time.Time
}

// Add notes that count lines or spans were lost just now. cause must not be nil.
func (l *Losses) Add(count int64, cause error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if time.Since(l.latest) >= RememberFor {
		l.count = 0
	}
	l.count += count
	l.cause, l.latest = cause, time.Now()
}

// Recent returns the zero Loss if nothing was lost within RememberFor.
func (l *Losses) Recent() Loss {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.count == 0 || time.Since(l.latest) >= RememberFor {
		return Loss{}
	}
	return Loss{l.count, l.cause.Error()}
}
