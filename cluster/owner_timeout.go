package cluster

import (
	"sync"
	"time"
)

// An owner is hung after hungAfter consecutive timeouts. It is then skipped for hungPause, and
// again after each further timeout. Overlapping calls count as one, since a single scheduling delay
// can make many of them late.
const (
	hungPause = 250 * time.Millisecond
	hungAfter = 3
)

// HealthyFactor multiplies the budget for an owner that is not hung. Its delay is then probably a short
// burst, and its answer is worth the wait.
const HealthyFactor = 8

// maxRTTWait is the longest round trip at which an owner is still asked.
const maxRTTWait = 250 * time.Millisecond

// MinWait returns the minimum timeout for a call: two round trips. Without it, nodes that are further
// apart than the budget could never ask each other. An owner that is tooFar is not asked.
func (p *Peer) MinWait() (wait time.Duration, tooFar bool) {
	l := p.connected()
	if l == nil {
		return 0, false
	}
	rtt := l.RTT()
	return min(2*rtt, maxRTTWait), rtt > maxRTTWait
}

// OwnerHealth tracks the timeouts of one owner. The zero value is healthy. It is safe for concurrent
// use.
type OwnerHealth struct {
	mu     sync.Mutex
	misses int
	last   time.Duration // when the last one was counted
	until  time.Duration // when it is asked again
}

// Hung reports whether the owner is being skipped.
func (t *OwnerHealth) Hung(now time.Duration) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return now < t.until
}

// Timeout returns how long to wait for an answer.
func (t *OwnerHealth) Timeout(budget time.Duration) time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.misses < hungAfter {
		return HealthyFactor * budget
	}
	return budget
}

// RecordMiss records the timeout of a call that was sent at asked.
func (t *OwnerHealth) RecordMiss(asked, now time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.misses > 0 && asked < t.last {
		return
	}
	t.last = now
	if t.misses++; t.misses >= hungAfter {
		t.until = now + hungPause
	}
}

// RecordAnswer records an answer, even a late one.
func (t *OwnerHealth) RecordAnswer() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.misses = 0
}
