package router

import (
	"time"

	"kvca/state/cbr"
	"kvca/state/session"
)

// Sessions that need more cache than the fleet has evict each other, and nearly every turn is computed
// anew. So a session asks for a place in a cache before each turn:
//
//   - A resident runs on until it has to yield: its backend's residents have outgrown the cache, its
//     tenant has more than its share, or it has had its stay while others wait.
//   - Any other session waits until a backend has room.
//   - Short prompts and first questions never wait.
//
// The caller does the waiting, and limits it. Package session keeps the places. It learns for how long a
// paused session keeps its place, and how much of a cache the residents may take.

const (
	// A session has minStay turns before it yields to another tenant, and maxStay before it yields to any
	// waiter. Each change costs a whole prefill, and delays the sessions that end a batch: by 4 % at a
	// maxStay of 256.
	minStay = 4
	maxStay = 512
	// usualSessionBytes is the size in bytes of CBR at which a waiter has half the precedence of a tiny one.
	usualSessionBytes = 128 << 10
	// sharedFan is from how many continuations a prefix takes no session's room. Retries and edits
	// give a session's own prompt two or three.
	sharedFan = 4
	// missBelow is the share of the expected bytes under which a turn has missed the cache. Those lack the
	// prompt's last eighth.
	missBelow = 0.95
	// A miss on a backend that is fuller than evidenceUpToFill is due to turns that were served at their limit.
	evidenceUpToFill = 1.1
)

// Places is the table of places: a session.Places, or one that also tells the peers.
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

// Applicant says who asks for a place, and where.
type Applicant struct {
	// Pool is the model that stands for all models with the same backends, such as its adapters.
	Pool  string
	Owner session.Owner
}

// Place is one turn's part of a cache. It belongs to the goroutine that serves the request.
type Place struct {
	router *Router
	pool   string
	record session.Place
	keep   time.Duration // see session.ModelState
	refill time.Duration // see session.Places.Model
	// home is the cache in which the session has kept its place since its last turn, or nil. expected
	// is how many bytes of CBR it should still have, 0 if a miss would say nothing of the residents' share.
	home     *session.Cache
	expected int64
	ticket   *Ticket // of the last attempt
}

// AskPlace decides whether a request may run on members, the backends of its model. It returns nil for
// a request that takes no room worth counting. Otherwise set Request.Place to the result, wait and call
// Enter if it Waits, and Close it in any case.
func (r *Router) AskPlace(req *Request, members []*Backend, a Applicant) *Place {
	if req.Work != WorkAnswer || req.SkipsCache || req.PartialPrompt || len(req.Chain) == 0 {
		return nil
	}
	shared := r.accountedBytes(req, members)
	r.placing.Lock()
	defer r.placing.Unlock()
	caches := r.readCaches(a.Pool, members)
	if caches.isShort(req.Bytes) {
		return nil
	}
	last, known := r.cfg.Places.Previous(req.Conversation, req.Chain, req.Bytes)
	own := max(req.Bytes-max(shared, last.PromptBytes-last.Bytes), 0)
	if !known && r.cfg.Places.IsRunning(req.Conversation, req.Chain, req.Bytes) {
		own = 0 // samples of one prompt arrive together, before the block map has it
	}
	p := &Place{router: r, pool: a.Pool, keep: caches.state.Keep, refill: caches.prefillTime(caches.meanBytes)}
	p.record = session.Place{
		ID: r.cfg.Rand(), Model: session.NameKey(a.Pool), Conversation: req.Conversation, Session: req.Session.Key, Owner: a.Owner,
		Probe: session.ProbeOf(req.Chain), PromptBytes: req.Bytes, Bytes: own, At: caches.now, Since: caches.now,
	}
	if known {
		p.continueFrom(&last, caches)
	} else {
		p.record.Stay = p.firstStay(req)
	}
	if p.mayRun(caches) || caches.isShort(own) {
		p.record.Stage = session.Running
	}
	r.cfg.Places.Record(p.record)
	return p
}

// accountedBytes is the length of the prefix whose room other sessions account for: what many requests begin
// with, and whatever is cached of a first turn.
func (r *Router) accountedBytes(req *Request, members []*Backend) int64 {
	q := r.newSelection(req, members)
	defer q.release()
	if req.Phase == cbr.Bootstrap {
		return q.longest
	}
	return q.sharedBytes()
}

// sharedBytes is the length of the prefix that many requests begin with.
func (q *selection) sharedBytes() int64 {
	blocks := 0
	for blocks < len(q.walk.Fan) && q.walk.Fan[blocks] >= sharedFan {
		blocks++
	}
	return int64(blocks * q.router.cfg.BlockSize)
}

// continueFrom takes over what the session's last turn has left.
func (p *Place) continueFrom(last *session.Place, caches *fleetCaches) {
	rec := &p.record
	rec.ID = last.ID
	rec.Turn = last.Turn + 1
	rec.Stay = last.Stay + 1
	home := caches.find(last.Cache)
	if home == nil || !last.IsResident(caches.now) {
		return
	}
	if last.Stay == 0 && home.fill(home.usage.Usage) > 1 {
		return // a first question has not waited, so its session must not displace another
	}
	rec.Cache = last.Cache
	rec.Since = last.Since
	p.home = &last.Cache
	if home.fill(home.usage.Usage) <= evidenceUpToFill {
		p.expected = int64(last.Probe.Index * p.router.cfg.BlockSize)
	}
}

