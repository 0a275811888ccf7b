// Package place connects the rules of session admission, which package holding has, with requests and backends. A place is the room that a
// session keeps in a backend's cache between its turns, and a resident is a session that has one. Under --session-wait auto, Auto decides
// when requests ask for places at all.
package place

import (
	"math"
	"slices"
	"sync"
	"time"

	"kvca/router/fleet"
	"kvca/router/holding"
	"kvca/router/tables"
	"kvca/state/session"
)

// Attempt is what a place needs to know of the ticket that has used it.
type Attempt interface {
	Target() (*fleet.Backend, *fleet.Model)
	PrefillEnd() time.Duration
	// JudgeHit says whether so many leading bytes of CBR were cached.
	JudgeHit(expected int64) fleet.Verdict
}

// A session asks for a place in a cache before each turn. A Place connects the rules with a request, and the Service with the backends.
//
// A turn begins with Service.Ask. If the place Waits, the caller holds the turn back, and then calls Enter. While the turn is routed,
// Evicted prices each backend. Settle and SettleRank then move the place to the one that was chosen, again for each retry, and Close ends
// the turn. A pool is the name under which sessions share caches, and its members are the backends. A rank is one data-parallel engine of a
// backend, with a cache of its own.

// Place is one turn's part of a cache. It belongs to the goroutine that serves the request.
type Place struct {
	service *Service
	pool    string
	// turn is nil for as long as the place has a deferral: see Service.Defer.
	turn     *holding.Turn
	deferral *deferral
	// passes says that the place began with a deferral. It then has no say in routing.
	passes bool
	// atPrefill says that the place is in the cache of a prefill engine.
	atPrefill bool
	// These are of the last attempt at the backend that has the place.
	backend *fleet.Backend
	attempt Attempt

	// auto is nil unless the turn has asked under --session-wait auto. The other fields serve it.
	auto    *Auto
	client  session.Key
	members []*fleet.Backend
	// askedAt is when the request has asked for its place. deadline is when its first token is due.
	askedAt, deadline time.Duration
	wasHeld           bool
}

// Waits reports whether the turn has to wait: until Router.HasPlace for its Bytes, until it NeedsNoRoom, or for the
// caller's limit.
func (p *Place) Waits() bool { return p.turn != nil && p.turn.Waits() }

// Bytes is the room that the turn needs, in bytes of CBR.
func (p *Place) Bytes() int64 { return p.turn.Bytes() }

// NeedsNoRoom reports whether a waiting turn may enter out of order, because others have brought its prompt.
func (p *Place) NeedsNoRoom() bool { return p.turn.NeedsNoRoom(p.service.tables.Now()) }

// Watch signals changed, without blocking, when NeedsNoRoom may have become true. The caller must call stop.
func (p *Place) Watch(changed chan struct{}) (stop func()) { return p.turn.Watch(changed) }

// Enter ends the wait, whether or not one of members has room.
func (p *Place) Enter(members []*fleet.Backend) {
	p.service.placing.Lock()
	defer p.service.placing.Unlock()
	p.turn.Enter(p.service.readFleet(p.pool, members))
}

// Settle moves the place to the backend of an attempt, unless that is for the other leg of a split request.
func (p *Place) Settle(a Attempt, isPrefillLeg bool) {
	if isPrefillLeg != p.atPrefill {
		return
	}
	b, m := a.Target()
	p.attempt = a
	p.backend = b
	b.NoteSessionModel(m)
	if p.deferral != nil && !p.auto.deferred.settle(p) {
		return
	}
	if p.turn.Cache().Backend == b.Number {
		return
	}
	p.service.placing.Lock()
	defer p.service.placing.Unlock()
	p.turn.Settle(p.service.readCaches(p.pool, b))
}

// SettleRank moves the place to another rank of its backend.
func (p *Place) SettleRank(rank int) {
	if p.turn.Cache().Rank != rank && rank < p.backend.Ranks() {
		p.turn.SettleRank(rank)
	}
}

