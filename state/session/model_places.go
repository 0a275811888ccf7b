package session

import (
	"time"

	"kvca/state/average"
)

// modelPlaces has the sums and statistics of one model's sessions. Places.mu guards it.
//
// It learns how long a paused session should keep its place. For example, the refill time is 46 s, and an agent that
// uses 10 % of the cache calls a tool. Keeping its place for 5 s leaves 10 % of the engine idle for 5 s, and saves 4.6
// s of prefill if the agent returns. So a short pause is worth waiting for, and a pause of a minute is not.
// Pauses.BestKeep derives the limit from the observed pauses.
//
// Pauses are tracked separately after questions, after openings and after later turns, because these are followed by
// another turn at different rates.
type modelPlaces struct {
	entries int // the model's entries in the table, counted or not
	tenantPlaces
	tenants map[Key]*tenantPlaces // only tenants with counted places
	// waiting is the subset of tenants that have waiters.
	waiting map[Key]*tenantPlaces
	// prompts has the prompts of the residents of all caches.
	prompts promptUnion
	// questions sums up the residents and waiters that are questions.
	questions tenantPlaces
	// unheld sums up the residents that have Place.Unheld set.
	unheld Usage
	// afterTurn has the pauses of sessions with more than one turn, including the pause before the second turn if the
	// first was an opening. afterQuestion has the pauses after questions. afterOpening has the pauses after openings,
	// by tenant.
	afterTurn, afterQuestion Pauses
	afterOpening             map[Key]*Pauses
	// held has the waiters, with the longest-queued waiter on top.
	held expiryHeap
	// growth is the moving average behind ModelState.Growth.
	growth average.Mean
}

var growthKind = average.Kind{Memory: 128, Max: 1}

// assumedGrowth is ModelState.Growth before any session has returned, and counts as much as measured turns of
// assumedGrowthBytes in total. It is high because agents read many files in their first turns.
const assumedGrowth, assumedGrowthBytes = 0.15, 256 << 10

// maxOpeningTenants limits afterOpening to 350 KiB for each model. At the limit, the whole map is cleared.
const maxOpeningTenants = 1024

type tenantPlaces struct {
	owner              Owner
	residents, waiters Usage
}

func (t *tenantPlaces) add(p *Place, sign int) {
	if p.Stage == Waiting {
		t.waiters.add(p, sign)
	} else {
		t.residents.add(p, sign)
	}
}

// count adds a place to the sums if sign is 1, and subtracts it if sign is -1.
func (m *modelPlaces) count(p *Place, sign int) {
	m.add(p, sign)
	if p.IsQuestion() {
		m.questions.add(p, sign)
	}
	if p.Unheld {
		m.unheld.add(p, sign)
	}
	if p.Stage != Waiting {
		m.prompts.add(p, sign)
	}
	key := p.Owner.Tenant
	if m.tenants[key] == nil {
		m.tenants[key] = new(tenantPlaces)
	}
	t := m.tenants[key]
	t.owner = p.Owner
	t.add(p, sign)
	if t.waiters.Sessions > 0 {
		m.waiting[key] = t
		return
	}
	delete(m.waiting, key)
	if t.residents.Sessions == 0 {
		delete(m.tenants, key)
	}
}

// saved returns the refill time, scaled up by a factor from 1 to SavingMargin where residents share prefixes. Shared
// prefixes make a pause cheaper: only the session's own bytes sit idle, while other sessions keep using the shared
// part.
func (m *modelPlaces) saved(refill time.Duration) time.Duration {
	roomPerOwnByte := float64(m.prompts.bytes) / float64(max(m.prompts.bytes-m.prompts.commonBytes, 1))
	return time.Duration(float64(refill) * min(max(roomPerOwnByte, 1), SavingMargin))
}

// keep returns how long a paused session should keep its place, or 0 if keeping it is not worthwhile.
func (m *modelPlaces) keep(refill time.Duration) time.Duration {
	saved := m.saved(refill)
	switch {
	case !m.afterTurn.isKnown():
		return time.Duration(float64(saved) / SavingMargin)
	case m.waiters.Sessions > 0:
		return m.afterTurn.bestKeep(saved, marginWithWaiters)
	}
	return m.afterTurn.BestKeep(saved)
}

// pausesAfter returns the histogram of the pauses that follow turns of p's kind.
func (m *modelPlaces) pausesAfter(p *Place) *Pauses {
	switch {
	case p.isOpening():
		return m.afterOpeningsOf(p.Owner.Tenant)
	case p.IsQuestion():
		return &m.afterQuestion
	}
	return &m.afterTurn
}

func (m *modelPlaces) afterOpeningsOf(tenant Key) *Pauses {
	if m.afterOpening[tenant] == nil {
		if m.afterOpening == nil || len(m.afterOpening) == maxOpeningTenants {
			m.afterOpening = make(map[Key]*Pauses)
		}
		m.afterOpening[tenant] = new(Pauses)
	}
	return m.afterOpening[tenant]
}

