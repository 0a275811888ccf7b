package waitlist

import (
	"slices"
	"time"
)

// rotation serves its members round-robin: each member with waiters gets one turn per round. The persons of an account
// form a rotation, and so do the end users of each person. A member exists only while it has waiters, so the list's
// bounds also limit the number of members.
type rotation[T any] struct {
	named   map[uint64]*T // by Entry.Person or Entry.User
	unnamed T             // member 0, stored separately so that unnamed requests need no map
	current uint64
	began   time.Time // the time of the current round's first turn
}

// member returns the member with an ID, and creates it if necessary.
func (r *rotation[T]) member(id uint64) *T {
	if id == 0 {
		return &r.unnamed
	}
	if r.named == nil {
		r.named = make(map[uint64]*T)
	}
	if r.named[id] == nil {
		r.named[id] = new(T)
	}
	return r.named[id]
}

// firstRound returns the round for a member whose only waiter is e. A new member waits for the next round, or a stream
// of new names could keep a round from ending. A request that arrived before the current round, and only re-enters the
// list, joins the current round.
func (r *rotation[T]) firstRound(e *Entry) uint64 {
	if e.Since.Before(r.began) {
		return r.current
	}
	return r.current + 1
}

// countTurn records the turn of a member in a round, and returns the round of its next turn.
func (r *rotation[T]) countTurn(round uint64, now time.Time) (next uint64) {
	if round > r.current {
		r.current, r.began = round, now
	}
	return r.current + 1
}

// person is an API key or a named person that has waiters. Its end users share its turns, so inventing more user names
// gains nothing.
type person struct {
	round uint64 // the round of the person's next turn
	users rotation[user]
	lanes []*personLane // one for each pool in which it waits
}

// user is an end user with waiters.
type user struct {
	round uint64  // the round of the user's next turn, in the person's rotation
	lanes []*lane // one for each pool in which it waits
}

// personLane has the waiters of one person in a flow.
type personLane struct {
	person *person
	flow   *flow
	lanes  heap[*lane, byFirstWaiter]
	index  int // in flow.persons
}

// lane has the waiters of one end user in a personLane.
type lane struct {
	user    *user
	parent  *personLane
	waiters heap[*Entry, byTurn]
	index   int // in parent.lanes
}

func (p *personLane) first() *Entry { return p.lanes[0].waiters[0] }

type byFirstLane struct{}

func (byFirstLane) before(a, b *personLane) bool { return a.first().goesBefore(b.first()) }
func (byFirstLane) position(p *personLane) *int  { return &p.index }

type byFirstWaiter struct{}

func (byFirstWaiter) before(a, b *lane) bool { return a.waiters[0].goesBefore(b.waiters[0]) }
func (byFirstWaiter) position(l *lane) *int  { return &l.index }

// laneFor returns the lane in which e is to wait. A newly created lane or parent is empty, and not yet in any heap.
func (f *flow) laneFor(e *Entry) *lane {
	persons := &f.account.persons
	p := persons.member(e.Person)
	if len(p.lanes) == 0 {
		p.round = persons.firstRound(e)
	}
	u := p.users.member(e.User)
	if len(u.lanes) == 0 {
		u.round = p.users.firstRound(e)
	}
	return u.laneIn(p.laneIn(f))
}

func (p *person) laneIn(f *flow) *personLane {
	for _, l := range p.lanes {
		if l.flow == f {
			return l
		}
	}
	l := &personLane{person: p, flow: f}
	p.lanes = append(p.lanes, l)
	return l
}

func (u *user) laneIn(parent *personLane) *lane {
	for _, l := range u.lanes {
		if l.parent == parent {
			return l
		}
	}
	l := &lane{user: u, parent: parent}
	u.lanes = append(u.lanes, l)
	return l
}

// add puts e into the lane, and restores the heap positions of the lane and its parent.
func (l *lane) add(e *Entry) {
	parent := l.parent
	isNewParent := len(parent.lanes) == 0
	l.waiters.push(e)
	if len(l.waiters) == 1 {
		parent.lanes.push(l)
	} else {
		parent.lanes.fix(l)
	}
	if isNewParent {
		parent.flow.persons.push(parent)
	} else {
		parent.flow.persons.fix(parent)
	}
}

// remove undoes add. It deletes a user or a person whose last waiter has left.
func (l *lane) remove(e *Entry) {
	parent, u := l.parent, l.user
	p, f := parent.person, parent.flow
	l.waiters.remove(e)
	if len(l.waiters) > 0 {
		parent.lanes.fix(l)
	} else {
		parent.lanes.remove(l)
		u.lanes = slices.DeleteFunc(u.lanes, func(other *lane) bool { return other == l })
	}
	if len(parent.lanes) > 0 {
		f.persons.fix(parent)
	} else {
		f.persons.remove(parent)
		p.lanes = slices.DeleteFunc(p.lanes, func(other *personLane) bool { return other == parent })
	}
	if len(u.lanes) == 0 {
		delete(p.users.named, e.User)
	}
	if len(p.lanes) == 0 {
		delete(f.account.persons.named, e.Person)
	}
}

// countTurn moves the lane's user and person to their next rounds, after one of their requests was admitted.
func (l *lane) countTurn(now time.Time) {
	u, p := l.user, l.parent.person
	u.round = p.users.countTurn(u.round, now)
	p.round = l.parent.flow.account.persons.countTurn(p.round, now)
	for _, each := range u.lanes {
		each.parent.lanes.fix(each)
	}
	for _, each := range p.lanes {
		each.flow.persons.fix(each)
		each.flow.refile()
	}
}

// rounds returns when the lane's next turn comes. ofPerson is the person's round. ofUser is the user's round relative
// to the person's current one, so that it can be compared between users of different persons.
func (l *lane) rounds() (ofPerson uint64, ofUser int64) {
	p := l.parent.person
	return p.round, int64(l.user.round) - int64(p.users.current)
}
