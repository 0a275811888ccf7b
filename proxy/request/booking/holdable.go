package booking

import (
	"cmp"
	"context"
	"time"

	"kvca/proxy/request/waiting"
)

// maxKeepaliveGap is the longest interval of keep-alives that carries a queued stream through the
// idle timeouts of load balancers.
const maxKeepaliveGap = time.Minute

// firstTokenTimeout returns query.Request.FirstTokenTimeout. It is 0 for a request that must not be
// queued for a cache.
func (b *Booker) firstTokenTimeout(w *Wait) time.Duration {
	if w.KeepaliveGap == 0 || w.KeepaliveGap > maxKeepaliveGap {
		return 0
	}
	header, t := b.call.Client.Request.Header, b.call.Caller.Tenant
	if t == nil {
		return waiting.FirstTokenTimeout(header, b.call.Config.ClientTimeout)
	}
	timeout := waiting.FirstTokenTimeout(header, cmp.Or(t.ClientTimeout, b.call.Config.ClientTimeout))
	return min(timeout, cmp.Or(t.QueueWait, timeout))
}

// BeginHold implements waiting.Request.
func (e queueEntry) BeginHold() {
	e.booker.call.Account.SetHeld(true)
	e.booker.call.Caller.Permit.Pause()
}

// EndHold implements waiting.Request.
func (e queueEntry) EndHold(ctx context.Context) error {
	e.booker.call.Account.SetHeld(false)
	e.booker.prompt.ResumeLimits(ctx)
	if e.booker.prompt.IsOverLimit {
		return errOverLimit
	}
	return nil
}

func (e queueEntry) MayBeTooLong() bool { return e.booker.prompt.MayExceedAllContexts() }

// CrowdsBodyBudget is true once half of the budget is in use. Tenants of the lowest priority class
// get little more than that.
func (e queueEntry) CrowdsBodyBudget() bool {
	call := e.booker.call
	return call.Service.BodyBytes() > call.Config.BodyBudget/2
}
