package booking

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"sync/atomic"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/backend/kvtransfer"
	"kvca/proxy/kvindex/kvlookup"
	"kvca/proxy/request/apierror"
	"kvca/proxy/request/intake"
	"kvca/proxy/request/prompt"
	"kvca/proxy/request/retry"
	"kvca/proxy/request/waiting"
	"kvca/proxy/status/observe"
	"kvca/router/fleet"
	"kvca/router/plan"
	"kvca/router/query"
	"kvca/router/queue"
	"kvca/router/queue/fairness"
	"kvca/router/queue/waitlist"
	"kvca/state/ring"
)

// Booker reserves backends for one prompt, one attempt at a time. It owns what the prompt holds in
// the fleet: the current reservation, the session's cache reservation, the KV index's result, and
// its count in the model's demand.
type Booker struct {
	call   *intake.Call
	prompt *prompt.Prompt
	past   *retry.History

	candidates     retry.Candidates
	reservation    Reservation
	demands        [2]*backend.Demand // for the prompt's model, and for the requested model
	askedIndex     bool
	owesRetryCount bool // the attempt is a retry that the metric lacks so far
}

// Wait is a call's state in the queue, which spans its models. The zero value has not waited.
type Wait struct {
	// KeepaliveGap is the interval of the keep-alives that the client gets while it waits, or 0 for
	// none.
	KeepaliveGap time.Duration

	current waiting.Wait // is reset for each attempt
	// hasAsked says that the call has passed session admission or has waited for it. Session
	// admission queues a turn only once.
	hasAsked bool
	// limitDeadline is set while the call waits for its tenant's limits.
	limitDeadline atomic.Pointer[time.Time]
}

// RoomDeadline returns when the call's wait for capacity, or for its limits, ends in a rejection.
// Any goroutine may call it.
func (w *Wait) RoomDeadline() (deadline time.Time, waits bool) {
	if until := w.limitDeadline.Load(); until != nil {
		return *until, true
	}
	return w.current.RoomDeadline()
}

// Open initializes a zero booker, which must not be copied afterwards. Until the booker is closed,
// the request counts for autoscalers. A request at a fallback model also counts for its own model,
// which would otherwise stay at zero.
func (b *Booker) Open(p *prompt.Prompt, past *retry.History) {
	b.call = p.Call
	b.prompt = p
	b.past = past
	b.candidates.Open(p, past)
	b.reservation.Routing = &b.candidates.Request
	if !b.call.DryRun {
		b.beginDemand()
	}
}

func (b *Booker) beginDemand() {
	b.demands[0] = b.call.Env.Pool.BeginDemand(b.prompt.Parsed.Model)
	if asked := b.prompt.FallbackFor(); asked != "" {
		b.demands[1] = b.call.Env.Pool.BeginDemand(asked)
	}
}

// Book releases the reservation of the previous attempt, waits for the tenant's limits, for session
// admission and for a slot, and reserves a backend. The reservation is valid until the next call
// that succeeds.
//
// The error is waiting.ErrLeave if another model should serve the request. The other errors are
// router.ErrNoBackend, intake.ErrClientGone and an *apierror.Error.
func (b *Booker) Book(ctx context.Context, w *Wait) (*Reservation, error) {
	b.reservation.release()
	if err := b.checkCuts(); err != nil {
		return nil, err
	}
	if b.prompt.IsOverLimit {
		if err := b.awaitLimits(ctx, w); err != nil {
			return nil, err
		}
	}
	if b.reservation.Ticket == nil {
		b.candidates.CheckSplitting()
	} else {
		b.candidates.ReadFleet()
	}
	b.owesRetryCount = !b.past.IsEmpty()
	q := &b.candidates.Request
	q.FirstTokenTimeout = b.firstTokenTimeout(w)
	needs := waiting.Needs{
		Model: q.Model, Routing: q, Backends: b.candidates.Backends, Sender: b.sender(),
		Room: b.needsRoom(), Place: q.Place == nil, MayBeHeld: !w.hasAsked,
	}
	w.hasAsked = true

	before := w.current.Waited()
	b.call.Account.BeginWait()
	t, err := b.call.Env.Waiting.Take(ctx, queueEntry{b}, needs, &w.current)
	b.call.Record.Queued += w.current.Waited() - before
	b.call.Record.Held = w.current.Held()
	if err == waiting.ErrLeave {
		if err = b.whyEnded(); err == nil {
			return nil, waiting.ErrLeave // the wait continues at the next model
		}
	}
	b.call.Account.EndWait()
	if err == errOverLimit {
		return b.Book(ctx, w) // a request is paused only once
	}
	if (errors.Is(err, queue.ErrFull) || errors.Is(err, queue.ErrWaited)) && b.prompt.MayOverflow(b.past.Barred()) {
		b.past.Overflow(b.prompt, b.queueError(ctx, err))
		w.current.Reset() // the fallback's queue allows a full wait
		return nil, waiting.ErrLeave
	}
	if err != nil {
		return nil, b.queueError(ctx, err)
	}
	w.current.Reset()
	// This replaces the estimate with which the request has waited.
	t.Charge(b.reservation.Ticket.Units())
	b.reservation.use = t
	b.call.Record.Counted = t.Counted
	return &b.reservation, nil
}

