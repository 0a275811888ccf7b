package waitlist

import (
	"cmp"
	"slices"
	"time"
)

// minMemory is the least time for which a tenant's use of all slots counts against it. A longer wait
// replaces it. Without a bound, a tenant would be kept out for hours after a stream of hours.
const minMemory = time.Minute

// group is the pools that share backends, and their slots. It lasts while it has waiters or holders.
type group struct {
	name     string
	pools    []*pool
	holdings map[string]holding // by tenant; only those that hold slots
	held     int                // by all tenants
	turns    uint64             // admissions so far
	old      oldTurns
}

// holding is one tenant's slots, and how many of them it has by old turns.
type holding struct{ slots, old int }

func (l *List) groupNamed(name string) *group {
	g := l.groups[name]
	if g == nil {
		g = &group{name: name, holdings: make(map[string]holding)}
		l.groups[name] = g
	}
	return g
}

func (l *List) forgetIfEmpty(g *group) {
	if len(g.pools) == 0 && g.held == 0 {
		delete(l.groups, g.name)
	}
}

func (l *List) joinGroup(p *pool, name string) {
	p.group = l.groupNamed(name)
	p.group.pools = append(p.group.pools, p)
}

func (l *List) leaveGroup(p *pool) {
	p.group.pools = slices.DeleteFunc(p.group.pools, func(other *pool) bool { return other == p })
	l.forgetIfEmpty(p.group)
}

// Regroup moves a pool with its waiters to a group. Slots that are held stay with the group that gave them.
func (l *List) Regroup(pool, group string, now time.Time) {
	p := l.pools[pool]
	if p == nil || p.group.name == group {
		return
	}
	l.leaveGroup(p)
	l.joinGroup(p, group)
	for c := range p.class {
		q := &p.class[c]
		q.lastTurn = 0
		for tenant := range q.flows {
			q.setHeld(tenant, p.group.holdings[tenant].slots, l.momentOf(p.group, now))
		}
	}
}

func (l *List) momentOf(g *group, now time.Time) moment {
	return moment{now: now, maxLead: float64(g.held+1) * max(l.maxWait, minMemory).Seconds()}
}

// AddHeld changes how many of a group's slots a tenant holds, to no less than 0. Admit has counted the
// slot of a Timed entry already.
func (l *List) AddHeld(group, tenant string, slots int, now time.Time) {
	g := l.groupNamed(group)
	h := g.holdings[tenant]
	h.slots = max(h.slots+slots, 0)
	h.old = min(h.old, h.slots)
	g.setHolding(tenant, h, l.momentOf(g, now))
	l.forgetIfEmpty(g)
}

// Held returns how many of a group's slots a tenant holds.
func (l *List) Held(group, tenant string) int {
	if g := l.groups[group]; g != nil {
		return g.holdings[tenant].slots
	}
	return 0
}

func (g *group) setHolding(tenant string, h holding, at moment) {
	g.old.settle(g.held, at)
	was := g.holdings[tenant]
	g.held += h.slots - was.slots
	g.old.held += h.old - was.old
	if h.slots == 0 {
		delete(g.holdings, tenant)
	} else {
		g.holdings[tenant] = h
	}
	for _, p := range g.pools {
		for c := range p.class {
			p.class[c].setHeld(tenant, h.slots, at)
		}
	}
}

// Candidates returns the waiters of a group that may be next, the first one first. The caller admits the
// first that has room, and asks again. reserves returns those that bind a pool.
func (l *List) Candidates(group string, now time.Time, reserves func(pool string) []Reserves) []*Entry {
	g := l.groups[group]
	if g == nil {
		return nil
	}
	at := l.momentOf(g, now)
	g.old.settle(g.held, at)
	var outOfOrder, inOrder []*Entry
	for _, p := range g.pools {
		p.promote(now, l.oldAfter())
		mayTake := g.reserveFilter(reserves(p.name))
		outOfOrder = p.appendOldTurns(outOfOrder, at, mayTake)
		if e := p.next(at, mayTake); e != nil {
			inOrder = append(inOrder, e)
		}
	}
	slices.SortStableFunc(outOfOrder, func(a, b *Entry) int { return cmp.Compare(l.queueOf(a).lastTurn, l.queueOf(b).lastTurn) })
	slices.SortFunc(inOrder, compareAcrossPools)
	return append(outOfOrder, inOrder...)
}

// compareAcrossPools orders the next waiters of a group's pools.
func compareAcrossPools(a, b *Entry) int {
	return cmp.Or(
		cmp.Compare(a.Class, b.Class),
		cmp.Compare(float64(a.flow.held)/a.Weight, float64(b.flow.held)/b.Weight),
		a.Since.Compare(b.Since),
		cmp.Compare(a.seq, b.seq),
	)
}

// Admit removes e and charges its tenant. It returns false if e no longer waits.
func (l *List) Admit(e *Entry, now time.Time) bool {
	if !e.Waits() {
		return false
	}
	p := l.pools[e.Pool]
	g := p.group
	at := l.momentOf(g, now)
	p.class[e.Class].advance(at)
	isOldTurn := p.countTurn(e)
	if e.Timed {
		g.setHolding(e.Tenant, g.holdings[e.Tenant].withTurn(isOldTurn), at)
		p.learnHold(now)
	} else {
		e.flow.tag += p.usualHold / e.Weight
	}
	l.remove(e)
	return true
}

// withTurn adds a slot. A tenant that gets one in order does not starve, so its old turns are forgotten.
func (h holding) withTurn(isOld bool) holding {
	if isOld {
		return holding{slots: h.slots + 1, old: h.old + 1}
	}
	return holding{slots: h.slots + 1}
}
