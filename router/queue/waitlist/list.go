package waitlist

import (
	"cmp"
	"iter"
	"maps"
	"math"
	"slices"
	"time"
)

// List holds the waiters of any number of pools. It is not safe for concurrent use.
type List struct {
	maxWaiting int
	maxBytes   int64
	maxWait    time.Duration

	pools   map[string]*pool // those that have waiters
	groups  map[string]*group
	byClass [Classes]int // how many wait
	waiting int
	bounded int   // the number of waiters that are not Exempt
	bytes   int64 // the memory of those waiters
	seq     uint64

	deadlines heap[*Entry, byDeadline]
	young     heap[*Entry, byArrival] // the waiters that are not old
	backlogs  backlogs
}

// New returns a list for at most maxWaiting entries, which occupy at most maxBytes together. maxWait is the queue
// timeout.
func New(maxWaiting int, maxBytes int64, maxWait time.Duration) *List {
	return &List{
		maxWaiting: maxWaiting, maxBytes: maxBytes, maxWait: maxWait,
		pools: make(map[string]*pool), groups: make(map[string]*group), backlogs: backlogs{tenants: make(map[string]*backlog)},
	}
}

// SetMaxWait replaces the queue timeout.
func (l *List) SetMaxWait(d time.Duration) { l.maxWait = d }

// SetBounds replaces the bounds that were passed to New. A list that exceeds the new bounds keeps its entries, but does
// not grow.
func (l *List) SetBounds(maxWaiting int, maxBytes int64) {
	l.maxWaiting = maxWaiting
	l.maxBytes = maxBytes
}

// MaxWait returns the queue timeout.
func (l *List) MaxWait() time.Duration { return l.maxWait }

// oldAfter is the wait after which a request is old.
func (l *List) oldAfter() time.Duration { return l.maxWait / 2 }

// Len returns the number of waiters in all pools.
func (l *List) Len() int { return l.waiting }

// CountInClass returns the number of waiters of a class, in all pools.
func (l *List) CountInClass(class int) int { return l.byClass[class] }

// CountInPool returns the number of waiters for a pool.
func (l *List) CountInPool(pool string) int {
	if p := l.pools[pool]; p != nil {
		return p.waiting
	}
	return 0
}

// CountOfTenant returns the number of a tenant's waiters, in all pools.
func (l *List) CountOfTenant(tenant string) int {
	if b := l.backlogs.tenants[tenant]; b != nil {
		return b.waiting
	}
	return 0
}

// CountInFlow returns the number of a tenant's waiters of a class in a pool.
func (l *List) CountInFlow(pool, tenant string, class int) int {
	p := l.pools[pool]
	if p == nil {
		return 0
	}
	if a := p.group.class[class].accounts[tenant]; a != nil && a.flows[p] != nil {
		return a.flows[p].waiting
	}
	return 0
}

// HasWaiters reports whether any pool of a group has waiters.
func (l *List) HasWaiters(group string) bool {
	g := l.groups[group]
	return g != nil && len(g.pools) > 0
}

// Pools yields the pools that have waiters, in no particular order.
func (l *List) Pools() iter.Seq[string] { return maps.Keys(l.pools) }

// Entries returns the waiters of a pool, in the order in which they were added.
func (l *List) Entries(pool string) []*Entry {
	p := l.pools[pool]
	if p == nil {
		return nil
	}
	return slices.SortedFunc(p.entries, func(a, b *Entry) int { return cmp.Compare(a.seq, b.seq) })
}

// Add inserts e, and returns the waiters that it evicted to make space. If e does not fit, ok is false and the list
// keeps the same entries as before.
func (l *List) Add(e *Entry, now time.Time) (evicted []*Entry, ok bool) {
	if e.Bytes > l.maxBytes && !e.Exempt {
		return nil, false
	}
	maxWaiting, maxBytes := max(l.maxWaiting, l.bounded), max(l.maxBytes, l.bytes)
	l.seq++
	e.seq = l.seq
	l.insert(e, e.Group, now)
	for l.bounded > maxWaiting || l.bytes > maxBytes {
		victim := l.backlogs.victim()
		if victim == e || len(evicted) == maxEvictions {
			l.remove(e)
			for _, victim := range evicted {
				l.insert(victim, victim.Group, now)
			}
			return nil, false
		}
		l.remove(victim)
		evicted = append(evicted, victim)
	}
	return evicted, true
}

// Drop removes e without charging its tenant. It returns false if e no longer waits.
func (l *List) Drop(e *Entry) bool {
	if !e.Waits() {
		return false
	}
	l.remove(e)
	return true
}

// Expire removes and returns the waiters whose deadline has passed.
func (l *List) Expire(now time.Time) (late []*Entry) {
	for len(l.deadlines) > 0 && !l.deadlines[0].Deadline.After(now) {
		late = append(late, l.deadlines[0])
		l.remove(l.deadlines[0])
	}
	return late
}