// checkCuts returns an error if the prompt fits no backend of its model, and one of them would
// truncate it. If all would reject it, the engines decide, since they have an exact count.
func (b *Booker) checkCuts() error {
	if !b.prompt.WouldBeCut() {
		return nil
	}
	refusal := b.prompt.RefusalForLength()
	if refusal != nil && !b.call.DryRun && b.prompt.HasBetterModel(b.past.Barred()) {
		return waiting.ErrLeave
	}
	return refusal
}

// whyEnded returns the error of a request that no backend may get any more, or nil.
func (b *Booker) whyEnded() error {
	switch {
	case b.prompt.IsAborted():
		return prompt.ErrAborted
	case b.call.IsRevoked():
		return intake.ErrRevoked
	}
	return nil
}

func (b *Booker) needsRoom() bool {
	return b.call.Client.Endpoint.Computes || b.call.Client.Endpoint.Socket
}

// reserve routes among the candidates, and puts the ticket into the reservation. The errors are
// router.ErrNoBackend, a *router.FullError and prompt.ErrAborted. With an error the reservation has
// no new ticket.
func (b *Booker) reserve(ctx context.Context) error {
	ticket, err := b.call.Env.Router.Route(ctx, &b.candidates.Request, b.candidates.Backends)
	if b.prompt.IsAborted() { // checked afterwards, since routing may wait
		if err == nil {
			ticket.Close()
		}
		return prompt.ErrAborted
	}
	if err != nil {
		return err
	}
	b.reservation.Ticket = ticket
	b.reservation.held = true
	b.call.Record.Decision = &ticket.Decision
	b.call.Record.Backend = ticket.Backend
	return nil
}

// lookupKVIndex asks the KV index about the prompt, once, if the node has an index. It never fails
// the request.
func (b *Booker) lookupKVIndex() {
	c, p := b.call, b.prompt
	if b.askedIndex || c.Env.KVIndex == nil || p.Hasher == nil || p.Request.SkipsCache {
		return
	}
	b.askedIndex = true
	if c.Env.Pool.MayHaveGuarded() && !c.Caller.Trusted && kvtransfer.HasFields(c.Body.Text) {
		return // a lookup may send the body to an engine's tokenizer
	}
	b.reservation.Query = c.Env.KVIndex.Lookup(c.Client.Request.Context(), kvlookup.Prompt{
		Path: c.Client.Endpoint.Path, Endpoint: c.Client.Endpoint.CBR, Body: c.Body.Text, Parsed: &p.Parsed, Hasher: p.Hasher,
		Backends: b.candidates.Backends, DryRun: c.DryRun,
	}, &b.candidates.Request)
}