// Close ends the turn. The session keeps its place for a while if it was answered, and else frees it.
// Close does nothing on nil.
func (p *Place) Close(answered bool) {
	if p == nil {
		return
	}
	if p.deferral != nil && !p.auto.deferred.end(p) {
		return
	}
	if !answered || p.attempt == nil {
		p.turn.End(p.service.tables.Now())
		return
	}
	verdict, evidence := p.judgeHit(), session.NoEvidence
	switch {
	case verdict == fleet.HitKept:
		evidence = session.Hit
	case verdict.IsMiss():
		evidence = session.Miss
	}
	if p.auto != nil {
		p.auto.countLookup(verdict, p.turn.HadRoom(), p.backend.Number)
	}
	pauseBegan := p.service.tables.Now()
	if p.atPrefill { // it has had nothing to do for the session since
		pauseBegan = p.attempt.PrefillEnd()
	}
	p.turn.Pause(pauseBegan, fleet.SessionModel(p.backend).PrefillSpeed().Value, evidence)
}

// judgeHit says whether the place that the session has kept did hold its last prompt.
func (p *Place) judgeHit() fleet.Verdict {
	expected := p.turn.ExpectedBytes(p.service.tables.Locations.Generation(p.backend.Number))
	if expected == 0 {
		return fleet.HitUnclear
	}
	return p.attempt.JudgeHit(expected)
}

// IsSettledBy reports whether the place is at the backend of that attempt.
func (p *Place) IsSettledBy(a Attempt) bool { return p.turn != nil && p.attempt == a }

// Evicted returns cost.Input.Evicted in the memory of dst, which is empty. For each backend, that is the cost of the residents that the
// request would evict and of a late first token, at the rank where it is least. work returns the bytes that backend i would have to
// compute for the request, and those of other requests before it. The result is empty unless queueing pays, and this leg is the one that has the place.
func (p *Place) Evicted(dst []float64, backends []*fleet.Backend, isPrefillLeg bool, work func(i int) (novel, backlog int64)) []float64 {
	if p == nil || p.passes || !p.turn.Pays() || isPrefillLeg != p.atPrefill {
		return dst
	}
	p.service.placing.Lock()
	defer p.service.placing.Unlock()
	f := p.service.readCaches(p.pool, backends...)
	k := 0
	for i, b := range backends {
		least := math.Inf(1)
		novel, backlog := work(i)
		for ; k < len(f.Caches) && f.Caches[k].Name.Backend == b.Number; k++ {
			c := &f.Caches[k]
			least = min(least, p.turn.EvictionCost(f, c, novel)+p.turn.Lateness(f, c, novel, backlog/int64(b.Ranks())))
		}
		dst = append(dst, least)
	}
	return dst
}

// EvictedOnRanks returns holding.Turn.Evicted for each of count ranks of the place's backend. It returns nil if no
// session is held, or the backend has no such ranks.
func (p *Place) EvictedOnRanks(count int) (evicted []float64) {
	p.service.placing.Lock()
	defer p.service.placing.Unlock()
	f := p.service.readCaches(p.pool, p.backend)
	if p.passes || !p.turn.Pays() || len(f.Caches) != count {
		return nil
	}
	for k := range f.Caches {
		evicted = append(evicted, p.turn.Evicted(f, &f.Caches[k]))
	}
	return evicted
}

// Service gives out the places of one router.
type Service struct {
	tables *tables.Tables
	fleet  *fleet.Fleet
	// placing makes one step of reading the caches and taking a place. caches is its scratch.
	placing sync.Mutex
	caches  holding.Fleet
	auto    *fleet.ByModel[Auto]
	// schedules has the plan of each pool's queue. placing guards its values.
	schedules *fleet.ByModel[cachedSchedule]
}

// NewService returns the service for the caches of f.
func NewService(t *tables.Tables, f *fleet.Fleet) *Service {
	newAuto := func(model string) *Auto { return &Auto{tables: t, fleet: f, model: model, key: session.NameKey(model)} }
	s := &Service{tables: t, fleet: f, auto: fleet.NewByModel(newAuto)}
	s.schedules = fleet.NewByModel(func(string) *cachedSchedule { return new(cachedSchedule) })
	s.caches.Holds = t.Holds
	return s
}

// Auto returns the state of --session-wait auto for a model.
func (s *Service) Auto(model string) *Auto { return s.auto.Get(model) }

// Ask is for a duration of --session-wait. It returns nil for a turn that takes no room worth counting.
func (s *Service) Ask(pool string, members []*fleet.Backend, req *holding.Request) *Place {
	s.placing.Lock()
	defer s.placing.Unlock()
	return s.ask(s.readFleet(pool, members), pool, members, req)
}

func (s *Service) ask(f *holding.Fleet, pool string, members []*fleet.Backend, req *holding.Request) *Place {
	turn := f.Ask(req)
	if turn == nil {
		return nil
	}
	return &Place{service: s, pool: pool, turn: turn, atPrefill: s.fleet.SplitsAll(members)}
}

