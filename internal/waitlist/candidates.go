package waitlist

import (
	"cmp"
	"slices"
	"time"
)

// Candidates returns the waiters of a group that may be next, the first one first. The caller admits the
// first that has room, and asks again. reserves returns those that bind a pool.
func (l *List) Candidates(group string, now time.Time, reserves func(pool string) []Reserves) []*Entry {
	return l.CandidatesWithRoom(group, now, reserves, func(*Entry) bool { return true })
}

// CandidatesWithRoom returns those of Candidates that have room. It asks for the reserves only of pools that have such
// a waiter, so a full pool costs little.
func (l *List) CandidatesWithRoom(group string, now time.Time, reserves func(pool string) []Reserves, hasRoom func(*Entry) bool) []*Entry {
	g := l.groups[group]
	if g == nil {
		return nil
	}
	l.promote(now)
	at := l.advance(g, now)
	var all []candidate
	for _, p := range g.pools {
		if p.isSized {
			p.setReserves(reserves(p.name))
			all = p.appendSized(all, at, hasRoom)
			continue
		}
		others := len(all)
		all = p.appendCandidates(all, reserveBar{}, at, hasRoom)
		if len(all) == others {
			continue
		}
		p.setReserves(reserves(p.name))
		if bar := g.barOf(p.reserves, 1); len(bar.tight) > 0 {
			all = p.appendCandidates(all[:others], bar, at, hasRoom)
		}
	}
	slices.SortFunc(all, compareCandidates)
	entries := make([]*Entry, len(all))
	for i, c := range all {
		entries[i] = c.Entry
	}
	return entries
}

// HasRoomForWaiter reports whether the first waiter of any pool of a group has room, whatever the reserves.
func (l *List) HasRoomForWaiter(group string, now time.Time, hasRoom func(*Entry) bool) bool {
	g := l.groups[group]
	if g == nil {
		return false
	}
	at := l.advance(g, now)
	return slices.ContainsFunc(g.pools, func(p *pool) bool { return hasRoom(p.next(reserveBar{}, at)) })
}

// candidate is a waiter that its pool offers.
type candidate struct {
	*Entry
	isOldTurn bool
}

// appendCandidates appends the pool's next waiter, and an old one of each class that is owed a turn, if they have room.
func (p *pool) appendCandidates(all []candidate, bar reserveBar, at moment, hasRoom func(*Entry) bool) []candidate {
	for c := range p.class {
		if p.class[c].flows == 0 || !p.owesOldTurn(c) {
			continue
		}
		if e := p.class[c].next(hasOld, bar, at); e != nil && hasRoom(e) {
			all = append(all, candidate{e, true})
		}
	}
	if e := p.next(bar, at); e != nil && hasRoom(e) {
		all = append(all, candidate{e, false})
	}
	return all
}

// appendSized is appendCandidates for waiters with Units. The next waiter keeps smaller ones back until it fits, except those
// that their tenants' reserves are for.
func (p *pool) appendSized(all []candidate, at moment, hasRoom func(*Entry) bool) []candidate {
	others := len(all)
	bar := p.group.barOf(p.reserves, p.next(reserveBar{}, at).slots())
	all = p.appendCandidates(all, bar, at, hasRoom)
	for c := 0; c < Classes && len(all) == others; c++ {
		if e := p.class[c].next(belowReserve, bar, at); e != nil && hasRoom(e) {
			all = append(all, candidate{e, false})
		}
	}
	return all
}

// compareCandidates puts old turns first, and among them the class that has had no turn for longest. The rest is the
// order within a pool.
func compareCandidates(a, b candidate) int {
	first, second := a.flow.account, b.flow.account
	switch {
	case a.isOldTurn != b.isOldTurn:
		return firstIf(a.isOldTurn)
	case a.isOldTurn && first.class.lastTurn != second.class.lastTurn:
		return cmp.Compare(first.class.lastTurn, second.class.lastTurn)
	case first != second:
		return cmp.Or(cmp.Compare(a.Class, b.Class), first.compare(second))
	}
	return firstIf(a.goesBefore(b.Entry))
}

func firstIf(isFirst bool) int {
	if isFirst {
		return -1
	}
	return 1
}
