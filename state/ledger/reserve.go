package ledger

import (
	"math"

	"kvca/state"
	"kvca/state/ring"
)

// Candidate is one backend that a reservation may go to.
type Candidate struct {
	// Cost is what choosing this backend costs beyond its load, in bytes of CBR.
	Cost float64
	// Slowness multiplies the backend's load: 1 over its speed relative to others.
	Slowness float64
	// Novel is the prefill work in bytes of CBR that would be booked on it.
	Novel int64
	// Bypass is how many requests its engine runs beyond those booked here.
	Bypass int64
	// MaxActive is the number of its slots: with so many active requests, Bypass included, it is full and gets no
	// further one. 0 is no limit.
	MaxActive int32
	// Ref is for the caller's use; the ledger ignores it.
	Ref  int32
	Slot state.Slot
}

// Order asks for one reservation.
type Order struct {
	ID         ID
	Candidates []Candidate
	// ActiveBytes is what one active request weighs, in bytes of CBR.
	ActiveBytes float64
	// LoadScale multiplies the load before the candidate's cost is added: 1 for
	// costs in bytes, 0 where load shall not matter.
	LoadScale float64
	// ByRequests makes the number of active requests the load, not bytes.
	ByRequests bool
	// Tie chooses among equals: any number, at random. Without it the order of
	// candidates would decide, and every node would pick the same one.
	Tie uint64
	// Contested says that other nodes are probably choosing the same candidate, so its owner is to be
	// asked however far it leads. The ledger ignores it.
	Contested bool
}

// Grant says what a reservation got.
type Grant struct {
	// Index is the chosen candidate's place in Order.Candidates.
	Index int
	// Score is the least score: scaled load plus cost, before booking.
	Score float64
	// Booked is false where the id was released before, or the ledger was full.
	Booked bool
	// Owner is the node that decided. The caller fills it in.
	Owner string
	// Degraded is true where the owner could not be asked in time.
	Degraded bool
	// Full is true where no candidate has a free slot. Nothing is booked then, Index is any candidate's,
	// and Score is +Inf.
	Full bool
}

// Reserve chooses the candidate with the least score and books the request on it for this node,
// atomically. An id that is already held gets the same answer again and is not booked twice; where
// its backend is no longer among the candidates, the hold moves to the one that is chosen now.
// There must be at least one candidate. If all are full, it books nothing and sets Grant.Full.
func (l *Ledger) Reserve(o *Order) Grant {
	g, _ := l.ReserveFor(Self, o, math.Inf(1))
	return g
}

// ReserveFor is Reserve for holder h, if a candidate has a free slot and the least score is at most
// bound. Otherwise it returns false and books nothing. It does the same, with an Index of -1, if there
// is no candidate or h is out of range. True says that the request may go to the candidate, whether or
// not it could be booked.
func (l *Ledger) ReserveFor(h Holder, o *Order, bound float64) (Grant, bool) {
	if len(o.Candidates) == 0 || h >= MaxHolders {
		return Grant{Index: -1}, false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	t := l.ensureHolder(h)
	was, held := t.holds[o.ID]
	if held && l.isCurrent(was) {
		if i := indexOf(o.Candidates, was.slot); i >= 0 {
			return Grant{Index: i, Booked: true}, true
		}
	}
	g := l.choose(o)
	if g.Full || g.Score > bound {
		return g, false
	}
	c := &o.Candidates[g.Index]
	g.Booked = l.setHold(h, t, o.ID, l.newHold(c.Slot, c.Novel), was, held)
	if g.Booked {
		l.counters.granted(h)
	}
	return g, true
}

// Peek chooses as Reserve would and books nothing.
func (l *Ledger) Peek(o *Order) Grant {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.choose(o)
}

// choose is one pass over the candidates; equal scores are sampled evenly.
func (l *Ledger) choose(o *Order) Grant {
	views := l.views
	best, least, equal := 0, score(views, o, &o.Candidates[0]), uint64(1)
	tie := o.Tie
	for i := 1; i < len(o.Candidates); i++ {
		c := &o.Candidates[i]
		s := math.Inf(1)
		if !isFull(views, c) { // score, which is too large to be inlined
			s = freeScore(views, o, c)
		}
		if s > least {
			continue
		}
		if s < least {
			best, least, equal = i, s, 1
			continue
		}
		equal++
		tie = ring.Mix(tie)
		if tie%equal == 0 {
			best = i
		}
	}
	return Grant{Index: best, Score: least, Full: isFull(views, &o.Candidates[best])}
}

// isFull reports whether the candidate has no free slot.
func isFull(views []Load, c *Candidate) bool {
	return c.MaxActive > 0 && at(views, c.Slot).Active+c.Bypass >= int64(c.MaxActive)
}

// score is the candidate's cost and its load's, and +Inf for a full one.
func score(views []Load, o *Order, c *Candidate) float64 {
	if isFull(views, c) {
		return math.Inf(1)
	}
	return freeScore(views, o, c)
}

// freeScore is the score of a candidate that has a free slot.
func freeScore(views []Load, o *Order, c *Candidate) float64 {
	load := at(views, c.Slot)
	load.Active += c.Bypass
	weight := float64(load.Active)
	if !o.ByRequests {
		weight = load.Bytes(o.ActiveBytes)
	}
	return o.LoadScale*weight*c.Slowness + c.Cost
}

func indexOf(candidates []Candidate, s state.Slot) int {
	for i := range candidates {
		if candidates[i].Slot == s {
			return i
		}
	}
	return -1
}
