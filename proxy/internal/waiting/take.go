package waiting

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"kvca/internal/admission"
	"kvca/internal/room"
	"kvca/proxy/internal/queue"
	"kvca/router"
)

// Request is a request that asks for room with one model. Take calls it on the caller's goroutine.
type Request interface {
	// Candidates reads the fleet anew, and returns the request and its backends as routing is to get them.
	Candidates() (*router.Request, []*router.Backend)
	// MustLeave reports whether the request waits in vain, because it is aborted or another model should serve it.
	MustLeave() bool
	// Waiter describes the request to the queue: its tenant, memory, arrival and cached share.
	Waiter() queue.Waiter
	// Book routes the request, once it is admitted. The error is a *router.FullError if it has to wait on.
	Book(ctx context.Context, use Terms) error
}

// Needs are what a request asks for. It gets each only if the settings limit it.
type Needs struct {
	// Room is false for a request that computes nothing, such as a cancellation.
	Room bool
	// Place is false once it has one. MayBeHeld is false once it has been let in, if only for another model.
	Place, MayBeHeld bool
}

// Terms are those on which a request is admitted.
type Terms struct {
	// These are for the fields of router.Request.
	NeedsSlot, MayWait bool
	Grant              admission.Grant
}

// ErrLeave is for a request whose Request.MustLeave is true.
var ErrLeave = errors.New("left the queue")

// RoomUse is what a request holds of the queue while it runs. The zero value holds nothing.
type RoomUse struct {
	queue *queue.Queue
	pool  string
	lease *queue.Lease // nil on a node without tenants
	// isSized says that the lease counts room.Units.
	isSized bool
}

// Release gives the room back. It calls unbook, which takes the request out of its backend's load: after the tenant's
// lease has ended, or another tenant could take reserved room, and before the next waiter is woken.
func (use RoomUse) Release(unbook func()) {
	use.lease.Release()
	unbook()
	if use.queue != nil {
		use.queue.Freed(use.pool)
	}
}

// Wait is a request's wait for one attempt. It spans the calls of Take for several models. The zero value has not begun.
type Wait struct {
	deadline          time.Time
	limit             time.Duration // from which deadline was set
	forPlace, forRoom time.Duration // so far
	// queuedUntil is deadline for other goroutines, and nil until the request has to wait for room.
	queuedUntil atomic.Pointer[time.Time]
}

// RoomDeadline returns when the queue refuses the request. waits is true from the request's first wait for room until Reset.
// Any goroutine may call it.
func (w *Wait) RoomDeadline() (deadline time.Time, waits bool) {
	if until := w.queuedUntil.Load(); until != nil {
		return *until, true
	}
	return time.Time{}, false
}

// Reset makes the wait one that has not begun.
func (w *Wait) Reset() {
	w.deadline = time.Time{}
	w.forPlace, w.forRoom = 0, 0
	w.queuedUntil.Store(nil)
}

// Waited is how long the request has waited so far.
func (w *Wait) Waited() time.Duration { return w.forPlace + w.forRoom }

// Take waits for a place in a cache, then for room, and books the request. The errors are ErrLeave, queue.ErrFull,
// queue.ErrWaited, the context's and those of Request.Book. Without an error, the room must be released.
// The place stays in router.Request.Place for the request's retries, and must be closed in any case.
func (s *Service) Take(ctx context.Context, r Request, needs Needs, wait *Wait) (RoomUse, error) {
	w := waiter{Service: s, request: r, Wait: wait}
	use, err := w.take(ctx, needs)
	if err == router.ErrNoBackend && r.MustLeave() { // its last backend may go during routing
		return RoomUse{}, ErrLeave
	}
	return use, err
}

// LimitsRoom reports whether requests need room.
func (s *Service) LimitsRoom() bool { return s.settings.Load().MaxActive != 0 && s.cfg.Queue != nil }

func (w *waiter) take(ctx context.Context, needs Needs) (RoomUse, error) {
	before := w.forPlace
	if needs.Place {
		if err := w.takePlace(ctx, needs.MayBeHeld); err != nil {
			return RoomUse{}, err
		}
	}
	switch {
	case needs.Room && w.LimitsRoom():
		return w.takeRoom(ctx)
	case w.forPlace > before && w.request.MustLeave():
		return RoomUse{}, ErrLeave
	}
	return RoomUse{}, w.request.Book(ctx, Terms{})
}

// waiter is one call of Take.
type waiter struct {
	*Service
	*Wait
	request  Request
	routing  *router.Request // of the last findPool
	priority room.Priority   // of the last try
	// avoidsDown says that the scheduler has granted it an engine that is down for this node, and would do that again.
	avoidsDown bool
	overdue    overdueWatch
	demand     demandWatch
}