// promote marks the waiters that have waited for oldAfter as old.
func (l *List) promote(now time.Time) {
	for len(l.young) > 0 && now.Sub(l.young[0].Since) >= l.oldAfter() {
		e := l.young[0]
		l.young.remove(e)
		e.old = true
		e.reorder()
	}
}

// Park changes the Parking of a waiter. The waiter keeps its age.
func (*List) Park(e *Entry, p Parking) {
	if e.parking != p {
		e.parking = p
		e.reorder()
	}
}

// insert adds e to its pool and to all indexes. A pool that had no waiters joins the named group.
func (l *List) insert(e *Entry, group string, now time.Time) {
	p := l.pools[e.Pool]
	if p == nil {
		p = l.groupNamed(group).addPool(e.Pool)
		l.pools[e.Pool] = p
	}
	p.group.isSized = e.Units > 0
	p.insert(e, l.advance(p.group, now))
	l.deadlines.push(e)
	if !e.old {
		l.young.push(e)
	}
	l.backlogs.add(e)
	l.count(e, 1)
}

func (l *List) remove(e *Entry) {
	p := e.flow.pool
	p.remove(e)
	if p.waiting == 0 {
		delete(l.pools, e.Pool)
		p.group.removePool(p)
		l.forgetIfEmpty(p.group)
	}
	l.deadlines.remove(e)
	if !e.old {
		l.young.remove(e)
	}
	l.backlogs.remove(e)
	l.count(e, -1)
}

// count adds e to the list's counts n times.
func (l *List) count(e *Entry, n int) {
	l.waiting += n
	l.byClass[e.Class] += n
	if !e.Exempt {
		l.bounded += n
		l.bytes += int64(n) * e.Bytes
	}
}

// IsHalfFull reports whether a further entry of so many bytes would take the list beyond half of a bound.
func (l *List) IsHalfFull(bytes int64) bool {
	return l.bounded+1 > l.maxWaiting/2 || l.bytes+bytes > l.maxBytes/2
}

const (
	// firstHold is the initial value of group.usualHold, and minHold is its minimum, in seconds. usualHold is a moving
	// average over as many responses as there are slots in use, and over at least minHoldSamples.
	firstHold      = 1.0
	minHold        = 0.001
	minHoldSamples = 32
	// minSizedHorizon is the minimum moment.horizon under --max-active auto, in seconds. There a tenant also returns
	// slots when an estimate shrinks or an admitted request can't reserve a backend. Each such return looks like the end of a response, so
	// usualHold can be far too short.
	minSizedHorizon = 30.0
)

// group has the pools that share backends, the slots in use, and the tenants' accounts. It exists while any request
// waits or holds slots.
type group struct {
	name     string
	pools    []*pool
	class    [Classes]class
	holdings map[string]holding // by tenant; only those that hold slots
	held     int                // by all tenants
	turns    uint64             // admissions so far
	isSized  bool               // the latest waiter has Units
	old      oldTurns
	inUse    map[reserveKey]*reserveUse // at most maxReserveUses

	seen      time.Time // the time of the last call of advance
	usualHold float64   // the mean time for which a request holds its slots, in seconds
	heldTime  float64   // slot-seconds used between the last end of a response and seen
	// peakHeld is a decaying maximum of held.
	peakHeld float64
}

// holding counts one tenant's slots. Of these, old were taken in old turns, and charged were taken while another tenant
// waited.
type holding struct{ slots, old, charged int }

// withTurn adds the slots of an admitted request. A tenant that is admitted in the normal order is not starving, so its
// count of old turns is reset.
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

// Regroup moves a pool and its waiters to another group. Held slots and accounts stay with their old group.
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

// advance brings a group's sums up to now, and returns the values that its accounts need.
func (l *List) advance(g *group, now time.Time) moment {
	slots := float64(g.held + 1)
	if g.isSized {
		// If prefill is the bottleneck, few units are held between two prompts. The recent peak keeps
		// a tenant's overuse from being forgotten in that gap.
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

// learnHold updates usualHold after a number of slots were returned. By Little's law, a slot is held for the time
// between two returns, multiplied by the number of slots in use.
func (g *group) learnHold(ended int) {
	excess := g.heldTime - float64(ended)*g.usualHold
	g.usualHold = max(g.usualHold+excess/float64(max(g.held, minHoldSamples)), minHold)
	g.heldTime = 0
}

// AddHeld changes the number of slots that a tenant holds in a group. The result is at least 0. Admit has already added
// the slots of a Timed entry.
//
// Slots that are added here were normally taken without a wait, and are not charged. The exception is a tenant with
// recent charged turns, where the added slots correct a peer's count that missed an admission. When slots are returned,
// the uncharged ones go first.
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

// chargeable returns how many slots may be charged for a tenant's latest consecutive charged turns, or 0 if no other
// tenant still waits. There is no limit under --max-active auto, because Units is only an estimate, which a request can
// exceed many times over.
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
	e.lane.countTurn(now)
	h := g.holdings[e.Tenant]
	if e.Timed {
		h = h.withTurn(e.slots(), isOld, isCharged)
	}
	g.setHolding(e.Tenant, h, at)
	l.remove(e)
	return true
}
