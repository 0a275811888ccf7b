package backend

import (
	"sync/atomic"
	"time"
)

// rejectionsShown is how long status shows a backend's rejections after the last one.
const rejectionsShown = 10 * time.Minute

// Rejections are the requests that a provider or a fallback has rejected with a 4xx status since it
// last served one. They need a count of their own, because a 4xx opens no circuit breaker, and
// clients never see the error of a fallback.
type Rejections struct {
	Count int
	// Status and At belong to the latest one.
	Status int
	At     time.Time
}

// rejectionCount holds a backend's Rejections, or nil if it has none.
type rejectionCount struct{ latest atomic.Pointer[Rejections] }

// ReportRejection counts a request that the backend has rejected with a status.
func (c *rejectionCount) ReportRejection(status int) {
	for {
		before := c.latest.Load()
		next := &Rejections{Count: c.rejections().Count + 1, Status: status, At: time.Now()}
		if c.latest.CompareAndSwap(before, next) {
			return
		}
	}
}

func (c *rejectionCount) clearRejections() {
	if c.latest.Load() != nil {
		c.latest.Store(nil)
	}
}

// rejections returns the zero value if there were none recently.
func (c *rejectionCount) rejections() Rejections {
	if r := c.latest.Load(); r != nil && time.Since(r.At) < rejectionsShown {
		return *r
	}
	return Rejections{}
}
