package backend

import (
	"time"

	"kvca/router"
)

// ReasonFailing is the Status.Reason of a healthy backend whose breaker would be open, if enough other
// backends remained. It lasts until the next whole answer.
const ReasonFailing = "failing"

const (
	failingText = "requests keep failing there, and it stays in service because too few other backends remain: read the engine's log"
	// failingLogGap is the least time between two warnings about one failing backend.
	failingLogGap = time.Minute
)

// markFailing records that a client's failure would have opened the breaker.
func (b *Backend) markFailing(f Failure, client string) {
	var isNews bool
	b.updateCondition(func(c *condition, now time.Time) {
		if !c.breaker.shouldOpen(b.pool.config.BreakerFailures) {
			return // a success came in between
		}
		c.breaker.markFailing(client, now, spread())
		isNews = now.Sub(c.failingLoggedAt) >= failingLogGap
		if isNews {
			c.failingLoggedAt = now
		}
	})
	if isNews {
		b.pool.log.Warn("backend keeps failing, and too few others remain to open its breaker",
			"backend", b.config.ID, "reason", ReasonFailing, "failure", f.String())
	}
}

// FailsClient reports whether a backend in service keeps failing a client's requests, so that a fallback
// model would serve them better. Every few seconds it turns false until the next failure: that is the
// backend's trial. It takes no lock while nothing is wrong.
func (p *Pool) FailsClient(facts *router.Backend, client string) bool {
	if p.MayHaveAvoided() && p.AvoidReason(facts, Scope{Client: client}) != "" {
		return true
	}
	b := p.Of(facts)
	if b == nil || !b.degraded.Load() {
		return false
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.cond.breaker.failsClient(client, time.Now())
}