// Explain returns the decision that the first attempt would get, and reserves nothing. room is the
// free slots of the request's pool, nil without a queue. The error comes from
// router.Router.Explain, or an *apierror.Error.
func (b *Booker) Explain() (d plan.Decision, room *int, err error) {
	if err := b.checkCuts(); err != nil {
		return d, nil, err
	}
	q, service := &b.candidates.Request, b.call.Env.Waiting
	b.lookupKVIndex()
	b.candidates.ReadPreferred()
	b.candidates.CheckSplitting()
	q.NeedsSlot = b.needsRoom() && service.NeedsRoom(q.Model)
	q.MayWait = true
	service.SetPriority(q, new(queueEntry{b}.Waiter()), b.sender())
	d, err = b.call.Env.Router.Explain(q, b.candidates.Backends)
	if err == nil && q.NeedsSlot {
		room = new(service.RoomFor(queueEntry{b}))
	}
	return d, room, err
}

// Close releases everything that the booker holds. The reservation goes first, so that a waiter
// which is woken finds the load gone. The other steps are deferred, so that a panic in one step
// skips no other. It does nothing the second time, or on a zero value.
func (b *Booker) Close() {
	defer b.closeQuery()
	defer b.endDemand()
	defer b.releasePlace()
	b.reservation.release()
}

func (b *Booker) closeQuery() {
	query := b.reservation.Query
	b.reservation.Query, b.candidates.Request.Index = nil, nil
	query.Close()
}

func (b *Booker) endDemand() {
	for _, d := range b.demands {
		d.End()
	}
	clear(b.demands[:])
}

// releasePlace ends the session's turn. A trainer resumes the responses that it aborts, so such a
// session keeps its cache reservation as after a complete response.
func (b *Booker) releasePlace() {
	place := b.candidates.Request.Place
	if place == nil {
		return
	}
	b.candidates.Request.Place = nil
	r := &b.call.Record
	if !r.HadOutput && (r.Abandoned || r.Status == observe.StatusClientGone) {
		place.NoteClientLeft()
	}
	place.Close(r.End == observe.EndWhole || r.End == observe.EndAborted && r.HadOutput && !r.Abandoned)
}

// WithFallbacks returns the reserved backend, chosen, and after it the next best backends that take
// the same request, for a data plane's own retries. Those are Config.PickerFallbacks at most, and
// are not reserved.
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

// unfitAsFallback lists the chosen backend, and the backends that can't take a request which was
// written for it.
func (b *Booker) unfitAsFallback(chosen *backend.Backend) (unfit []*fleet.Backend) {
	named, ranked := b.reservation.Ticket.Rank()
	for _, facts := range b.candidates.Backends {
		other := b.call.Env.Pool.Of(facts)
		if other == nil || other == chosen || !other.TakesRequestFor(chosen) || !prompt.IsAvailable(facts) || ranked && !other.SharesRankNumber(chosen, named) {
			unfit = append(unfit, facts)
		}
	}
	return unfit
}

