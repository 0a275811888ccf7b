package proxy

import (
	"context"

	"kvca/proxy/backend"
	"kvca/proxy/internal/turn"
	"kvca/proxy/kvlookup"
	"kvca/proxy/kvtransfer"
	"kvca/proxy/observe"
	"kvca/router"
)

// booker books backends for one prompt, one attempt at a time. It owns what the prompt holds of the fleet: the current grant,
// the session's place in a cache, the KV index's answer, and its count in the model's demand.
type booker struct {
	call   *call
	prompt *modelPrompt
	past   *history

	candidates     candidates
	grant          grant
	demands        [2]*backend.Demand // of the prompt's model, and of the model that the client asked for
	askedIndex     bool
	owesRetryCount bool // the attempt that is being booked is a retry, and not yet in the metric
}

// queueWait is a call's state in the queue, which spans its models. The zero value has not waited.
type queueWait struct {
	current turn.Wait // begins anew for each attempt
	// hasAsked says that the call has had a turn or has waited for one. A session's turn is held only once.
	hasAsked bool
}

// open begins a booker in a zero value, which must not be copied afterwards. Until the booker is closed, the request
// counts for autoscalers. A request at a fallback model also counts for its own model, which would otherwise stay at zero.
func (b *booker) open(p *modelPrompt, past *history) {
	b.call = p.call
	b.prompt = p
	b.past = past
	b.candidates.open(p, past)
	b.grant.routing = &b.candidates.request
	if b.call.dryRun {
		return
	}
	b.demands[0] = b.call.env.Pool.BeginDemand(p.parsed.Model)
	if asked := p.fallbackFor(); asked != "" {
		b.demands[1] = b.call.env.Pool.BeginDemand(asked)
	}
}

// book releases the grant of the attempt before, waits for a place in a cache and for a slot, and reserves a backend. The
// grant is valid until the next call that succeeds.
//
// The error is turn.ErrLeave if another model should serve the request. The other errors are router.ErrNoBackend,
// errClientGone and an *apierror.Error.
func (b *booker) book(ctx context.Context, w *queueWait) (*grant, error) {
	b.grant.release()
	if b.grant.ticket == nil {
		b.candidates.checkSplitting()
	} else {
		b.candidates.readFleet()
	}
	b.owesRetryCount = !b.past.isEmpty()
	needs := turn.Needs{Slot: b.needsSlot(), Place: b.candidates.request.Place == nil, MayBeHeld: !w.hasAsked}
	w.hasAsked = true

	before := w.current.Waited()
	b.call.account.BeginWait()
	t, err := b.call.env.turns.Take(ctx, queueEntry{b}, needs, &w.current)
	b.call.record.Queued += w.current.Waited() - before
	if err == turn.ErrLeave && !b.prompt.isAborted() {
		return nil, err // the wait goes on at the next model
	}
	b.call.account.EndWait()
	if err != nil {
		return nil, b.queueError(ctx, err)
	}
	w.current = turn.Wait{}
	b.grant.turn = t
	return &b.grant, nil
}

func (b *booker) needsSlot() bool {
	return b.call.client.endpoint.computes || b.call.client.endpoint.socket
}

// reserve routes among the candidates, and puts the ticket into the grant. The errors are router.ErrNoBackend, a
// *router.FullError and errAborted. With an error the grant has no new ticket.
func (b *booker) reserve(ctx context.Context) error {
	ticket, err := b.call.env.Router.Route(ctx, &b.candidates.request, b.candidates.backends)
	if b.prompt.isAborted() { // checked afterwards, since routing may wait
		if err == nil {
			ticket.Close()
		}
		return errAborted
	}
	if err != nil {
		return err
	}
	b.grant.ticket = ticket
	b.grant.held = true
	b.call.record.Decision = &ticket.Decision
	b.call.record.backend = ticket.Backend
	return nil
}

// lookupKVIndex asks the KV index about the prompt, once, if the node has an index. It never fails the request.
func (b *booker) lookupKVIndex() {
	c, p := b.call, b.prompt
	if b.askedIndex || c.env.KVIndex == nil || p.hasher == nil || p.request.SkipsCache {
		return
	}
	b.askedIndex = true
	if c.env.Pool.MayHaveGuarded() && !c.caller.trusted && kvtransfer.HasFields(c.body.data) {
		return // a lookup may send the body to an engine's tokenizer
	}
	b.grant.query = c.env.KVIndex.Lookup(c.client.r.Context(), kvlookup.Prompt{
		Path: c.client.endpoint.path, Endpoint: c.client.endpoint.cbr, Body: c.body.data, Parsed: &p.parsed, Hasher: p.hasher,
		Backends: b.candidates.backends, DryRun: c.dryRun,
	}, &b.candidates.request)
}

// explain returns the decision that the first attempt would get, and books nothing. room is the free slots of the request's
// pool, nil without a queue. The error is that of router.Router.Explain.
func (b *booker) explain() (d router.Decision, room *int, err error) {
	q, turns := &b.candidates.request, b.call.env.turns
	b.lookupKVIndex()
	b.candidates.readPreferred()
	b.candidates.checkSplitting()
	q.NeedsSlot = b.needsSlot() && turns.LimitsSlots()
	q.MayWait = true
	d, err = b.call.env.Router.Explain(q, b.candidates.backends)
	if err == nil && q.NeedsSlot {
		room = new(turns.RoomFor(queueEntry{b}))
	}
	return d, room, err
}

// close gives back all that the booker holds. The grant goes first, so that a waiter which is woken finds the load gone. The
// other steps are deferred, so that a panic in one step skips no other. It does nothing the second time, or on a zero value.
func (b *booker) close() {
	defer b.closeQuery()
	defer b.endDemand()
	defer b.releasePlace()
	b.grant.release()
}

func (b *booker) closeQuery() {
	query := b.grant.query
	b.grant.query, b.candidates.request.Index = nil, nil
	query.Close()
}

func (b *booker) endDemand() {
	for _, d := range b.demands {
		d.End()
	}
	clear(b.demands[:])
}

// releasePlace ends the session's turn. A trainer resumes the answers that it aborts, so such a session keeps its room
// in the cache as after a whole answer.
func (b *booker) releasePlace() {
	place := b.candidates.request.Place
	if place == nil {
		return
	}
	b.candidates.request.Place = nil
	r := &b.call.record
	place.Close(r.End == observe.EndWhole || r.End == observe.EndAborted && r.hadOutput && !r.Abandoned)
}
