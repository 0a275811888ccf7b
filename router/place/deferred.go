package place

import (
	"slices"
	"sync"

	"kvca/router/fleet"
	"kvca/router/holding"
)

// deferredTurns are the agents' turns of one model that run on this node while no places are recorded. A burst fills the caches before its
// first turns end, so those are recorded once the recording begins. The requests under way bound them.
type deferredTurns struct {
	mu    sync.Mutex
	turns []*deferral
	bytes int64 // of their prompts
}

// deferral is one such turn. deferredTurns.mu guards it.
type deferral struct {
	unasked holding.Unasked
	backend *fleet.Backend // nil until it is routed
	index   int            // in deferredTurns.turns, while isListed
	// isListed ends when the turn is recorded or ends.
	isListed bool
	// turn and pool are set when it is recorded. The turn stays nil if it takes no room worth counting.
	turn *holding.Turn
	pool string
}

// Defer returns the place of an agent's turn that need not ask under --session-wait auto, or nil if it has to. Nothing of that place is
// recorded unless the caches come near their size before the turn ends.
func (s *Service) Defer(model string, members []*fleet.Backend, req *holding.Request) *Place {
	auto := s.Auto(model)
	if !req.Unheld && auto.forecast.isDue(req.Bytes, s.tables.Now()) {
		s.watchFill(auto, members)
	}
	if auto.Records() {
		return nil
	}
	both := &struct { // one allocation
		place    Place
		deferral deferral
	}{deferral: deferral{unasked: holding.NewUnasked(req)}}
	both.place = Place{service: s, auto: auto, deferral: &both.deferral, passes: true, atPrefill: s.fleet.SplitsAll(members)}
	auto.deferred.add(&both.deferral)
	return &both.place
}

// watchFill tells all nodes to record places, if the sessions on members may soon outgrow them.
func (s *Service) watchFill(auto *Auto, members []*fleet.Backend) {
	s.placing.Lock()
	defer s.placing.Unlock()
	f := s.readFleet(auto.model, members)
	if auto.forecast.update(s.tables, f, auto.deferred.promptBytes()) >= recordFrom {
		auto.putNote(noteFilling, auto.key, f.Caches[0].Name.Backend)
		auto.review(f.Now)
	}
}

// recordDeferred records those turns in a pool that run on one of its members, or are not routed yet. The caller holds s.placing.
func (s *Service) recordDeferred(l *deferredTurns, pool string, members []*fleet.Backend) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, d := range slices.Clone(l.turns) {
		var f *holding.Fleet
		switch {
		case d.backend == nil:
			f = s.readFleet(pool, members)
		case slices.Contains(members, d.backend):
			f = s.readCaches(pool, d.backend)
		default: // it is on another side of a trial
			continue
		}
		l.remove(d)
		d.unasked.ID = s.tables.Rand()
		d.turn = f.Adopt(&d.unasked)
		d.pool = pool
	}
}

func (l *deferredTurns) promptBytes() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.bytes
}

func (l *deferredTurns) add(d *deferral) {
	l.mu.Lock()
	defer l.mu.Unlock()
	d.index = len(l.turns)
	d.isListed = true
	l.turns = append(l.turns, d)
	l.bytes += d.unasked.Bytes
}

// remove does nothing the second time. The caller holds l.mu.
func (l *deferredTurns) remove(d *deferral) {
	if !d.isListed {
		return
	}
	d.isListed = false
	last := len(l.turns) - 1
	l.turns[last].index = d.index
	l.turns[d.index] = l.turns[last]
	l.turns = slices.Delete(l.turns, last, last+1)
	l.bytes -= d.unasked.Bytes
}

// settle notes the backend of a deferred place. Its result is that of takeTurn.
func (l *deferredTurns) settle(p *Place) (isRecorded bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	p.deferral.backend = p.backend
	return p.takeTurn()
}

// end forgets a deferred place. Its result is that of takeTurn.
func (l *deferredTurns) end(p *Place) (isRecorded bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.remove(p.deferral)
	return p.takeTurn()
}

// takeTurn makes a deferred place an ordinary one, if its turn is recorded by now. The caller holds deferredTurns.mu.
func (p *Place) takeTurn() (isRecorded bool) {
	d := p.deferral
	if d.turn == nil {
		return false
	}
	p.turn = d.turn
	p.pool = d.pool
	p.deferral = nil
	return true
}
