package session

import "time"

// The share of a cache that residents may take. It starts at the whole cache, so that nothing is held
// before a session has lost its prompt, and grows only while sessions wait.
const (
	minShare = 0.5
	// maxShare leaves room for a large tier, and for prefixes that sessions share unnoticed.
	maxShare = 4
	// The steps, as parts of the share. It settles where one resident's turn in a hundred misses.
	missStep = 0.01
	hitStep  = 0.0001
)

// modelPlaces is what is known of the sessions of one model. Places.mu guards it.
type modelPlaces struct {
	entries int // in the table, counted or not
	tenantPlaces
	tenants map[Key]*tenantPlaces // that have counted places
	// waiting are those of them that have waiters.
	waiting map[Key]*tenantPlaces
	// prompts are those of the residents of all caches.
	prompts promptUnion
	// questions are the residents and waiters whose Stay is 0.
	questions tenantPlaces
	// afterTurn are the pauses of sessions, and afterQuestion those that follow a Stay of 0.
	afterTurn, afterQuestion Pauses
	share                    float64
}

type tenantPlaces struct {
	owner              Owner
	residents, waiters Usage
}

func newModelPlaces() *modelPlaces {
	return &modelPlaces{tenants: make(map[Key]*tenantPlaces), waiting: make(map[Key]*tenantPlaces), prompts: make(promptUnion), share: 1}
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
	if p.Stay == 0 {
		m.questions.add(p, sign)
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

// pausesAfter returns the pauses that follow turns like p.
func (m *modelPlaces) pausesAfter(p *Place) *Pauses {
	if p.Stay == 0 {
		return &m.afterQuestion
	}
	return &m.afterTurn
}

// learn takes what the step from one record of a place to a later one shows. A pause counts only once it has ended
// or outlasted its place. So the first pauses of a batch do not look endless, and a session that its client
// finishes in time costs nothing.
func (m *modelPlaces) learn(last *placeEntry, next *Place) {
	if next.Turn > last.Turn {
		switch pauses := m.pausesAfter(&last.Place); {
		case last.Stage == Running: // the end of that turn is still on its way
			pauses.Add(0)
		case last.Stage == Paused && last.counted:
			pauses.Add(next.At - last.At)
		case last.Stage == Paused:
			pauses.end(next.At - last.At)
		}
	}
	if next.Stage != Paused {
		return
	}
	switch {
	case next.Evidence == Miss:
		m.share = max(m.share*(1-missStep), minShare)
	case next.Evidence == Hit && m.waiters.Sessions > 0:
		m.share = min(m.share*(1+hitStep), maxShare)
	}
}

// ModelState is what is known of the sessions of one model, over all nodes.
type ModelState struct {
	Residents, Waiters Usage
	// Questions are the residents that are not known to be sessions, and WaitingQuestions such waiters.
	Questions, WaitingQuestions Usage
	// Share is how much of each cache the residents may take.
	Share float64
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
		m = &modelPlaces{share: 1}
	}
	s := ModelState{
		Residents: m.residents, Waiters: m.waiters, Questions: m.questions.residents, WaitingQuestions: m.questions.waiters,
		Share: m.share, Keep: m.afterTurn.BestKeep(refill), QuestionKeep: m.afterQuestion.BestKeep(refill),
	}
	if m.afterTurn.counted < minPauses {
		s.Keep = time.Duration(float64(refill) / SavingMargin)
	}
	s.QuestionsGoOn = s.QuestionKeep > 0
	return s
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
