package booking

import (
	"time"

	"kvca/proxy/request/waiting"
	"kvca/proxy/tenant"
	"kvca/router/place"
)

// maxKeepaliveGap is the longest interval of keep-alives that carries a held stream through the idle timeouts of load balancers.
const maxKeepaliveGap = time.Minute

// firstTokenTimeout returns query.Request.FirstTokenTimeout. It is 0 for a request that must not be held.
func (b *Booker) firstTokenTimeout(w *Wait) time.Duration {
	if w.KeepaliveGap == 0 || w.KeepaliveGap > maxKeepaliveGap || !mayHoldTurnsOf(b.call.Caller.Tenant) {
		return 0
	}
	stated := b.call.Config.ClientTimeout
	if t := b.call.Caller.Tenant; t != nil && t.ClientTimeout > 0 {
		stated = t.ClientTimeout
	}
	return waiting.FirstTokenTimeout(b.call.Client.Request.Header, stated)
}

// mayHoldTurnsOf is false for a tenant that has asked for shorter waits, and for one with a limit on concurrent requests. Held turns
// would use that limit up, and its other requests would be refused. t may be nil.
//
// No operator has asked for the wait of --session-wait auto, so it must cost no request: neither the one that is held, nor another
// that needs what it takes meanwhile.
func mayHoldTurnsOf(t *tenant.Tenant) bool {
	if t == nil {
		return true
	}
	for _, limits := range t.PerModel {
		if limits.Concurrent > 0 {
			return false
		}
	}
	return t.Limits.Concurrent == 0 && t.PerUser.Concurrent == 0 && (t.QueueWait == 0 || t.QueueWait >= place.MaxAutoWait)
}

func (e queueEntry) MayBeTooLong() bool { return e.booker.prompt.MayExceedAllContexts() }

// CrowdsBodyBudget is true once half of the budget is in use. Tenants of the lowest class get little more than that.
func (e queueEntry) CrowdsBodyBudget() bool {
	call := e.booker.call
	return call.Service.BodyBytes() > call.Config.BodyBudget/2
}
