package retry

import (
	"sync"
	"time"
)

// Retries may be a fifth of the traffic, so that they do not overload a fleet that is in trouble.
// A quiet gateway may always make ten a second.
const (
	retryShare   = 0.2
	RetryFloor   = 10 // a second
	RetrySeconds = 10 // the window
	// clientErrorHeadroom is the part of the budget that stays free of requests whose clients may be at fault.
	clientErrorHeadroom = 0.5
)

// retryBudget counts requests and retries over the last seconds. The zero value
// is ready.
type retryBudget struct {
	mu      sync.Mutex
	seconds [RetrySeconds]struct {
		at                int64
		requests, retries int
	}
}

func (b *retryBudget) slot(now time.Time) int {
	at := now.Unix()
	i := int(at % RetrySeconds)
	if b.seconds[i].at != at {
		b.seconds[i].at, b.seconds[i].requests, b.seconds[i].retries = at, 0, 0
	}
	return i
}

func (b *retryBudget) countRequest(now time.Time) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.seconds[b.slot(now)].requests++
}

// allow books one retry if the window has room for it beside a part, headroom, that stays free, or if must is set.
func (b *retryBudget) allow(now time.Time, headroom float64, must bool) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	current := b.slot(now)
	requests, retries := 0, 0
	for _, s := range b.seconds {
		if now.Unix()-s.at < RetrySeconds {
			requests += s.requests
			retries += s.retries
		}
	}
	if !must && float64(retries) >= (1-headroom)*max(retryShare*float64(requests), RetryFloor*RetrySeconds) {
		return false
	}
	b.seconds[current].retries++
	return true
}
