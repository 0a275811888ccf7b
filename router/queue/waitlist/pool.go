package waitlist

import (
	"slices"
)

// pool holds the waiters of one pool. It ends with its last waiter.
type pool struct {
	name    string
	group   *group
	index   int // in group.pools
	class   [Classes]line
	waiting int
	// reserves are those by which its flows are filed.
	reserves []Reserves
	bar      reserveBar // of the last Walk
}

// flows yields the pool's flows, in no particular order.
func (p *pool) flows(yield func(*flow) bool) {
	for c := range p.class {
		for _, flows := range p.class[c].byKind {
			for _, f := range flows {
				if !yield(f) {
					return
				}
			}
		}
	}
}

// entries yields the pool's waiters, in no particular order.
func (p *pool) entries(yield func(*Entry) bool) {
	for f := range p.flows {
		for l := range f.lanes {
			for _, e := range l.waiters {
				if !yield(e) {
					return
				}
			}
		}
	}
}

func (p *pool) insert(e *Entry, at moment) {
	a := p.group.class[e.Class].open(e, p.group.holdings[e.Tenant], at)
	f := a.flows[p]
	if f == nil {
		f = &flow{account: a, pool: p, line: &p.class[e.Class]}
		a.flows[p] = f
		f.line.byKind[f.kind].push(f)
		f.line.flows++
	}
	f.add(e)
	f.refile()
	p.waiting++
}

func (p *pool) remove(e *Entry) {
	f := e.flow
	f.remove(e)
	p.waiting--
	if f.waiting > 0 {
		f.refile()
		return
	}
	f.line.byKind[f.kind].remove(f)
	f.line.flows--
	delete(f.account.flows, p)
	if len(f.account.flows) == 0 {
		f.account.class.close(f.account, p.group.seen)
	}
}

// next returns the pool's next waiter by class and share, whatever the reserves.
func (p *pool) next(at moment) *Entry {
	for c := range p.class {
		if e := p.class[c].next(0, 0, reserveBar{}, at); e != nil {
			return e
		}
	}
	return nil
}

// flowKind is a set of properties that let a flow go out of order.
type flowKind int

const (
	hasOld       flowKind = 1 << iota // its first waiter is old
	belowReserve                      // its tenant holds less than one of the pool's reserves
	softParked                        // its first waiter is SoftParked
	hardParked                        // all its waiters are HardParked
	// flowKinds is the number of such sets. None has both kinds of parking.
	flowKinds = hardParked + softParked
)

// flow is the waiters of one tenant in one class of a pool.
type flow struct {
	account *account
	pool    *pool
	line    *line
	persons heap[*personLane, byFirstLane]
	waiting int
	kind    flowKind
	index   int // in line.byKind[kind]
}

type byScore struct{}

func (byScore) before(a, b *flow) bool { return a.account.compare(b.account) < 0 }
func (byScore) position(f *flow) *int  { return &f.index }

func (f *flow) first() *Entry { return f.persons[0].first() }

// lanes yields the flow's lanes, in no particular order.
func (f *flow) lanes(yield func(*lane) bool) {
	for _, p := range f.persons {
		for _, l := range p.lanes {
			if !yield(l) {
				return
			}
		}
	}
}

// add puts e into its user's lane. A call of refile must follow.
func (f *flow) add(e *Entry) {
	e.flow, e.lane = f, f.laneFor(e)
	e.lane.add(e)
	f.waiting++
}

// remove undoes add.
func (f *flow) remove(e *Entry) {
	e.lane.remove(e)
	e.flow, e.lane = nil, nil
	f.waiting--
}

// refile moves f to its place in its line, after its account or its first waiter has changed.
func (f *flow) refile() {
	kind := flowKind(f.first().parking) * softParked
	if f.first().old {
		kind |= hasOld
	}
	if slices.ContainsFunc(f.pool.reserves, f.account.isBelow) {
		kind |= belowReserve
	}
	if kind == f.kind {
		f.line.byKind[kind].fix(f)
		return
	}
	f.line.byKind[f.kind].remove(f)
	f.kind = kind
	f.line.byKind[kind].push(f)
}

// line is the flows of one class of a pool. Each kind has its own heap, so that the search for an old request or for a
// tenant below its reserve passes over no others.
type line struct {
	byKind   [flowKinds]heap[*flow, byScore]
	flows    int
	lastTurn uint64 // the group's count of turns at the last admission
}

// next returns the first waiter of the first flow that has the properties of kind and none of without, and that no bar stops.
// It returns nil if there is none.
func (l *line) next(kind, without flowKind, bar reserveBar, at moment) *Entry {
	if l.flows == 0 {
		return nil
	}
	if len(bar.tight) > 0 {
		kind |= belowReserve
	}
	var best *flow
	for k := range flowKinds {
		if k&(kind|without) == kind {
			l.settleFirst(k, at)
			best = firstAllowed(l.byKind[k], 0, bar, best)
		}
	}
	if best == nil {
		return nil
	}
	return best.first()
}

// settleFirst brings accounts up to date until the first of a kind is. Time only raises a score, so the others can wait.
func (l *line) settleFirst(kind flowKind, at moment) {
	for len(l.byKind[kind]) > 0 && l.byKind[kind][0].account.isStale(at) {
		a := l.byKind[kind][0].account
		a.settle(at)
		a.rescore(at)
	}
}

// firstAllowed returns the first flow at or below position i that bar allows, or best if that goes before it. flows is a binary heap, so no
// flow goes before the one above it.
func firstAllowed(flows []*flow, i int, bar reserveBar, best *flow) *flow {
	switch {
	case i >= len(flows) || best != nil && best.account.compare(flows[i].account) < 0:
		return best
	case bar.allows(flows[i].account):
		return flows[i]
	}
	return firstAllowed(flows, 2*i+2, bar, firstAllowed(flows, 2*i+1, bar, best))
}
