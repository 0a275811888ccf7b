package router

import (
	"cmp"
	"time"

	"kvca/router/internal/holding"
	"kvca/state/session"
)

// A session asks for a place in a cache before each turn. Package holding has the rules. This file connects
// them with a request, and place_room.go with the backends.

// missBelow is the share of the expected bytes under which a turn has missed the cache. Those lack the
// last eighth of the session's own prompt.
const missBelow = 0.95

// Places is the table of places: a session.Places, or one that also tells the peers. One that lacks the method
// SharedBytes of session.Places has no prefix counted as shared when a turn asks.
type Places interface {
	Record(p session.Place)
	Previous(conversation session.Key, chain []uint64, promptBytes int64) (session.Place, bool)
	IsRunning(conversation session.Key, chain []uint64, promptBytes int64) bool
	Resident(key session.Key, now time.Duration) (session.Place, bool)
	Usages(dst []session.CacheUsage, caches []session.Cache, now time.Duration) []session.CacheUsage
	UsageAhead(p *session.Place, now time.Duration) session.Usage
	OwesPlace(p *session.Place) bool
	Model(model session.Key, refill, now time.Duration) session.ModelState
	LongestWait(model session.Key, now time.Duration) time.Duration
}

// unsharedPlaces is a table that can't tell what prompts share.
type unsharedPlaces struct{ Places }

func (unsharedPlaces) SharedBytes(*session.Place, *session.Cache, time.Duration) int64 { return 0 }

func holdingTable(p Places) holding.Table {
	if table, ok := p.(holding.Table); ok {
		return table
	}
	return unsharedPlaces{p}
}

// Applicant says who asks for a place, and where.
type Applicant struct {
	// Pool names the backends, alike for all models that have the same, such as a model and its adapters. A session whose
	// pool gets another name keeps its place.
	Pool  string
	Owner session.Owner
}

// Place is one turn's part of a cache. It belongs to the goroutine that serves the request.
type Place struct {
	router *Router
	pool   string
	turn   *holding.Turn
	// atPrefill says that the place is in the cache of a prefill engine.
	atPrefill bool
	ticket    *Ticket // of the last attempt at the backend that has the place
}

// AskPlace decides whether a request may run on members, the backends of its model. It returns nil for
// a request that takes no room worth counting. Otherwise set Request.Place to the result, wait and call
// Enter if it Waits, and Close it in any case.
func (r *Router) AskPlace(req *Request, members []*Backend, a Applicant) *Place {
	if req.Work != WorkAnswer || req.SkipsCache || req.PartialPrompt || len(req.Chain) == 0 {
		return nil
	}
	// A prompt without messages has no conversation.
	conversation := cmp.Or(req.Conversation, req.Session.Key, a.Owner.Tenant)
	r.placing.Lock()
	defer r.placing.Unlock()
	turn := r.readFleet(a.Pool, members).Ask(&holding.Request{
		ID: r.cfg.Rand(), Conversation: conversation, Session: req.Session.Key, Parent: req.Session.Parent, Agent: req.Session.Agent,
		Owner: a.Owner, Chain: req.Chain, BlockSize: r.cfg.BlockSize, Bytes: req.Bytes,
	})
	if turn == nil {
		return nil
	}
	return &Place{router: r, pool: a.Pool, turn: turn, atPrefill: r.splitsAll(members)}
}

// Waits reports whether the turn has to wait: until Router.HasPlace for its Bytes, until it NeedsNoRoom, or for the
// caller's limit.
func (p *Place) Waits() bool { return p.turn.Waits() }

// Bytes is the room that the turn needs, in bytes of CBR.
func (p *Place) Bytes() int64 { return p.turn.Bytes() }

// NeedsNoRoom reports whether a waiting turn may enter out of order, because others have brought its prompt.
func (p *Place) NeedsNoRoom() bool { return p.turn.NeedsNoRoom(p.router.now()) }

// Watch signals changed, without blocking, when NeedsNoRoom may have become true. The caller must call stop.
func (p *Place) Watch(changed chan struct{}) (stop func()) { return p.turn.Watch(changed) }

// Precedence says how far the turn should go ahead of others that wait, from 0 to 1.
func (p *Place) Precedence() float64 { return p.turn.Precedence() }

// Enter ends the wait, whether or not one of members has room.
func (p *Place) Enter(members []*Backend) {
	p.router.placing.Lock()
	defer p.router.placing.Unlock()
	p.turn.Enter(p.router.readFleet(p.pool, members))
}

// settle moves the place to the backend of an attempt, unless that is for the other leg of a split request.
func (p *Place) settle(t *Ticket, isPrefillLeg bool) {
	if isPrefillLeg != p.atPrefill {
		return
	}
	p.ticket = t
	t.Backend.noteSessionModel(t.model)
	if p.turn.Cache().Slot == t.Backend.Slot {
		return
	}
	p.router.placing.Lock()
	defer p.router.placing.Unlock()
	p.turn.Settle(p.router.readCaches(p.pool, t.Backend))
}

// settleRank moves the place to another rank of its backend.
func (p *Place) settleRank(rank int) {
	if p.turn.Cache().Rank != rank && rank < p.ticket.Backend.Ranks() {
		p.turn.SettleRank(rank)
	}
}

// Close ends the turn. The session keeps its place for a while if it was answered, and else frees it.
// Close does nothing on nil.
func (p *Place) Close(answered bool) {
	if p == nil {
		return
	}
	r := p.router
	if !answered || p.ticket == nil {
		p.turn.End(r.now())
		return
	}
	pauseBegan := r.now()
	if p.atPrefill { // it has had nothing to do for the session since
		pauseBegan = p.ticket.timing.began
	}
	p.turn.Pause(pauseBegan, sessionModel(p.ticket.Backend).prefillSpeed().Value, p.evidence())
}

// evidence says whether the place that the session has kept did hold its prompt.
func (p *Place) evidence() session.Evidence {
	expected := p.turn.ExpectedBytes(p.router.locations.Generation(p.ticket.Backend.Slot))
	if expected == 0 || !p.ticket.knowsCache() {
		return session.NoEvidence
	}
	switch p.ticket.judgeHit(int64(missBelow * float64(expected))) {
	case HitEvicted:
		return session.Miss
	case HitKept:
		return session.Hit
	}
	return session.NoEvidence
}

// FinishSession frees the place of a session on all nodes, and reports whether it had one.
func (r *Router) FinishSession(key session.Key) bool {
	r.endSession(key)
	p, ok := r.cfg.Places.Resident(key, r.now())
	if ok {
		p.Stage = session.Ended
		p.At = r.now()
		r.cfg.Places.Record(p)
	}
	return ok
}
