package booking

import (
	"context"

	"kvca/proxy/backend"
	"kvca/proxy/internal/prompt"
	"kvca/router"
)

// WithFallbacks returns the reserved backend, chosen, and behind it the next best backends that take the same request, for a
// data plane's own retries. Those are Config.PickerFallbacks at most, and are not booked.
func (b *Booker) WithFallbacks(chosen *backend.Backend) []*backend.Backend {
	offered, c := []*backend.Backend{chosen}, &b.candidates
	if b.call.Config.PickerFallbacks == 0 {
		return offered
	}
	c.Request.MayWait = false
	unfit := b.unfitAsFallback(chosen)
	for range b.call.Config.PickerFallbacks {
		c.ReadPreferred(unfit...)
		d, err := b.call.Env.Router.Explain(&c.Request, c.Backends)
		next := b.call.Env.Pool.Get(d.Backend)
		if err != nil || next == nil || !next.TakesRequestFor(chosen) {
			break
		}
		offered = append(offered, next)
		unfit = append(unfit, next.Facts())
	}
	return offered
}

// unfitAsFallback lists the chosen backend, and the backends that can't take a request which was written for it.
func (b *Booker) unfitAsFallback(chosen *backend.Backend) (unfit []*router.Backend) {
	named, ranked := b.reservation.Ticket.Rank()
	for _, facts := range b.candidates.Backends {
		other := b.call.Env.Pool.Of(facts)
		if other == nil || other == chosen || !other.TakesRequestFor(chosen) || !prompt.IsAvailable(facts) || ranked && !other.SharesRankNumber(chosen, named) {
			unfit = append(unfit, facts)
		}
	}
	return unfit
}

// MoveReservation books the request on the backend to which a data plane has sent it, in place of the reserved one. The request runs
// there already, so it needs no free slot. If served is nil or can't be booked, MoveReservation releases the reservation and returns false.
func (b *Booker) MoveReservation(ctx context.Context, served *backend.Backend) bool {
	if served != nil {
		q := &b.candidates.Request
		q.Pin = served.Facts()
		q.Tried = []*router.Backend{b.reservation.Ticket.Backend}
		q.Excluded = nil
		q.NeedsSlot = false
		q.MayWait = false
		b.candidates.Backends = []*router.Backend{q.Pin}
		b.call.Env.Metrics.Retries.Inc()
		b.reservation.Ticket.Close()
		if b.call.Env.Pool.Of(q.Pin) != nil && b.reserve(ctx) == nil {
			return true
		}
	}
	b.reservation.release()
	b.call.Record.Backend = nil
	return false
}
