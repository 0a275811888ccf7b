package room

import (
	"math/bits"
	"time"
)

// Rank is where a request's class stands among those of the tenants that use the same engines. Its values are part of the
// peer protocol.
type Rank uint8

// The ranks.
const (
	Alone  Rank = iota // there is no other class
	First              // all others are later
	Middle             // some are earlier, and some later
	Last               // all others are earlier
)

// Classes is a set of the classes 0 to 15.
type Classes uint16

// With adds a class.
func (c Classes) With(class int) Classes { return c | 1<<class }

// RankOf returns the rank of a class beside these.
func (c Classes) RankOf(class int) Rank {
	hasEarlier, hasLater := c&(1<<class-1) != 0, c>>(class+1) != 0
	switch {
	case hasEarlier && hasLater:
		return Middle
	case hasEarlier:
		return Last
	case hasLater:
		return First
	}
	return Alone
}

// LastRank returns the rank of the last of these classes.
func (c Classes) LastRank() Rank { return c.RankOf(max(bits.Len16(uint16(c))-1, 0)) }

// Need is what a request would take of an engine.
type Need struct {
	// Prompt is the memory for its prompt, without what it shares with running requests. Answer is that for its whole
	// expected answer.
	Prompt, Answer int64
	// Prefill is the part of its prompt that is not cached.
	Prefill int64
	Rank    Rank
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
