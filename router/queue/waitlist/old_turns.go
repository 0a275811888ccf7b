package waitlist

// oldTurnEvery bounds a group's old turns to one in so many, and to that part of the slots' time.
const oldTurnEvery = 10

// oldTurns is what a group has given to old requests out of order, so that no class starves. Class 0 is served first, so a steady
// stream of early classes could otherwise starve the later ones.
type oldTurns struct {
	last uint64 // the group's count of turns at the last one
	held int    // slots that they hold
	// excess is the slot-seconds that they have had beyond their part.
	excess float64
}

// settle adds seconds in which all tenants together have held so many slots. excess stays within most.
func (o *oldTurns) settle(held int, seconds, most float64) {
	rate := float64(o.held) - float64(held)/oldTurnEvery
	o.excess = min(max(o.excess+rate*seconds, 0), most)
}

// owesOldTurn reports whether an old request of a class may pass the earlier classes that wait. Nine turns must have gone to others since
// the last turn of its class in this pool, and since the group's last old turn. Old turns must also be within their part of the slots'
// time.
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

// hasWaitersBefore reports whether an earlier class has waiters.
func (g *group) hasWaitersBefore(class int) bool {
	for c := range class {
		if g.class[c].waiting > 0 {
			return true
		}
	}
	return false
}
