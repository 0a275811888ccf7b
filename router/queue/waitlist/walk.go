package waitlist

import (
	"cmp"
	"slices"
	"time"
)

// Walk iterates over the waiters of a group in the order of service, and skips waiters that would take reserved slots.
// It merges the heaps lazily, so its cost depends on how many waiters it returns. Any change of the List invalidates
// the Walk.
type Walk struct {
	// OnStopped is called for the first waiter of a pool, if that waiter has Units and is skipped because of a reserve.
	// It may be nil.
	OnStopped func(*Entry)
	// frontier has the waiters that may be next. Their parents in the heaps have been returned.
	frontier heap[candidate, inOrder]
	last     candidate // its children are not in the frontier yet
	skipped  []*line
}

// candidate is a waiter in a Walk.
type candidate struct {
	*Entry
	isOldTurn bool
	isStopped bool // the waiter is passed to OnStopped, and not returned
}

// Walk begins a walk. It skips a pool if isOpen is false for the pool's first waiter. It calls reserves only for the
// other pools, so a full pool costs little.
func (l *List) Walk(group string, now time.Time, reserves func(pool string) []Reserves, isOpen func(*Entry) bool) (w Walk) {
	g := l.groups[group]
	if g == nil {
		return w
	}
	l.promote(now)
	at := l.advance(g, now)
	var roots []candidate // settling an account changes the order, so the heap is built afterwards
	for _, p := range g.pools {
		if first := p.next(at); isOpen(first) {
			p.setReserves(reserves(p.name))
			p.bar = g.barOf(p.reserves, first.slots())
			roots = p.appendRoots(roots, at)
			if first.Units > 0 && !first.leavesReserves() {
				roots = append(roots, candidate{Entry: first, isStopped: true})
			}
		}
	}
	for _, c := range roots {
		w.frontier.push(c)
	}
	return w
}

// appendRoots appends the first waiter of each of the pool's heaps, and an old waiter of each class that is due an old
// turn.
func (p *pool) appendRoots(roots []candidate, at moment) []candidate {
	for c := range p.class {
		l := &p.class[c]
		if l.flows == 0 {
			continue
		}
		for kind := range hardParked {
			l.settleFirst(kind, at)
			if len(l.byKind[kind]) > 0 && (len(p.bar.tight) == 0 || kind&belowReserve != 0) {
				roots = append(roots, candidate{Entry: l.byKind[kind][0].first()})
			}
		}
		if !p.owesOldTurn(c) {
			continue
		}
		if e := l.next(hasOld, hardParked, p.bar, at); e != nil {
			roots = append(roots, candidate{Entry: e, isOldTurn: true})
		}
	}
	return roots
}

// Next returns the next waiter, or nil at the end. A waiter that is returned for an old turn is returned again at its
// normal position.
func (w *Walk) Next() *Entry {
	for {
		w.addChildren()
		if len(w.frontier) == 0 {
			return nil
		}
		w.last = w.frontier.pop()
		if w.last.isStopped && w.OnStopped != nil {
			w.OnStopped(w.last.Entry)
		}
		if !w.isSkipped(w.last.Entry) && w.last.leavesReserves() {
			return w.last.Entry
		}
	}
}

// IsOldTurn reports whether Next returned its last waiter out of order, for an old turn.
func (w *Walk) IsOldTurn() bool { return w.last.isOldTurn }

// SkipClass skips the remaining waiters that have the class and pool of the last waiter. It does not skip the first
// waiter of a tenant that is below its reserve.
func (w *Walk) SkipClass() { w.skipped = append(w.skipped, w.last.flow.line) }

func (w *Walk) isSkipped(e *Entry) bool {
	isForReserve := e.flow.kind&belowReserve != 0 && e == e.flow.first()
	return !isForReserve && slices.Contains(w.skipped, e.flow.line)
}

// leavesReserves reports whether e's tenant may take the slots for e, and also the slots for the first waiter of e's
// pool.
func (e *Entry) leavesReserves() bool {
	p, a := e.flow.pool, e.flow.account
	return p.bar.allows(a) && (e.Units == 0 || p.group.barOf(p.reserves, e.Units).allows(a))
}

// addChildren extends the frontier by the last waiter's children in the heaps of flows, persons, lanes and waiters.
func (w *Walk) addChildren() {
	e := w.last
	w.last = candidate{}
	if e.Entry == nil || e.isOldTurn || e.isStopped || w.isSkipped(e.Entry) {
		return
	}
	f := e.flow
	if e.Entry == f.first() {
		for _, child := range f.line.byKind[f.kind].children(f.index) {
			w.add(child.first())
		}
	}
	if !e.leavesReserves() {
		return
	}
	parent := e.lane.parent
	if e.Entry == parent.first() {
		for _, child := range f.persons.children(parent.index) {
			w.add(child.first())
		}
	}
	// index.turn is the waiter's position in its lane's heap. Only the first of a lane leads on to further lanes.
	if e.index.turn == 0 {
		for _, child := range parent.lanes.children(e.lane.index) {
			w.add(child.waiters[0])
		}
	}
	for _, child := range e.lane.waiters.children(e.index.turn) {
		w.add(child)
	}
}

func (w *Walk) add(e *Entry) {
	if e.parking != HardParked {
		w.frontier.push(candidate{Entry: e})
	}
}

// HasRoomForWaiter reports whether hasRoom is true for the first waiter of any pool of a group. It ignores reserves.
func (l *List) HasRoomForWaiter(group string, now time.Time, hasRoom func(*Entry) bool) bool {
	g := l.groups[group]
	if g == nil {
		return false
	}
	at := l.advance(g, now)
	return slices.ContainsFunc(g.pools, func(p *pool) bool { return hasRoom(p.next(at)) })
}

// inOrder puts old turns first, starting with the class that has waited longest for a turn. Other waiters are ordered
// as within a pool.
type inOrder struct{}

func (inOrder) position(c candidate) *int { return &c.index.walk }

func (inOrder) before(a, b candidate) bool {
	first, second := a.flow.account, b.flow.account
	switch {
	case a.isOldTurn != b.isOldTurn:
		return a.isOldTurn
	case a.isOldTurn && first.class.lastTurn != second.class.lastTurn:
		return first.class.lastTurn < second.class.lastTurn
	case first != second:
		return cmp.Or(cmp.Compare(a.Class, b.Class), cmp.Compare(a.parking, b.parking), first.compare(second)) < 0
	}
	return a.goesBefore(b.Entry)
}
