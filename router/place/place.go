// Package place applies session admission (--session-wait) to real requests and backends. Package holding has the
// rules.
//
// A turn is one request of a session, such as an agent run. A place is the session's reservation of space in a
// backend's KV cache, which it keeps between its turns, and a resident is a session that has a place. A pool is a set
// of backends whose caches the same sessions share, and those backends are its members. Each data-parallel rank of a
// backend has its own cache. Sizes are in bytes of CBR, the canonical byte representation of a prompt.
//
// A turn passes through these steps:
//
//	Service.Ask    asks for a place
//	Place.Waits    if true, the caller queues the turn and then calls Place.Enter
//	Place.Evicted  gives routing the cost of each backend
//	Place.Settle   moves the place to the chosen backend, and again on each retry
//	Place.Close    ends the turn
//
// Under --session-wait auto, Auto decides whether requests ask for places at all.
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

// Attempt is one try of a request on one backend. The router's tickets implement it.
type Attempt interface {
	Target() (*fleet.Backend, *fleet.Model)
	PrefillEnd() time.Duration
	// JudgeHit reports whether the first expected bytes of the prompt were cached.
	JudgeHit(expected int64) fleet.Verdict
}

// Place is one turn's handle on its session's place. It belongs to the goroutine that serves the request.
type Place struct {
	service *Service
	pool    string
	// turn is nil while the place is deferred. See Service.Defer.
	turn     *holding.Turn
	deferral *deferral
	// passes is true if the place started out deferred. Such a place does not influence routing.
	passes bool
	// atPrefill is true if the place is in the cache of a prefill engine, under disaggregated prefill.
	atPrefill bool
	// backend and attempt are set by the latest call of Settle that moved the place.
	backend *fleet.Backend
	attempt Attempt

	// auto is nil except under --session-wait auto. The fields below it are used only in that mode.
	auto    *Auto
	client  session.Key
	members []*fleet.Backend
	// askedAt is when the request asked for its place. deadline is when its first token is due.
	askedAt, deadline time.Duration
	wasHeld           bool
}

// Waits reports whether the turn must be queued. It stays queued until Service.HasPlace is true for its Bytes, until
// NeedsNoRoom is true, or until the caller's time limit.
func (p *Place) Waits() bool { return p.turn != nil && p.turn.Waits() }

// Bytes returns the cache space that the turn needs.
func (p *Place) Bytes() int64 { return p.turn.Bytes() }

// NeedsNoRoom reports whether a queued turn may skip the queue, because residents now share nearly all of its prompt.
func (p *Place) NeedsNoRoom() bool { return p.turn.NeedsNoRoom(p.service.tables.Now()) }

// Watch signals changed, without blocking, when NeedsNoRoom may have become true. The caller must call stop.
func (p *Place) Watch(changed chan struct{}) (stop func()) { return p.turn.Watch(changed) }

// Enter admits a queued turn, whether or not one of members has space for it.
func (p *Place) Enter(members []*fleet.Backend) {
	p.service.placing.Lock()
	defer p.service.placing.Unlock()
	p.turn.Enter(p.service.readFleet(p.pool, members))
}

// Settle moves the place to the backend of an attempt. Under disaggregated prefill a request has a prefill leg and a
// decode leg, and Settle ignores the leg that does not have the place.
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

// Close ends the turn. If the turn got a response, the session keeps its place for a while. Otherwise the place is
// freed. Close does nothing if p is nil.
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
	if p.atPrefill { // for a prefill engine, the pause begins when the prefill ends
		pauseBegan = p.attempt.PrefillEnd()
	}
	p.turn.Pause(pauseBegan, fleet.SessionModel(p.backend).PrefillSpeed().Value, evidence)
}

// judgeHit reports whether the session's previous prompt was still in the cache in which it kept its place.
func (p *Place) judgeHit() fleet.Verdict {
	expected := p.turn.ExpectedBytes(p.service.tables.Locations.Generation(p.backend.Number))
	if expected == 0 {
		return fleet.HitUnclear
	}
	return p.attempt.JudgeHit(expected)
}

// IsSettledBy reports whether a is the attempt that the place was last moved to.
func (p *Place) IsSettledBy(a Attempt) bool { return p.turn != nil && p.attempt == a }

// Evicted appends the values for cost.Input.Evicted to dst, which must be empty. The value for a backend is the cost of
// evicting residents plus the cost of a late first token, on the backend's cheapest rank.
//
// work returns the bytes that backend i would have to prefill for this request, and the bytes that it must prefill for
// other requests first. The result is empty if queueing has no benefit, or if this leg of the request does not have the
// place.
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

// EvictedOnRanks returns holding.Turn.Evicted for each rank of the place's backend. It returns nil if the place does
// not influence routing, or if the backend does not have exactly count ranks.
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

// Service assigns places to the requests of one router.
type Service struct {
	tables *tables.Tables
	fleet  *fleet.Fleet
	// placing makes reading the caches and taking a place one atomic step. It also guards caches, a reused buffer.
	placing sync.Mutex
	caches  holding.Fleet
	auto    *fleet.ByModel[Auto]
	// schedules has the release schedule of each pool's queue. placing guards the values.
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

// Ask asks for a place when --session-wait is a fixed duration. It returns nil if the prompt is too short to need a
// place.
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

// AskAuto is like Ask under --session-wait auto. Call it only while Auto.Records is true for the model. It sets
// req.Unheld if the client cannot wait.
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

// readFleet reads the caches of the members that can accept a session. The caller must hold s.placing for as long as it
// uses the result.
func (s *Service) readFleet(pool string, members []*fleet.Backend) *holding.Fleet {
	usable := fleet.Eligible
	if bestEligibility(members) == fleet.LastResortHolding { // all engines are paused, but keep their caches
		usable = fleet.LastResortHolding
	}
	atPrefill := s.fleet.SplitsAll(members)
	return s.readCaches(pool, slices.DeleteFunc(slices.Clone(members), func(b *fleet.Backend) bool {
		return b.Eligibility() != usable || b.IsPrefillEngine() != atPrefill
	})...)
}

// readCaches is like readFleet, but does not filter the backends.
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

// HasPlace reports whether the next queued session, which needs the given number of bytes, can be admitted to one of
// members.
func (s *Service) HasPlace(pool string, members []*fleet.Backend, bytes int64) bool {
	s.placing.Lock()
	defer s.placing.Unlock()
	return s.readFleet(pool, members).Admits(bytes)
}

// CanHold reports whether queueing the pool's sessions would have a benefit.
func (s *Service) CanHold(pool string, members []*fleet.Backend) bool {
	s.placing.Lock()
	defer s.placing.Unlock()
	return s.readFleet(pool, members).Pays()
}

// WaitersPrefill returns the time that members need to prefill the prompts of all queued sessions.
func (s *Service) WaitersPrefill(pool string, members []*fleet.Backend) time.Duration {
	s.placing.Lock()
	defer s.placing.Unlock()
	return s.readFleet(pool, members).WaitersPrefill()
}

// PlaceCounts summarizes the places of one pool on all nodes.
type PlaceCounts struct {
	// Residents is the number of admitted sessions, running or paused. Waiters is the number of queued turns.
	Residents, Waiters int
	LongestWait        time.Duration
}

// PlaceCounts returns the current counts of a pool.
func (s *Service) PlaceCounts(pool string) PlaceCounts {
	sums := s.tables.Places.Model(session.NameKey(pool), 0, s.tables.Now())
	return PlaceCounts{Residents: sums.Residents.Sessions, Waiters: sums.Waiters.Sessions, LongestWait: sums.LongestWait}
}