// learnPause records the pause between the last record of a turn and the next turn, which began at the given time.
func (m *modelPlaces) learnPause(last *placeEntry, at time.Duration) {
	if last.Stage != Running && last.Stage != Paused {
		return
	}
	pause, room := at-last.At, last.room()
	if last.Stage == Running { // the record of that turn's end has not arrived yet
		pause = 0
	}
	pauses := m.pausesAfter(&last.Place)
	// Each pause is counted once. If the place has expired, Places.expire has already counted the pause, and only its
	// length is added here.
	if last.Stage == Running || last.counted {
		pauses.count(room)
	}
	pauses.end(pause, room)
	if last.isOpening() {
		m.afterTurn.add(pause, room)
	}
}

// room returns the weight of the pause after a turn, which is the number of bytes that no other resident shares.
func (p *Place) room() float64 { return float64(max(p.Bytes, 1)) }

// ModelState is a snapshot of one model's sessions on all nodes.
type ModelState struct {
	Residents, Waiters Usage
	// Questions and WaitingQuestions are the parts of Residents and Waiters that are questions.
	Questions, WaitingQuestions Usage
	// HasSessions is true if any resident or waiter is not a question. Otherwise no cached prompt needs protection.
	HasSessions bool
	// Unheld sums up the residents that have Place.Unheld set.
	Unheld Usage
	// Growth is the fraction of its reserved bytes that a session adds with one turn, on average.
	Growth float64
	// LongestWait is how long the oldest waiter has been queued, and LongestWaitClass is its priority class. Both are 0
	// if there are no waiters.
	LongestWait      time.Duration
	LongestWaitClass uint8
	// Keep is how long a paused session should keep its place, or 0 if keeping it is not worthwhile. Until enough
	// pauses have been observed, sessions are assumed to return soon.
	Keep time.Duration
	// QuestionKeep is like Keep for the pause after a question.
	QuestionKeep time.Duration
}

// Model returns the state of a model. refill is the refill time of its caches.
func (t *Places) Model(model Key, refill, now time.Duration) ModelState {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.expire(now)
	m := t.models[model]
	if m == nil {
		m = new(modelPlaces)
	}
	s := ModelState{
		Residents: m.residents, Waiters: m.waiters, Questions: m.questions.residents, WaitingQuestions: m.questions.waiters,
		Unheld: m.unheld, Keep: m.keep(refill), QuestionKeep: m.afterQuestion.BestKeep(refill),
		Growth: m.growth.With(assumedGrowth, assumedGrowthBytes),
	}
	s.HasSessions = m.residents.Sessions+m.waiters.Sessions > s.Questions.Sessions+s.WaitingQuestions.Sessions
	if len(m.held) > 0 {
		s.LongestWait = max(now-m.held[0].At, 0)
		s.LongestWaitClass = m.held[0].Owner.Class
	}
	return s
}

// Waiter describes a queued request. Deadline is when its first token is due, or 0 if it has no deadline.
type Waiter struct {
	Deadline    time.Duration
	PromptBytes int64
}

// Waiters returns the queued requests of a model on all nodes, in no particular order.
func (t *Places) Waiters(model Key) (waiters []Waiter) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if m := t.models[model]; m != nil {
		waiters = make([]Waiter, len(m.held))
		for i, e := range m.held {
			waiters[i].PromptBytes = e.PromptBytes
			if e.Keep > 0 {
				waiters[i].Deadline = e.At + e.Keep
			}
		}
	}
	return waiters
}

// OpeningsGoOn reports whether a tenant's openings are followed by a second turn soon enough to keep a place for them.
// It assumes so until enough pauses have been observed. refill is the refill time.
func (t *Places) OpeningsGoOn(model, tenant Key, refill time.Duration) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	m := t.models[model]
	return m == nil || !m.afterOpening[tenant].isKnown() || m.afterOpening[tenant].BestKeep(m.saved(refill)) > 0
}

// HasSurplusOpenings reports whether a tenant has more residents than the minPauses samples that are needed to judge
// its openings, while those openings are not yet known to be followed by a second turn. refill is the refill time.
func (t *Places) HasSurplusOpenings(model, tenant Key, refill time.Duration) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	m := t.models[model]
	if m == nil || m.tenants[tenant] == nil || m.tenants[tenant].residents.Sessions <= minPauses {
		return false
	}
	pauses := m.afterOpening[tenant]
	return !pauses.isKnown() || pauses.BestKeep(m.saved(refill)) == 0
}

// OwesPlace reports whether fairness requires p's tenant to give way to another tenant that has waiters. That is the
// case if the other tenant has a higher priority class. It is also the case if the other tenant has the same priority
// class and, even with one more place, would use no more bytes per weight than p's tenant uses without p.
func (t *Places) OwesPlace(p *Place) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	m := t.models[p.Model]
	if m == nil {
		return false
	}
	own := 0.0
	if tenant := m.tenants[p.Owner.Tenant]; tenant != nil {
		own = float64(tenant.residents.Bytes-p.Bytes) / p.Owner.Weight
	}
	for _, other := range m.waiting {
		with := other.residents.Bytes + other.waiters.Bytes/int64(other.waiters.Sessions)
		if other.owner.Class < p.Owner.Class || other.owner.Class == p.Owner.Class && float64(with)/other.owner.Weight <= own {
			return true
		}
	}
	return false
}