// AskAuto is Ask under --session-wait auto, for a model whose Auto.Records. It sets req.Unheld unless the client can wait.
func (s *Service) AskAuto(pool, model string, members []*fleet.Backend, req *holding.Request) *Place {
	auto := s.Auto(model)
	s.placing.Lock()
	defer s.placing.Unlock()
	s.recordDeferred(&auto.deferred, pool, members)
	req.Schedule = s.schedule(pool, members)
	f := s.readFleet(pool, members)
	auto.forecast.correct(s.tables, f)
	req.Unheld = !auto.canWait(f, req)
	p := s.ask(f, pool, members, req)
	if p == nil {
		return nil
	}
	auto.countTurn(f, p.turn, req)
	p.auto = auto
	p.client = clientKey(req)
	p.members = members
	p.deadline = req.Deadline
	p.askedAt = f.Now
	p.wasHeld = p.Waits()
	return p
}

func bestEligibility(members []*fleet.Backend) fleet.Eligibility {
	best := fleet.Ineligible
	for i := 0; i < len(members) && best != fleet.Eligible; i++ {
		best = min(best, members[i].Eligibility())
	}
	return best
}

// readFleet reads the caches of those members that can take a session. The caller holds s.placing for as long as it
// uses the result.
func (s *Service) readFleet(pool string, members []*fleet.Backend) *holding.Fleet {
	usable := fleet.Eligible
	if bestEligibility(members) == fleet.LastResortHolding { // a pause of all engines frees no room
		usable = fleet.LastResortHolding
	}
	atPrefill := s.fleet.SplitsAll(members)
	return s.readCaches(pool, slices.DeleteFunc(slices.Clone(members), func(b *fleet.Backend) bool {
		return b.Eligibility() != usable || b.IsPrefillEngine() != atPrefill
	})...)
}

// readCaches is readFleet for exactly these backends.
func (s *Service) readCaches(pool string, backends ...*fleet.Backend) *holding.Fleet {
	f, m := &s.caches, fleet.SessionModel(backends...)
	f.Table = s.tables.Places
	f.Model = session.NameKey(pool)
	f.Now = s.tables.Now()
	f.PrefillRate = m.PrefillSpeed().Value
	f.Caches = f.Caches[:0]
	for _, b := range backends {
		c := holding.Cache{
			Size: s.fleet.Mirrors.CacheSize(b, m), MayHoldMore: b.MayHoldMore(), MayHoldLess: b.Described().Layout.Checkpoints,
			Generation: s.tables.Locations.Generation(b.Number), RunningLength: s.fleet.RunningLength(b) / int64(b.Ranks()),
		}
		for rank := range b.Ranks() {
			c.Name = session.Cache{Backend: b.Number, Rank: rank}
			f.Caches = append(f.Caches, c)
		}
	}
	f.Read()
	return f
}

// HasPlace reports whether one of members has room for a session of so many bytes of CBR.
func (s *Service) HasPlace(pool string, members []*fleet.Backend, bytes int64) bool {
	s.placing.Lock()
	defer s.placing.Unlock()
	return s.readFleet(pool, members).Admits(bytes)
}

// CanHold reports whether holding the pool's sessions would pay.
func (s *Service) CanHold(pool string, members []*fleet.Backend) bool {
	s.placing.Lock()
	defer s.placing.Unlock()
	return s.readFleet(pool, members).Pays()
}

// WaitersPrefill returns the time in which members compute the prompts of all waiting sessions.
func (s *Service) WaitersPrefill(pool string, members []*fleet.Backend) time.Duration {
	s.placing.Lock()
	defer s.placing.Unlock()
	return s.readFleet(pool, members).WaitersPrefill()
}

// PlaceCounts sums up the places of one pool, over all nodes.
type PlaceCounts struct {
	// Residents run or have paused for a moment. Waiters are held.
	Residents, Waiters int
	LongestWait        time.Duration
}

// PlaceCounts returns the sums of a pool.
func (s *Service) PlaceCounts(pool string) PlaceCounts {
	sums := s.tables.Places.Model(session.NameKey(pool), 0, s.tables.Now())
	return PlaceCounts{Residents: sums.Residents.Sessions, Waiters: sums.Waiters.Sessions, LongestWait: sums.LongestWait}
}
