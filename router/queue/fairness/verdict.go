package fairness

import (
	"maps"
	"slices"

	"kvca/router/queue/room"
	"kvca/router/queue/waitlist"
	"kvca/state/queuemsg"
)

const (
	// manyRequests is the number of open requests from which a user may be heavy. An agent with
	// its subagents usually has fewer.
	manyRequests = 8
	// heavyRange is the factor by which a heavy user's load may be below the heaviest user's.
	heavyRange = 4
	// leastHeavyShare is the fraction of a class's load that its heavy users must have together.
	// Throttling a smaller load would help nobody.
	leastHeavyShare = 0.25
	// leastLead is how many times the work of any light user a heavy user must get in order to yield.
	leastLead = 2
	// enoughStreams is the sum of the light users' queuemsg.UserLoad.Streams from which heavy users
	// yield. A monitor that streams a short chat every 30 s reaches 1.6.
	enoughStreams = 2.5
)

// Verdict says how the users of a group rank. It is immutable. The zero value is uncontested.
type Verdict struct {
	// IsContested says that the group's requests must pass the queue.
	IsContested bool
	// first and last are the ranks of the most and the least important users.
	first, last int
	// heavy has the heavy users. The value is true for those that yield.
	heavy map[uint64]bool
}

// Yields reports whether a user ranks below the other users of the same class.
func (v *Verdict) Yields(id uint64) bool { return v.IsContested && v.heavy[id] }

// hasYielding reports whether any user of the cluster yields.
func (v *Verdict) hasYielding() bool {
	return slices.ContainsFunc(slices.Collect(maps.Keys(v.heavy)), v.Yields)
}

// PriorityOf returns the priority of a user's requests in a contested group.
func (v *Verdict) PriorityOf(id uint64, class int) room.Priority {
	switch rank := v.rankOf(id, class); {
	case rank == v.first && rank == v.last:
		return room.Equal
	case rank <= v.first:
		return room.First
	case rank >= v.last:
		return room.Last
	}
	return room.Middle
}

// LastPriority returns the priority of the least important users in a contested group.
func (v *Verdict) LastPriority() room.Priority {
	if v.first == v.last {
		return room.Equal
	}
	return room.Last
}

// rankOf puts a user who yields between two priority classes. A lower rank is more important.
func (v *Verdict) rankOf(id uint64, class int) int {
	if v.heavy[id] {
		return 2*class + 1
	}
	return 2 * class
}

// ordersLike reports whether both verdicts give each request the same priority.
func (v *Verdict) ordersLike(other *Verdict) bool {
	if !v.IsContested || !other.IsContested {
		return v.IsContested == other.IsContested
	}
	return v.first == other.first && v.last == other.last && maps.Equal(v.heavy, other.heavy)
}

// classLoad sums up the users of one priority class.
type classLoad struct {
	// heaviest is the highest load among users with manyRequests.
	heaviest, total, ofHeavy int64
	// lightStreams is the sum over the light users, and lightWork is their maximum.
	lightStreams float64
	lightWork    int64
	weight       float64
	hasWeights   bool // the users' weights differ
}

func (c *classLoad) isHeavy(u *queuemsg.UserLoad) bool {
	return u.Requests >= manyRequests && heavyRange*u.Load >= c.heaviest
}

// mustYield reports whether a heavy user who gets this much work done slows down light users.
func (c *classLoad) mustYield(work int64) bool {
	heavyUsersMatter := float64(c.ofHeavy) > leastHeavyShare*float64(c.total)
	return c.lightStreams >= enoughStreams && heavyUsersMatter && work > leastLead*c.lightWork
}

func sumClasses(users []queuemsg.UserLoad) (classes [waitlist.FlexClass + 1]classLoad) {
	for i := range users {
		u := &users[i]
		c := &classes[u.Class]
		c.total += u.Load
		if u.Requests >= manyRequests {
			c.heaviest = max(c.heaviest, u.Load)
		}
		if u.Weight > 0 {
			c.hasWeights = c.hasWeights || c.weight > 0 && c.weight != u.Weight
			c.weight = u.Weight
		}
	}
	for i := range users {
		u := &users[i]
		if c := &classes[u.Class]; c.isHeavy(u) {
			c.ofHeavy += u.Load
		} else {
			c.lightStreams += u.Streams
			c.lightWork = max(c.lightWork, u.Work)
		}
	}
	return classes
}

// judge ranks the users of a group. If the group wasContested, it stays so beside a heavy user who
// is down to a fair share, as long as that user's backlog is large enough to flood the engines again.
func judge(users []queuemsg.UserLoad, isCongested, wasContested bool) *Verdict {
	v := &Verdict{first: 2*waitlist.FlexClass + 1, heavy: make(map[uint64]bool)}
	classes, needsRotation := sumClasses(users), false
	for i := range users {
		u := &users[i]
		c := &classes[u.Class]
		if c.isHeavy(u) {
			v.heavy[u.ID] = c.mustYield(u.Work)
			needsRotation = needsRotation || wasContested && c.mustYield(u.Work+u.Load)
		}
		rank := v.rankOf(u.ID, int(u.Class))
		v.first = min(v.first, rank)
		v.last = max(v.last, rank)
		needsRotation = needsRotation || c.hasWeights
	}
	v.IsContested = isCongested && (v.first < v.last || needsRotation)
	return v
}
