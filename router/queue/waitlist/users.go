package waitlist

import (
	"slices"
	"time"
)

// rounds lets the end users of one account take turns: each user that waits has one turn in a round. A user is kept only
// while it has waiters, so the list's bounds hold for users too.
type rounds struct {
	users   map[uint64]*user // by Entry.User
	unnamed user             // the user 0, apart so that requests without a name need no map
	current uint64
	began   time.Time // the first turn of the current round
}

// user is an end user with waiters.
type user struct {
	round uint64  // of its next turn
	lanes []*lane // one for each pool in which it waits
}

// lane is the waiters of one user in a flow.
type lane struct {
	user    *user
	flow    *flow
	waiters heap[*Entry, byTurn]
	index   int // in flow.lanes
}

type byFirstWaiter struct{}

func (byFirstWaiter) before(a, b *lane) bool { return a.waiters[0].goesBefore(b.waiters[0]) }
func (byFirstWaiter) position(l *lane) *int  { return &l.index }

// join returns the user of e. A newcomer waits for the next round, or ever new names would keep a round from ending. A request
// that only enters the list again has been there for the current one.
func (r *rounds) join(e *Entry) *user {
	u := r.userOf(e)
	switch {
	case len(u.lanes) > 0:
	case e.Since.Before(r.began):
		u.round = r.current
	default:
		u.round = r.current + 1
	}
	return u
}

func (r *rounds) userOf(e *Entry) *user {
	if e.User == 0 {
		return &r.unnamed
	}
	if r.users == nil {
		r.users = make(map[uint64]*user)
	}
	if r.users[e.User] == nil {
		r.users[e.User] = new(user)
	}
	return r.users[e.User]
}

// countTurn moves a user that has had its turn to the next round.
func (r *rounds) countTurn(u *user, now time.Time) {
	if u.round > r.current {
		r.current, r.began = u.round, now
	}
	u.round = r.current + 1
	for _, l := range u.lanes {
		l.flow.lanes.fix(l)
		l.flow.refile()
	}
}

// laneIn returns the user's lane in a flow, which is new and empty if the user does not wait there.
func (u *user) laneIn(f *flow) *lane {
	for _, l := range u.lanes {
		if l.flow == f {
			return l
		}
	}
	l := &lane{user: u, flow: f}
	u.lanes = append(u.lanes, l)
	return l
}

// leave drops the lane whose last waiter was e, and its user with its last lane.
func (r *rounds) leave(e *Entry) {
	u := e.lane.user
	u.lanes = slices.DeleteFunc(u.lanes, func(l *lane) bool { return l == e.lane })
	if len(u.lanes) == 0 {
		delete(r.users, e.User)
	}
}