// firstStay is the Stay of a prompt that continues no other. A subagent, and an agent that has compacted
// its history, go on with the stay of their session.
func (p *Place) firstStay(req *Request) uint32 {
	if !req.Session.Agent && req.Phase == cbr.Bootstrap {
		return 0
	}
	for _, key := range []session.Key{req.Session.Key, req.Session.Parent} {
		if kin, ok := p.router.cfg.Places.Resident(key, p.record.At); ok {
			return kin.Stay + 1
		}
	}
	return 1
}

// mayRun reports whether the turn may begin at once, and finds a backend for one that has none.
func (p *Place) mayRun(caches *fleetCaches) bool {
	rec := &p.record
	if p.home != nil {
		return !caches.holds() || !p.yields(caches)
	}
	rec.Cache = caches.roomiest(rec.Bytes)
	return rec.Stay == 0 || !caches.holds() || caches.state.Waiters.Sessions == 0 && caches.hasRoom(rec.Bytes)
}

// yields reports whether a resident has to give up its place. One that yields to others ends its stay.
func (p *Place) yields(caches *fleetCaches) bool {
	rec, table := &p.record, p.router.cfg.Places
	if caches.state.Waiters.Sessions > 0 && (rec.Stay > maxStay || rec.Stay > minStay && table.OwesPlace(rec)) {
		rec.Stay = 1
		return true
	}
	home := caches.find(rec.Cache)
	if home.fill(home.usage.With(rec.Bytes)) <= 1 {
		return false
	}
	ahead := table.UsageAhead(rec, caches.now)
	return ahead.Sessions > 0 && home.fill(ahead.With(rec.Bytes)) > 1
}

// Waits reports whether the turn has to wait: until Router.HasPlace for its Bytes, or the caller's limit.
func (p *Place) Waits() bool { return p.record.Stage == session.Waiting }

// Bytes is the room that the turn needs, in bytes of CBR.
func (p *Place) Bytes() int64 { return p.record.Bytes }

// Precedence says how far the turn should go ahead of others that wait, from 0 to 1. A session in the midst of
// its stay has more than half, or the longest sessions would wait most often and end last. Apart from that, a
// small one has more: it fits sooner, and costs less to compute.
func (p *Place) Precedence() float64 {
	precedence := 0.5 / (1 + float64(p.record.Bytes)/usualSessionBytes)
	if p.record.Stay > 1 {
		precedence += 0.5
	}
	return precedence
}

// Enter ends the wait, whether or not one of members has room.
func (p *Place) Enter(members []*Backend) {
	r, rec := p.router, &p.record
	r.placing.Lock()
	defer r.placing.Unlock()
	caches := r.readCaches(p.pool, members)
	rec.Cache = caches.roomiest(rec.Bytes)
	rec.Stage = session.Running
	rec.At = caches.now
	rec.Since = caches.now
	p.home = nil
	r.cfg.Places.Record(*rec)
}

// settle moves the place to the backend of an attempt.
func (p *Place) settle(t *Ticket) {
	p.ticket = t
	if p.record.Slot == t.Backend.Slot {
		return
	}
	r := p.router
	r.placing.Lock()
	defer r.placing.Unlock()
	p.record.Cache = session.Cache{Slot: t.Backend.Slot}
	if t.Backend.Ranks() > 1 {
		p.record.Rank = r.readCaches(p.pool, []*Backend{t.Backend}).roomiest(p.record.Bytes).Rank
	}
	r.cfg.Places.Record(p.record)
}

// settleRank moves the place to another rank of its backend.
func (p *Place) settleRank(rank int) {
	if p.record.Rank != rank && rank < p.ticket.Backend.Ranks() {
		p.record.Rank = rank
		p.router.cfg.Places.Record(p.record)
	}
}

// Close ends the turn. The session keeps its place for a while if it was answered, and else frees it.
// Close does nothing on nil.
func (p *Place) Close(answered bool) {
	if p == nil {
		return
	}
	rec := &p.record
	rec.At = p.router.now()
	rec.Stage = session.Ended
	if answered && p.ticket != nil {
		rec.Stage = session.Paused
		rec.Evidence = p.evidence()
	}
	rec.Keep = p.keepAfterTurn()
	p.router.cfg.Places.Record(*rec)
}

// keepAfterTurn is for how long the session keeps its place. A first question keeps one only where most of
// them are followed up. A batch's first answers show that while its last questions still run.
func (p *Place) keepAfterTurn() time.Duration {
	if p.record.Stay > 0 {
		return p.keep
	}
	if s := p.router.cfg.Places.Model(p.record.Model, p.refill, p.record.At); s.QuestionsGoOn {
		return s.Keep
	}
	return 0
}

// evidence says whether the place that the session has kept did hold its prompt.
func (p *Place) evidence() session.Evidence {
	if p.home == nil || p.record.Cache != *p.home || p.expected == 0 || !p.ticket.knowsCache() {
		return session.NoEvidence
	}
	switch p.ticket.judgeHit(int64(missBelow * float64(p.expected))) {
	case HitEvicted:
		return session.Miss
	case HitKept:
		return session.Hit
	}
	return session.NoEvidence
}

// FinishSession frees the place of a session on all nodes, and reports whether it had one.
func (r *Router) FinishSession(key session.Key) bool {
	p, ok := r.cfg.Places.Resident(key, r.now())
	if ok {
		p.Stage = session.Ended
		p.At = r.now()
		r.cfg.Places.Record(p)
	}
	return ok
}
