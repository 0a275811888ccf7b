package waitlist

import (
	"math"
	"time"
)

const (
	// A group's usualHold starts at firstHold and stays above minHold, in seconds. It is a mean over as many
	// answers as there are slots, and over minHoldSamples at least.
	firstHold      = 1.0
	minHold        = 0.001
	minHoldSamples = 32
	// minSizedHorizon is the least moment.horizon of waiters with Units, in seconds. Their tenants also give slots back when
	// an estimate shrinks or an admission finds no room. That looks like the end of an answer, so usualHold can be far too short.
	minSizedHorizon = 30.0
)

// group is the pools that share backends, their slots, and the tenants' accounts. It lasts while it has waiters or
// holders.
type group struct {
	name     string
	pools    []*pool
	class    [Classes]class
	holdings map[string]holding // by tenant; only those that hold slots
	held     int                // by all tenants
	turns    uint64             // admissions so far
	isSized  bool               // its latest waiter has Units
	old      oldTurns
	inUse    map[reserveKey]*reserveUse // at most maxReserveUses

	seen      time.Time // of the last step that had a time
	usualHold float64   // for how many seconds a request holds its slot
	heldTime  float64   // slot-seconds from the last end of an answer to seen
	// peakHeld is the most that was held of late.
	peakHeld float64
}

// holding is one tenant's slots. It has old of them by old turns, and took charged of them while another tenant waited.
type holding struct{ slots, old, charged int }

// withTurn adds the slots of a request. A tenant that gets one in order does not starve, so its old turns are forgotten.
func (h holding) withTurn(slots int, isOld, isCharged bool) holding {
	h.slots += slots
	if isOld {
		h.old += slots
	} else {
		h.old = 0
	}
	if isCharged {
		h.charged += slots
	}
	return h
}

func (l *List) groupNamed(name string) *group {
	g := l.groups[name]
	if g == nil {
		g = &group{name: name, holdings: make(map[string]holding), usualHold: firstHold}
		l.groups[name] = g
	}
	return g
}

func (l *List) forgetIfEmpty(g *group) {
	if len(g.pools) == 0 && g.held == 0 {
		delete(l.groups, g.name)
	}
}

func (g *group) addPool(name string) *pool {
	p := &pool{name: name, group: g, index: len(g.pools)}
	g.pools = append(g.pools, p)
	return p
}

func (g *group) removePool(p *pool) {
	end := len(g.pools) - 1
	g.pools[p.index] = g.pools[end]
	g.pools[p.index].index = p.index
	g.pools[end] = nil
	g.pools = g.pools[:end]
}

// Regroup moves a pool with its waiters to a group. Slots that are held, and accounts, stay with the group that has them.
func (l *List) Regroup(pool, group string, now time.Time) {
	if p := l.pools[pool]; p == nil || p.group.name == group {
		return
	}
	all := l.Entries(pool)
	for _, e := range all {
		l.remove(e)
	}
	for _, e := range all {
		l.insert(e, group, now)
	}
}

// advance brings a group's sums up to now.
func (l *List) advance(g *group, now time.Time) moment {
	slots := float64(g.held + 1)
	if g.isSized { // where prefill is scarce, hardly any units are held between two prompts, and debts must outlast that
		slots = max(slots, g.peakHeld)
	}
	at := moment{now: now, usualHold: g.usualHold, maxLead: slots * max(l.maxWait, minMemory).Seconds()}
	at.horizon = g.usualHold
	if g.isSized {
		at.horizon = max(at.horizon, minSizedHorizon)
	}
	at.maxLag = slots * at.horizon
	if now.After(g.seen) {
		seconds := now.Sub(g.seen).Seconds()
		g.peakHeld = max(g.peakHeld*math.Exp(-seconds/minMemory.Seconds()), float64(g.held))
		g.heldTime += float64(g.held) * seconds
		g.old.settle(g.held, seconds, at.maxLead)
		g.seen = now
	}
	return at
}

// learnHold takes the end of so many answers as samples. By Little's law a slot is held for the time between two ends,
// times the slots in use.
func (g *group) learnHold(ended int) {
	excess := g.heldTime - float64(ended)*g.usualHold
	g.usualHold = max(g.usualHold+excess/float64(max(g.held, minHoldSamples)), minHold)
	g.heldTime = 0
}

// AddHeld changes how many of a group's slots a tenant holds, to no less than 0. Admit has counted the
// slot of a Timed entry already. Slots that are added here were taken without a wait, and make no debt, except as far as
// the tenant has had charged turns: then they correct a peer's count, which has missed an admission. Slots that are not
// charged count as the first to end.
func (l *List) AddHeld(group, tenant string, slots int, now time.Time) {
	g := l.groupNamed(group)
	at := l.advance(g, now)
	h := g.holdings[tenant]
	if ended := min(-slots, h.slots); ended > 0 {
		g.learnHold(ended)
	}
	if slots > 0 {
		h.charged = max(h.charged, min(h.charged+slots, g.chargeable(tenant)))
	}
	h.slots = max(h.slots+slots, 0)
	h.old = min(h.old, h.slots)
	h.charged = min(h.charged, h.slots)
	g.setHolding(tenant, h, at)
	l.forgetIfEmpty(g)
}

// chargeable returns how many slots a tenant's last charged turns in a row may hold, or 0 if no other tenant still waits. Units
// are an estimate from before the wait, which a request can exceed many times.
func (g *group) chargeable(tenant string) (turns int) {
	for c := range g.class {
		if a := g.class[c].accounts[tenant]; a != nil && a.hasRival() {
			turns += a.chargedTurns
		}
	}
	if g.isSized && turns > 0 {
		return math.MaxInt
	}
	return turns
}

// Held returns how many of a group's slots a tenant holds.
func (l *List) Held(group, tenant string) int {
	if g := l.groups[group]; g != nil {
		return g.holdings[tenant].slots
	}
	return 0
}

func (g *group) setHolding(tenant string, h holding, at moment) {
	before := g.holdings[tenant]
	g.held += h.slots - before.slots
	g.old.held += h.old - before.old
	if h.slots == 0 {
		delete(g.holdings, tenant)
	} else {
		g.holdings[tenant] = h
	}
	for _, use := range g.inUse {
		use.change(tenant, before.slots, h.slots)
	}
	for c := range g.class {
		if a := g.class[c].accounts[tenant]; a != nil {
			a.settle(at)
			a.holding = h
			a.rescore(at)
		}
	}
}

// Admit removes e and charges its tenant. It returns false if e no longer waits.
func (l *List) Admit(e *Entry, now time.Time) bool {
	if !e.Waits() {
		return false
	}
	p := e.flow.pool
	g := p.group
	at := l.advance(g, now)
	isOld := p.countTurn(e)
	isCharged := e.flow.account.chargeTurn(e, at)
	e.flow.account.rounds.countTurn(e.lane.user, now)
	h := g.holdings[e.Tenant]
	if e.Timed {
		h = h.withTurn(e.slots(), isOld, isCharged)
	}
	g.setHolding(e.Tenant, h, at)
	l.remove(e)
	return true
}
