package quota

import "time"

// Under contention, first come, first served would give everything to the owner's own node. So each
// holder has a tag that advances with its grants, as in start-time fair queueing, and yields to a
// refused holder with a lower tag. It yields only briefly, because that holder may not ask again.

// yieldFor is how long others yield to a refused holder, from when it may retry.
const yieldFor = 20 * time.Millisecond

// fairness is a holder's position in the fair order.
type fairness struct {
	tag     float64       // in seconds of the limit
	retryAt time.Duration // when it may retry; 0 if it was not refused
}

func (t *fairness) waits(now time.Duration) bool {
	return t.retryAt > 0 && now > t.retryAt-yieldFor/4 && now < t.retryAt+yieldFor
}

// waitingHolders counts the refused holders that are about to retry, and reports whether one precedes c.
func (o *Owner) waitingHolders(now time.Duration, c *claim) (waiting int, before bool) {
	mine := max(c.tag, o.clock)
	for i := range o.claims {
		d := &o.claims[i]
		if d.holder == c.holder || !d.waits(now) {
			continue
		}
		waiting++
		before = before || max(d.tag, o.clock) < mine
	}
	return waiting, before
}

// contended reports whether granting want could leave too little for the waiting holders.
func (o *Owner) contended(there, need, want Amount, waiting int) bool {
	l := &o.limit
	return l.Requests > 0 && there.Requests < need.Requests+int64(waiting) ||
		l.Tokens > 0 && there.Tokens < want.Tokens ||
		l.Concurrent > 0 && need.Slots > 0 && there.Slots < need.Slots+waiting
}

// yieldReason picks the reason to report when a holder has to yield.
func (o *Owner) yieldReason(need Amount) Why {
	switch {
	case need.Slots > 0:
		return Concurrency
	case need.Tokens > 0:
		return Tokens
	}
	return Requests
}

// activeHolders returns how many holders asked lately, c included.
func (o *Owner) activeHolders(now time.Duration, c *claim) (n int) {
	for i := range o.claims {
		if d := &o.claims[i]; d.holder == c.holder || now-d.renewedAt < activeFor {
			n++
		}
	}
	return n
}

// advanceTag moves the holder's tag by what it got.
func (o *Owner) advanceTag(c *claim, given Amount) {
	cost := 0.0
	add := func(n, limit float64) {
		if limit > 0 {
			cost = max(cost, n/limit)
		}
	}
	add(float64(given.Requests), o.limit.Requests)
	add(float64(given.Tokens), o.limit.Tokens)
	add(float64(given.Slots), float64(o.limit.Concurrent))
	o.clock = max(c.tag, o.clock)
	c.tag, c.retryAt = o.clock+cost, 0
}
