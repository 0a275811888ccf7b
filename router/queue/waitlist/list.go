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
	bounded int   // those that are not Exempt
	bytes   int64 // of those
	seq     uint64

	deadlines heap[*Entry, byDeadline]
	young     heap[*Entry, byArrival] // the waiters that are not old
	backlogs  backlogs
}

// New returns a list for at most maxWaiting entries of maxBytes together. maxWait is the longest wait that
// the caller allows.
func New(maxWaiting int, maxBytes int64, maxWait time.Duration) *List {
	return &List{
		maxWaiting: maxWaiting, maxBytes: maxBytes, maxWait: maxWait,
		pools: make(map[string]*pool), groups: make(map[string]*group), backlogs: backlogs{tenants: make(map[string]*backlog)},
	}
}

// SetMaxWait replaces the longest wait.
func (l *List) SetMaxWait(d time.Duration) { l.maxWait = d }

// SetBounds replaces the bounds of New. A list that is beyond them keeps its entries, and does not grow.
func (l *List) SetBounds(maxWaiting int, maxBytes int64) {
	l.maxWaiting = maxWaiting
	l.maxBytes = maxBytes
}

// MaxWait returns the longest wait.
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

// Add inserts e and returns the waiters evicted to make room. If e itself does not fit, ok is false
// and the same entries wait as before.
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

// Park changes the parking of an entry that waits. Parking sets aside a waiter that wants one particular engine, so that searches for the
// next request do not visit it in vain. It keeps its age.
func (*List) Park(e *Entry, p Parking) {
	if e.parking != p {
		e.parking = p
		e.reorder()
	}
}

// insert makes e wait. A pool that has no waiters yet joins the group.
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

// advance brings a group's sums up to now. It returns what the accounts need to follow: the time, the usual duration of a request, and how
// many slot-seconds a tenant may be ahead of the others (maxLead) or behind them (maxLag).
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
	e.lane.countTurn(now)
	h := g.holdings[e.Tenant]
	if e.Timed {
		h = h.withTurn(e.slots(), isOld, isCharged)
	}
	g.setHolding(e.Tenant, h, at)
	l.remove(e)
	return true
}
