package room

import (
	"math/bits"
	"time"
)

// Priority is where a request's class stands among those of the tenants that use the same engines. Its values are part of the
// peer protocol.
type Priority = Rank

// Rank is the name under which released signatures have Priority.
type Rank uint8

// The priorities.
const (
	Alone  Priority = iota // there is no other tenant or end user
	Equal                  // all others have the same class
	First                  // all others are later
	Middle                 // some are earlier, and some later
	Last                   // all others are earlier
)

// Classes has the classes of some tenants, 0 to 15. The zero value has none.
type Classes struct {
	bits       uint16
	hasSeveral bool // tenants
}

// With adds the class of another tenant.
func (c Classes) With(class int) Classes { return Classes{c.bits | 1<<class, c.bits != 0} }

// PriorityOf returns the priority of a class beside these.
func (c Classes) PriorityOf(class int) Priority {
	hasEarlier, hasLater := c.bits&(1<<class-1) != 0, c.bits>>(class+1) != 0
	switch {
	case hasEarlier && hasLater:
		return Middle
	case hasEarlier:
		return Last
	case hasLater:
		return First
	case c.hasSeveral:
		return Equal
	}
	return Alone
}

// LastPriority returns the priority of the last of these classes.
func (c Classes) LastPriority() Priority { return c.PriorityOf(max(bits.Len16(c.bits)-1, 0)) }

// Need is what a request would take of an engine.
type Need struct {
	// Prompt is the memory for its prompt, without what it shares with running requests. Answer is what is kept free
	// for its answers to grow into.
	Prompt, Answer int64
	// Prefill is the part of its prompt that is not cached.
	Prefill int64
	// Sequences counts its choices or inputs, each of which takes a slot. 0 stands for one.
	Sequences int64
	// Rank has a released name, as in router.Request.
	Rank Priority
}

// Urgent returns the need of a request that may use the headroom of all classes.
func (n Need) Urgent() Need {
	n.Rank = First
	return n
}

// prefillDelay is by how many seconds a waiter falls behind its tenant's others for each second of its prefill.
const prefillDelay = 30

// Precedence is the argument of waitlist.HeadStart for a waiter with so much prefill. It falls from 1 towards 0.
func Precedence(prefill, maxWait time.Duration) float64 {
	most := max(maxWait/2, 1).Seconds()
	return most / (most + prefillDelay*prefill.Seconds())
}
