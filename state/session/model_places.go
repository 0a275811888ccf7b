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
	pauses  pauses
	// questions are the latest requests that were not known to begin a session, and followed those that did.
	questions, followed float64
	share               float64
}

type tenantPlaces struct {
	owner              Owner
	residents, waiters Usage
}

func newModelPlaces() *modelPlaces {
	return &modelPlaces{tenants: make(map[Key]*tenantPlaces), waiting: make(map[Key]*tenantPlaces), share: 1}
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

// learn takes what the step from one record of a place to a later one shows.
func (m *modelPlaces) learn(last, next *Place) {
	if next.Turn > last.Turn && last.Stage != Ended {
		if last.Stage != Paused || last.Stay == 0 { // its pause was not counted as it began
			m.pauses.begin()
		}
		if last.Stay == 0 {
			m.followed++
		}
		pause := time.Duration(0)
		if last.Stage == Paused {
			pause = next.At - last.At
		}
		m.pauses.end(pause)
	}
	if next.Stage != Paused {
		return
	}
	if next.Stay == 0 {
		m.questions = m.questions*pauseFade + 1
		m.followed *= pauseFade
		return
	}
	m.pauses.begin()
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
	// Share is how much of each cache the residents may take.
	Share float64
	// Keep is for how long a paused session should keep its place. It is 0 while sessions are not seen
	// to come back soon enough for holding any to pay.
	Keep time.Duration
	// QuestionsGoOn says that most first questions turn out to begin a session.
	QuestionsGoOn bool
}

// Model returns the state of a model. refill is the time in which a backend computes as much as its cache holds.
func (t *Places) Model(model Key, refill, now time.Duration) ModelState {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.expire(now)
	m := t.models[model]
	if m == nil {
		return ModelState{Share: 1}
	}
	return ModelState{
		Residents: m.residents, Waiters: m.waiters, Share: m.share, Keep: m.pauses.bestKeep(refill),
		QuestionsGoOn: m.followed > minReturning*m.questions,
	}
}

// OwesPlace reports whether a resident's tenant has more than its share, while another one waits: one of
// an earlier class, or one of the same class that has less for its weight even with one more place.
func (t *Places) OwesPlace(p *Place) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	m := t.models[p.Model]
	if m == nil || m.tenants[p.Owner.Tenant] == nil {
		return false
	}
	own := float64(m.tenants[p.Owner.Tenant].residents.Bytes-p.Bytes) / p.Owner.Weight
	for _, other := range m.waiting {
		with := other.residents.Bytes + other.waiters.Bytes/int64(other.waiters.Sessions)
		if other.owner.Class < p.Owner.Class || other.owner.Class == p.Owner.Class && float64(with)/other.owner.Weight <= own {
			return true
		}
	}
	return false
}