// MoveReservation moves the reservation to the backend to which a data plane has sent the request.
// The request runs there already, so it needs no free slot. If served is nil or can't be reserved,
// MoveReservation releases the reservation and returns false.
func (b *Booker) MoveReservation(ctx context.Context, served *backend.Backend) bool {
	if served != nil {
		q := &b.candidates.Request
		q.Pin = served.Facts()
		q.Tried = []*fleet.Backend{b.reservation.Ticket.Backend}
		q.Excluded = nil
		q.NeedsSlot = false
		q.MayWait = false
		b.candidates.Backends = []*fleet.Backend{q.Pin}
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

// DefaultClass is the priority class of clients without a tenant.
const DefaultClass = 5

// sender identifies the caller. The end users of different keys are different users, even if their
// names are equal.
func (b *Booker) sender() fairness.Identity {
	caller := &b.call.Caller
	who := fairness.Identity{Class: DefaultClass, Weight: 1}
	if t := caller.Tenant; t != nil {
		who = fairness.Identity{ID: ring.Key(t.Name), Class: t.Class, Weight: t.Weight}
	}
	if caller.IsFlex {
		who.Class = waitlist.FlexClass
	}
	who.ID = ring.Mix(ring.Mix(who.ID+uint64(who.Class)^uint64(caller.Person)) ^ caller.UserKey)
	return who
}

// queueEntry is the queue's view of a booker: it implements waiting.Request. During Booker.Book,
// waiting.Service.Take calls it on the same goroutine. Candidates reads the fleet again, Waiter
// describes the request to the queue, and MustLeave says that it waits in vain. Book routes it once
// it is admitted. If that fails with a *router.FullError, the request continues to wait.
type queueEntry struct{ booker *Booker }

func (e queueEntry) Candidates() (*query.Request, []*fleet.Backend) {
	c := &e.booker.candidates
	c.ReadPreferred()
	if e.booker.past.IsEmpty() { // prefill engines may have come or gone
		c.CheckSplitting()
	}
	return &c.Request, c.Backends
}

func (e queueEntry) MustLeave() bool {
	return e.booker.whyEnded() != nil || e.booker.candidates.PrefersOtherModel()
}

func (e queueEntry) FillsNoCache() bool { return e.booker.prompt.ExceedsAllContexts() }

func (e queueEntry) RefusalBeforeWait() error { return e.booker.prompt.RefusalForLength() }

// Waiter puts a retry first, since the request has already waited once.
func (e queueEntry) Waiter() queue.Waiter {
	b := e.booker
	w := queue.Waiter{Class: DefaultClass, Weight: 1}
	if t := b.call.Caller.Tenant; t != nil {
		w = queue.Waiter{Tenant: t.Name, Class: t.Class, Weight: t.Weight}
	}
	w.Person = uint64(b.call.Caller.Person)
	w.User = b.call.Caller.UserKey
	w.Model = b.prompt.Parsed.Model
	w.IsFlex = b.call.Caller.IsFlex
	w.Bytes = b.call.Body.Booked
	w.Since = b.prompt.ParsedAt
	w.Timeout = waiting.NamedTimeout(b.call.Client.Request.Header)
	b.call.Record.NamedTimeout = w.Timeout
	w.Cached = func() float64 { return b.call.Env.Router.CachedShare(&b.candidates.Request, b.candidates.Backends) }
	if !b.past.IsEmpty() {
		w.Class = 0
	} else if w.IsFlex {
		w.Class = waitlist.FlexClass
	}
	return w
}

func (e queueEntry) Book(ctx context.Context, terms waiting.Terms) error {
	b := e.booker
	node, q := b.call.Env, &b.candidates.Request
	if b.owesRetryCount {
		b.owesRetryCount = false
		node.Metrics.Retries.Inc()
	}
	if b.call.IsRevoked() { // the lookup may send the prompt to an engine's tokenizer
		return intake.ErrRevoked
	}
	b.lookupKVIndex()
	q.Detail = q.Detail || node.Logger.Enabled(ctx, slog.LevelDebug) || node.WantsDetail != nil && node.WantsDetail()
	q.NeedsSlot = terms.NeedsSlot
	q.MayWait = terms.MayWait
	q.Grant, q.WasQueued = terms.Grant, terms.Grant != nil
	q.Waited = time.Since(b.prompt.ParsedAt)
	defer func() { q.Grant = nil }()
	node.Pool.AwaitReplacement(ctx, q.Model)
	if err := b.whyEnded(); err != nil { // both steps may have waited
		return err
	}
	b.candidates.ReadPreferred()
	return b.reserve(ctx)
}

// queueError turns an error of waiting.Service.Take into the client's.
func (b *Booker) queueError(ctx context.Context, err error) error {
	q := &b.prompt.Request
	isFull, isLate := errors.Is(err, queue.ErrFull), errors.Is(err, queue.ErrWaited)
	switch {
	case errors.Is(err, ctx.Err()):
		return intake.ErrClientGone
	case (isFull || isLate) && q.Pin == nil && b.call.Env.Waiting.AwaitsEngine(q.Model):
		return prompt.NoBackend(b.prompt.CurrentBackends())
	case isFull:
		return overloaded("queue_full", "All backends of this model are busy, and the queue is full. Try again later.")
	case isLate:
		return overloaded("queue_timeout", "All backends of this model were busy until the request's queue timeout. Try again later.")
	}
	return err
}

func overloaded(code, message string) *apierror.Error {
	return &apierror.Error{Status: http.StatusTooManyRequests, Code: code, Message: message, RetryAfter: 2}
}
