// Package ratelog decides which of many similar log lines are written.
package ratelog

import (
	"cmp"
	"sync"
	"time"
)

const (
	// maxKeys bounds the remembered keys. At the bound all are forgotten.
	maxKeys = 1024
	// refillEvery is the interval between lines once the burst is used up.
	refillEvery = 5 * time.Second
)

// Limiter allows one line for each key, and also limits the lines of all keys together, because
// remote hosts can choose keys. It is safe for concurrent use. Set its fields before the first call.
type Limiter struct {
	// Every is the time after which a key is allowed again. Default: not until Forget.
	Every time.Duration
	// Burst is how many lines are allowed at once. Default 1,024.
	Burst int

	mu       sync.Mutex
	logged   map[string]time.Time
	refilled time.Time // when the whole burst is available again
}

// Allow reports whether the line for key should be written now.
func (l *Limiter) Allow(key string, now time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if at, ok := l.logged[key]; ok && (l.Every == 0 || now.Sub(at) < l.Every) {
		return false
	}
	used := max(l.refilled.Sub(now), 0) + refillEvery
	if used > time.Duration(cmp.Or(l.Burst, maxKeys))*refillEvery {
		return false
	}
	if l.logged == nil || len(l.logged) >= maxKeys {
		l.logged = make(map[string]time.Time)
	}
	l.logged[key], l.refilled = now, now.Add(used)
	return true
}

// Forget allows key again, for a condition that has ended and may return.
func (l *Limiter) Forget(key string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.logged, key)
}
