package session

import "time"

// modelPlaces is what is known of the sessions of one model. Places.mu guards it.
//
// It learns how long a paused session should keep its place. Say an engine needs 46 s to compute as much as its cache holds: its
// refill time. An agent has a tenth of the cache, and calls a tool. Keeping its place for 5 s leaves a tenth of the engine idle
// for 5 s, and saves 4.6 s of prefill if the agent comes back. So short pauses are worth the wait, and a pause of a minute is
// not. Pauses.BestKeep finds the limit from the pauses so far.
//
// Three kinds of turn have their own pauses, since they come back at different rates:
//
//	a turn       follows an earlier turn of its session
//	an opening   is a first turn that announces more, such as by its tools
//	a question   is any other first turn, and usually the only one
type modelPlaces struct {
	entries int // in the table, counted or not
	tenantPlaces
	tenants map[Key]*tenantPlaces // that have counted places
	// waiting are those of them that have waiters.
	waiting map[Key]*tenantPlaces
	// prompts are those of the residents of all caches.
	prompts promptUnion
	// questions are those residents and waiters that are questions.
	questions tenantPlaces
	// unheld are the residents with Place.Unheld.
	unheld Usage
	// afterTurn are the pauses of sessions that have come back before, or have just done so. afterQuestion are those that
	// follow a question. afterOpening has those that follow an opening, for maxOpeningTenants tenants at most.
	afterTurn, afterQuestion Pauses
	afterOpening             map[Key]*Pauses
	// held has the waiters, the one that has waited longest on top.
	held expiryHeap
}

// maxOpeningTenants bounds the tenants whose openings are known, to 350 KiB a model. At the bound all are forgotten.
const maxOpeningTenants = 1024

type tenantPlaces struct {
	owner              Owner
	residents, waiters Usage
}

func newModelPlaces() *modelPlaces {
	return &modelPlaces{tenants: make(map[Key]*tenantPlaces), waiting: make(map[Key]*tenantPlaces)}
}

func (t *tenantPlaces) add(p *Place, sign int) {
	if p.Stage == Waiting {
		t.waiters.add(p, sign)
	} else {
		t.residents.add(p, sign)
	}
}

// count adds a place to the sums, or with the sign -1 takes it away.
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

// hasSessions reports whether any resident or waiter is more than a question.
func (m *modelPlaces) hasSessions() bool {
	return m.residents.Sessions+m.waiters.Sessions > m.questions.residents.Sessions+m.questions.waiters.Sessions
}

// saved is the prefill that places save for each cache's worth of their own bytes: from 1 to SavingMargin times refill.
// It is more than refill where residents share prompts. A pause leaves only a session's own bytes idle, since others go
// on using the rest.
func (m *modelPlaces) saved(refill time.Duration) time.Duration {
	roomPerOwnByte := float64(m.prompts.bytes) / float64(max(m.prompts.bytes-m.prompts.commonBytes, 1))
	return time.Duration(float64(refill) * min(max(roomPerOwnByte, 1), SavingMargin))
}

// keep returns for how long a paused session should keep its place, or 0 if that does not pay.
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

// pausesAfter returns the pauses that follow turns like p.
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

// learnPause takes the pause between the last record of a turn and the next turn, which began at a time.
func (m *modelPlaces) learnPause(last *placeEntry, at time.Duration) {
	if last.Stage != Running && last.Stage != Paused {
		return
	}
	pause, room := at-last.At, last.room()
	if last.Stage == Running { // the end of that turn is still on its way
		pause = 0
	}
	pauses := m.pausesAfter(&last.Place)
	// A pause is counted once, and its length is added when it ends. One that has outlasted its place, so that the place is not counted any
	// more, is among the pauses already.
	if last.Stage == Running || last.counted {
		pauses.count(room)
	}
	pauses.end(pause, room)
	if last.isOpening() {
		m.afterTurn.add(pause, room)
	}
}

// room is how much the pause after a turn counts: the bytes of CBR that no other resident shares.
func (p *Place) room() float64 { return float64(max(p.Bytes, 1)) }

// ModelState is what is known of the sessions of one model, over all nodes.
type ModelState struct {
	Residents, Waiters Usage
	// Questions are the residents that are not known to be sessions, and WaitingQuestions such waiters.
	Questions, WaitingQuestions Usage
	// HasSessions says that any resident or waiter is more than a question. Only then is there a prompt to protect.
	HasSessions bool
	// Unheld are the residents with Place.Unheld.
	Unheld Usage
	// LongestWait is for how long the oldest waiter has waited, and LongestWaitClass its Owner.Class. Both are 0 without waiters.
	LongestWait      time.Duration
	LongestWaitClass uint8
	// Keep is for how long a paused session should keep its place, 0 if that does not pay. Until their pauses are
	// known, sessions are taken to come back soon.
	Keep time.Duration
	// QuestionKeep is the same after a first question. QuestionsGoOn says that it is above 0.
	QuestionKeep  time.Duration
	QuestionsGoOn bool
}

// Model returns the state of a model. refill is the time in which a backend computes as much as its cache holds.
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
	}
	s.QuestionsGoOn = s.QuestionKeep > 0
	s.HasSessions = m.hasSessions()
	if len(m.held) > 0 {
		s.LongestWait = max(now-m.held[0].At, 0)
		s.LongestWaitClass = m.held[0].Owner.Class
	}
	return s
}

// Waiter is a queued request. Deadline is when its first token is due, or 0.
type Waiter struct {
	Deadline    time.Duration
	PromptBytes int64
}

// Waiters returns the queued requests of a model on all nodes, in any order.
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

// OpeningsGoOn reports whether a tenant's first turns with Place.Opens are followed up soon enough to keep a place. They
// are taken to be until their pauses are known. refill is as for Model.
func (t *Places) OpeningsGoOn(model, tenant Key, refill time.Duration) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	m := t.models[model]
	if m == nil {
		return true
	}
	pauses := m.afterOpening[tenant]
	return pauses == nil || !pauses.isKnown() || pauses.BestKeep(m.saved(refill)) > 0
}

// HasSurplusOpenings reports whether a tenant's openings are not known to go on, although it has more residents than it
// takes to find that out. refill is as for Model.
func (t *Places) HasSurplusOpenings(model, tenant Key, refill time.Duration) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	m := t.models[model]
	if m == nil || m.tenants[tenant] == nil || m.tenants[tenant].residents.Sessions <= minPauses {
		return false
	}
	pauses := m.afterOpening[tenant]
	return pauses == nil || !pauses.isKnown() || pauses.BestKeep(m.saved(refill)) == 0
}

// OwesPlace reports whether a place's tenant has more than its share, while another one waits: one of
// an earlier class, or one of the same class that has less for its weight even with one more place.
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
