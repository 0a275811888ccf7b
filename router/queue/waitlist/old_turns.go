package waitlist

// oldTurnEvery limits old turns to one in this many turns of a group, and to the same fraction of its slot time.
const oldTurnEvery = 10

// oldTurns records the admissions that a group has given to old waiters out of order. This technique is called aging.
// Without it, a steady stream of high-priority requests would starve the lower classes.
type oldTurns struct {
	last uint64 // group.turns at the last old turn
	held int    // the slots that were taken in old turns and are still held
	// excess is the slot-seconds that old turns have used beyond their allowed fraction.
	excess float64
}

// settle accounts for a period in which all tenants together held the given number of slots. excess is capped at most.
func (o *oldTurns) settle(held int, seconds, most float64) {
	rate := float64(o.held) - float64(held)/oldTurnEvery
	o.excess = min(max(o.excess+rate*seconds, 0), most)
}

// owesOldTurn reports whether an old waiter of a class may overtake the waiters of higher priority classes. Nine turns
// must have gone to other classes since the class's last turn in this pool, and since the group's last old turn. Old
// turns must also be within their fraction of the slot time.
func (p *pool) owesOldTurn(class int) bool {
	g := p.group
	passedOver := g.turns - max(g.old.last, p.class[class].lastTurn)
	return passedOver >= oldTurnEvery-1 && g.old.excess == 0 && g.hasWaitersBefore(class)
}

// countTurn counts the admission of e, and reports whether it is an old turn.
func (p *pool) countTurn(e *Entry) (isOld bool) {
	g := p.group
	isOld = e.old && p.owesOldTurn(e.Class)
	g.turns++
	p.class[e.Class].lastTurn = g.turns
	g.class[e.Class].lastTurn = g.turns
	if isOld {
		g.old.last = g.turns
	}
	return isOld
}

// hasWaitersBefore reports whether a class of higher priority has waiters.
func (g *group) hasWaitersBefore(class int) bool {
	for c := range class {
		if g.class[c].waiting > 0 {
			return true
		}
	}
	return false
}
