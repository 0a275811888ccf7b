package waitlist

import (
	"slices"
)

// pool holds the waiters of one pool. It is deleted when its last waiter leaves.
type pool struct {
	name    string
	group   *group
	index   int // in group.pools
	class   [Classes]line
	waiting int
	// reserves are the Reserves from which the flows' belowReserve flags were calculated.
	reserves []Reserves
	bar      reserveBar // as calculated for the last Walk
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

// next returns the pool's next waiter by class and fair share, ignoring reserves.
func (p *pool) next(at moment) *Entry {
	for c := range p.class {
		if e := p.class[c].next(0, 0, reserveBar{}, at); e != nil {
			return e
		}
	}
	return nil
}

// flowKind is a set of flags that change when a flow is served.
type flowKind int

const (
	hasOld       flowKind = 1 << iota // its first waiter is old
	belowReserve                      // its tenant holds less than one of the pool's reserves
	softParked                        // its first waiter is SoftParked
	hardParked                        // all its waiters are HardParked
	// flowKinds is the number of possible sets. No set has both kinds of parking.
	flowKinds = hardParked + softParked
)

// flow has the waiters of one tenant in one class of a pool.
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

// add puts e into its end user's lane. The caller must then call refile.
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

// refile moves f to the right heap and position in its line. Call it after f's account or first waiter has changed.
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

// line has the flows of one class of a pool. Each flowKind has its own heap, so a search for an old waiter, or for a
// tenant below its reserve, does not have to skip other flows.
type line struct {
	byKind   [flowKinds]heap[*flow, byScore]
	flows    int
	lastTurn uint64 // group.turns at the line's last admission
}

// next returns the first waiter of the first flow that has all flags of kind, has no flag of without, and is allowed by
// bar. It returns nil if there is no such flow.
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

// settleFirst settles accounts until the first flow of a kind is up to date. Time only raises a score, so the other
// flows can't come before that one.
func (l *line) settleFirst(kind flowKind, at moment) {
	for len(l.byKind[kind]) > 0 && l.byKind[kind][0].account.isStale(at) {
		a := l.byKind[kind][0].account
		a.settle(at)
		a.rescore(at)
	}
}

// firstAllowed searches the subtree of the heap at position i for the first flow that bar allows. It returns best if
// best goes earlier, or if the subtree has no such flow.
func firstAllowed(flows []*flow, i int, bar reserveBar, best *flow) *flow {
	switch {
	case i >= len(flows) || best != nil && best.account.compare(flows[i].account) < 0:
		return best
	case bar.allows(flows[i].account):
		return flows[i]
	}
	return firstAllowed(flows, 2*i+2, bar, firstAllowed(flows, 2*i+1, bar, best))
}
