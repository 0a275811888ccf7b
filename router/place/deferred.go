package place

import (
	"slices"
	"sync"

	"kvca/router/fleet"
	"kvca/router/holding"
)

// deferredTurns lists the agent turns of one model that are running on this node while no places are being recorded. A
// burst of agents fills the caches before its first turns end, so these turns are recorded retroactively when recording
// begins. The list is bounded by the number of requests in flight.
type deferredTurns struct {
	mu    sync.Mutex
	turns []*deferral
	bytes int64 // the total length of their prompts
}

// deferral is one entry of deferredTurns. deferredTurns.mu guards it.
type deferral struct {
	unasked holding.Unasked
	backend *fleet.Backend // nil until the turn is routed
	index   int            // position in deferredTurns.turns, while isListed
	// isListed is true until the turn is recorded or ends.
	isListed bool
	// turn and pool are set when the turn is recorded. turn stays nil if the prompt is too short to need a place.
	turn *holding.Turn
	pool string
}

// Defer returns a deferred place for an agent's turn under --session-wait auto. It returns nil if places are being
// recorded, in which case the turn must ask for one. A deferred place is recorded only if the caches become nearly full
// before the turn ends.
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

// watchFill updates the forecast, and makes all nodes record places if the sessions may soon outgrow the caches of
// members.
func (s *Service) watchFill(auto *Auto, members []*fleet.Backend) {
	s.placing.Lock()
	defer s.placing.Unlock()
	f := s.readFleet(auto.model, members)
	if auto.forecast.update(s.tables, f, auto.deferred.promptBytes()) >= recordFrom {
		auto.putNote(noteFilling, auto.key, f.Caches[0].Name.Backend)
		auto.review(f.Now)
	}
}

// recordDeferred records in a pool the deferred turns that run on one of the pool's members or are not routed yet. The
// caller holds s.placing.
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
		default: // the turn runs on the other side of a canary split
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

// remove removes d from the list, if it is still listed. The caller holds l.mu.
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

// settle stores the backend of a deferred place, and reports whether its turn has been recorded in the meantime.
func (l *deferredTurns) settle(p *Place) (isRecorded bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	p.deferral.backend = p.backend
	return p.takeTurn()
}

// end removes a deferred place from the list, and reports whether its turn has been recorded in the meantime.
func (l *deferredTurns) end(p *Place) (isRecorded bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.remove(p.deferral)
	return p.takeTurn()
}

// takeTurn converts a deferred place to an ordinary place if its turn has been recorded, and reports whether it did so.
// The caller holds deferredTurns.mu.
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
