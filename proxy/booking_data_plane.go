package proxy

import (
	"context"

	"kvca/proxy/backend"
	"kvca/router"
)

// withFallbacks returns the granted backend, chosen, and behind it the next best backends that take the same request, for a
// data plane's own retries. Those are Config.PickerFallbacks at most, and are not booked.
func (b *booker) withFallbacks(chosen *backend.Backend) []*backend.Backend {
	offered, c := []*backend.Backend{chosen}, &b.candidates
	if b.call.cfg.PickerFallbacks == 0 {
		return offered
	}
	c.request.MayWait = false
	unfit := b.unfitAsFallback(chosen)
	for range b.call.cfg.PickerFallbacks {
		c.readPreferred(unfit...)
		d, err := b.call.env.Router.Explain(&c.request, c.backends)
		next := b.call.env.Pool.Get(d.Backend)
		if err != nil || next == nil || !next.TakesRequestFor(chosen) {
			break
		}
		offered = append(offered, next)
		unfit = append(unfit, next.Facts())
	}
	return offered
}

// unfitAsFallback lists the chosen backend, and the backends that can't take a request which was written for it.
func (b *booker) unfitAsFallback(chosen *backend.Backend) (unfit []*router.Backend) {
	named, ranked := b.grant.ticket.Rank()
	for _, facts := range b.candidates.backends {
		other := b.call.env.Pool.Of(facts)
		if other == nil || other == chosen || !other.TakesRequestFor(chosen) || !isAvailable(facts) || ranked && !other.SharesRankNumber(chosen, named) {
			unfit = append(unfit, facts)
		}
	}
	return unfit
}

// moveGrant books the request on the backend to which a data plane has sent it, in place of the granted one. The request runs
// there already, so it needs no free slot. If served is nil or can't be booked, moveGrant releases the grant and returns false.
func (b *booker) moveGrant(ctx context.Context, served *backend.Backend) bool {
	if served != nil {
		q := &b.candidates.request
		q.Pin = served.Facts()
		q.Tried = []*router.Backend{b.grant.ticket.Backend}
		q.Excluded = nil
		q.NeedsSlot = false
		q.MayWait = false
		b.candidates.backends = []*router.Backend{q.Pin}
		b.call.env.metrics.retries.Inc()
		b.grant.ticket.Close()
		if b.call.env.Pool.Of(q.Pin) != nil && b.reserve(ctx) == nil {
			return true
		}
	}
	b.grant.release()
	b.call.record.backend = nil
	return false
}
