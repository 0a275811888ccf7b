package turn

import (
	"context"
	"errors"
	"time"

	"kvca/proxy/tenant"
	"kvca/router"
)

// Request is a request that asks for its turn. Take calls it on the caller's goroutine.
type Request interface {
	// Needs says what the request asks for with its present model.
	Needs() Needs
	// Candidates reads the fleet anew, and returns the request and its backends as routing is to get them.
	Candidates() (*router.Request, []*router.Backend)
	// MustLeave reports whether the request waits in vain, because it is aborted or another model should serve it.
	MustLeave() bool
	// Leave follows MustLeave. It moves the request to another model, or returns the error that ends it.
	Leave() error
	// Waiter describes the request to the queue: its tenant, memory, arrival and cached share.
	Waiter() tenant.Waiter
	// Book routes the request, once it is admitted. The error is a *router.FullError if it has to wait on.
	Book(ctx context.Context, t Terms) error
}

// Needs are what a request asks for. It gets each only if the settings limit it.
type Needs struct {
	// Slot is false for a request that computes nothing, such as a cancellation.
	Slot bool
	// Place is false once it has one. MayBeHeld is false once it has been let in, if only for another model.
	Place, MayBeHeld bool
}

// Terms are those on which a request is admitted.
type Terms struct {
	// NeedsSlot, MayWait and OthersWait are for the fields of router.Request.
	NeedsSlot, MayWait, OthersWait bool
	// Reserved are backends whose free slots are kept for other tenants. The request must not take one unless it can use
	// no other backend.
	Reserved []*router.Backend
}

// errLeave is for a request whose Request.MustLeave is true.
var errLeave = errors.New("left the queue")

// Turn is what a request holds of the queue while it has a slot. The zero value holds nothing.
type Turn struct {
	queue *tenant.Queue
	pool  string
	lease *tenant.Lease // nil on a node without tenants
}

// Release gives the turn back. It calls unbook, which takes the request out of its backend's load: after the tenant's
// lease has ended, or another tenant could take a reserved slot, and before the next waiter is woken.
func (t Turn) Release(unbook func()) {
	t.lease.Release()
	unbook()
	if t.queue != nil {
		t.queue.Freed(t.pool)
	}
}

// Take waits for a place in a cache, then for a slot, and books the request. waited is 0 if it did not wait. The errors are
// tenant.ErrQueueFull, tenant.ErrWaited, the context's and those of the request. Without one, the turn must be released.
// The place stays in router.Request.Place for the request's retries, and must be closed in any case.
func (s *Service) Take(ctx context.Context, r Request) (t Turn, waited time.Duration, err error) {
	w := waiter{Service: s, request: r}
	for {
		t, err = w.takeForModel(ctx)
		leaves := err == errLeave || err == router.ErrNoBackend && r.MustLeave() // its last backend may go during routing
		if !leaves {
			return t, w.waited, err
		}
		if err = r.Leave(); err != nil {
			return Turn{}, w.waited, err
		}
		w.awaited = nil
	}
}

// LimitsSlots reports whether requests need slots.
func (s *Service) LimitsSlots() bool { return s.settings.Load().MaxActive > 0 && s.cfg.Queue != nil }

// takeForModel is Take for the request's present model, and may return errLeave.
func (w *waiter) takeForModel(ctx context.Context) (Turn, error) {
	needs, before := w.request.Needs(), w.waited
	if needs.Place {
		if err := w.takePlace(ctx, needs.MayBeHeld); err != nil {
			return Turn{}, err
		}
	}
	switch {
	case needs.Slot && w.LimitsSlots():
		return w.takeSlot(ctx)
	case w.waited > before && w.request.MustLeave():
		return Turn{}, errLeave
	}
	return Turn{}, w.request.Book(ctx, Terms{})
}

// waiter is one call of Take.
type waiter struct {
	*Service
	request  Request
	deadline time.Time
	waited   time.Duration
	awaited  *cacheWait // nil until the router says so, which it does once
}
