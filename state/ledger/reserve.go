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
	// MaxActive is the engine's capacity in slots: with this many active requests, Bypass included,
	// it is full and gets no further one. 0 is no limit.
	MaxActive int32
	// Ref is for the caller's use; the ledger ignores it.
	Ref int32
	// Backend is the backend's number.
	Backend state.BackendNumber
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
	// Contested says that other nodes are probably choosing the same candidate, so its owner is to
	// be asked however far it leads. The ledger ignores it.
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
	// Full is true where no candidate has a free slot. Nothing is booked then, Index is any
	// candidate's, and Score is +Inf.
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
// bound. Otherwise it returns false and books nothing. It does the same, with an Index of -1, if
// there is no candidate or h is out of range. True says that the request may go to the candidate,
// whether or not it could be booked.
func (l *Ledger) ReserveFor(h Holder, o *Order, bound float64) (Grant, bool) {
	if len(o.Candidates) == 0 || h >= MaxHolders {
		return Grant{Index: -1}, false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	t := l.ensureHolder(h)
	was, held := t.holds[o.ID]
	if held && l.isCurrent(was) {
		if i := indexOf(o.Candidates, was.number); i >= 0 {
			return Grant{Index: i, Booked: true}, true
		}
	}
	g := l.choose(o)
	if g.Full || g.Score > bound {
		return g, false
	}
	c := &o.Candidates[g.Index]
	g.Booked = l.setHold(h, t, o.ID, l.newHold(c.Backend, c.Novel), was, held)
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
	return c.MaxActive > 0 && at(views, c.Backend).Active+c.Bypass >= int64(c.MaxActive)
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
	load := at(views, c.Backend)
	load.Active += c.Bypass
	weight := float64(load.Active)
	if !o.ByRequests {
		weight = load.Bytes(o.ActiveBytes)
	}
	return o.LoadScale*weight*c.Slowness + c.Cost
}

func indexOf(candidates []Candidate, s state.BackendNumber) int {
	for i := range candidates {
		if candidates[i].Backend == s {
			return i
		}
	}
	return -1
}

// Best is the cheapest candidate of one owner.
type Best struct {
	Index int // its place in Order.Candidates, -1 where the owner has none
	Score float64
	Equal int // how many of the owner's candidates share the score
	// Next is the least score of the owner's other candidates, +Inf without any.
	Next float64
}

// BestPerOwner finds, in one pass, the cheapest candidate of each owner as seen here. ownerOf
// numbers the owner of each backend, and fallback owns those beyond its end. The result is indexed
// by these numbers and reaches to the highest one among the candidates; it reuses the memory of
// best. Nothing is booked.
func (l *Ledger) BestPerOwner(o *Order, ownerOf []uint8, fallback uint8, best []Best) []Best {
	l.mu.Lock()
	defer l.mu.Unlock()
	best, tie := best[:0], o.Tie
	for i := range o.Candidates {
		c := &o.Candidates[i]
		owner := fallback
		if int(c.Backend) < len(ownerOf) {
			owner = ownerOf[c.Backend]
		}
		for int(owner) >= len(best) {
			best = append(best, Best{Index: -1})
		}
		b, score := &best[owner], score(l.views, o, c)
		switch {
		case b.Index < 0:
			*b = Best{i, score, 1, math.Inf(1)}
		case score < b.Score:
			*b = Best{i, score, 1, b.Score}
		case score == b.Score:
			b.Next = score
			b.Equal++
			tie = ring.Mix(tie)
			if tie%uint64(b.Equal) == 0 {
				b.Index = i
			}
		default:
			b.Next = min(b.Next, score)
		}
	}
	return best
}

// Score is what candidate i of the order costs as seen here.
func (l *Ledger) Score(o *Order, i int) float64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return score(l.views, o, &o.Candidates[i])
}

// Scores appends the Score of each candidate to dst.
func (l *Ledger) Scores(o *Order, dst []float64) []float64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	for i := range o.Candidates {
		dst = append(dst, score(l.views, o, &o.Candidates[i]))
	}
	return dst
}

// Shortlist appends to dst the indexes of the n cheapest candidates as seen here, unordered. It
// makes one pass that starts at begin and wraps around. Earlier candidates win ties, so a random
// begin breaks them at random.
func (l *Ledger) Shortlist(o *Order, n, begin int, dst []int32) []int32 {
	l.mu.Lock()
	defer l.mu.Unlock()
	h := shortlist{indexes: dst, base: len(dst)}
	for k := range o.Candidates {
		i := begin + k
		if i >= len(o.Candidates) {
			i -= len(o.Candidates)
		}
		h.offer(int32(i), score(l.views, o, &o.Candidates[i]), n)
	}
	return h.indexes
}

// maxShortlist bounds a shortlist.
const maxShortlist = 256

// shortlist is a heap with the most expensive candidate on top.
type shortlist struct {
	indexes []int32
	base    int // places before it are not of the heap
	scores  [maxShortlist]float64
}

func (h *shortlist) offer(index int32, score float64, n int) {
	size := len(h.indexes) - h.base
	if size < min(n, maxShortlist) {
		h.indexes = append(h.indexes, index)
		h.scores[size] = score
		h.up(size)
		return
	}
	if size > 0 && score < h.scores[0] {
		h.indexes[h.base], h.scores[0] = index, score
		h.down(size)
	}
}

func (h *shortlist) swap(i, j int) {
	h.scores[i], h.scores[j] = h.scores[j], h.scores[i]
	h.indexes[h.base+i], h.indexes[h.base+j] = h.indexes[h.base+j], h.indexes[h.base+i]
}

func (h *shortlist) up(i int) {
	for i > 0 && h.scores[(i-1)/2] < h.scores[i] {
		h.swap(i, (i-1)/2)
		i = (i - 1) / 2
	}
}

func (h *shortlist) down(size int) {
	for i := 0; ; {
		child := 2*i + 1
		if child+1 < size && h.scores[child+1] > h.scores[child] {
			child++
		}
		if child >= size || h.scores[child] <= h.scores[i] {
			return
		}
		h.swap(i, child)
		i = child
	}
}
