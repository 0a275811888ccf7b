package waitlist

import "time"

// oldTurnEvery bounds a group's old turns to one in so many, and to that part of the slots' time.
const oldTurnEvery = 10

// oldTurns is what a group has given to old requests out of order, so that no class starves.
type oldTurns struct {
	last uint64 // the group's count of turns at the last one
	held int    // slots that they hold
	// excess is the slot-seconds that they have had beyond their part, up to settled.
	excess  float64
	settled time.Time
}

// settle brings excess up to date. All tenants together have held so many slots since the last call.
func (o *oldTurns) settle(held int, at moment) {
	rate := float64(o.held) - float64(held)/oldTurnEvery
	o.excess = min(max(o.excess+rate*at.now.Sub(o.settled).Seconds(), 0), at.maxLead)
	o.settled = at.now
}

// owesOldTurn reports whether an old request of a class may pass the lower classes that wait.
func (p *pool) owesOldTurn(class int) bool {
	g := p.group
	passedOver := g.turns - max(g.old.last, p.class[class].lastTurn)
	return passedOver >= oldTurnEvery-1 && g.old.excess == 0 && g.hasWaitersBefore(class)
}

// appendOldTurns appends an old waiter of each class that is owed a turn.
func (p *pool) appendOldTurns(list []*Entry, at moment, mayTake func(*Entry) bool) []*Entry {
	for c := range p.class {
		q := &p.class[c]
		if len(q.busy) == 0 || !p.owesOldTurn(c) {
			continue
		}
		if e := q.next(at, p.usualHold, func(e *Entry) bool { return e.old && mayTake(e) }); e != nil {
			list = append(list, e)
		}
	}
	return list
}

// countTurn counts the admission of e, and reports whether it is an old turn.
func (p *pool) countTurn(e *Entry) (isOld bool) {
	g := p.group
	isOld = e.old && p.owesOldTurn(e.Class)
	g.turns++
	p.class[e.Class].lastTurn = g.turns
	if isOld {
		g.old.last = g.turns
	}
	return isOld
}

// hasWaitersBefore reports whether a lower class has waiters.
func (g *group) hasWaitersBefore(class int) bool {
	for _, p := range g.pools {
		for c := range class {
			if len(p.class[c].busy) > 0 {
				return true
			}
		}
	}
	return false
}
