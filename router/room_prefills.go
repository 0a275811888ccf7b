package router

import (
	"time"

	"kvca/internal/room"
	"kvca/state/ledger"
)

// bookedPrefill follows a request under AutoMaxActive from its booking to its first output. The lock of its backend's account
// guards it.
type bookedPrefill struct {
	id      ledger.ID
	backend *Backend
	// pending is the number of its sequences, and 0 once its prefill counts as over.
	pending int64
	// rank is the rankBit of the data-parallel rank on which it is pending, or 0.
	rank uint64
	// isUnseen says that its first output will come long after the end of its prefill.
	isUnseen bool
	// deadline is that of room.Engine.Deadline, if it hasDeadline.
	deadline            time.Duration
	hasDeadline, isLate bool
}

// newPrefill times the prefill of a ticket whose load is booked.
func (q *selection) newPrefill(t *Ticket, n room.Need, answerTokens float64) (p *bookedPrefill, end time.Duration) {
	e := q.router.readRoom(t.Backend)
	end = q.now + min(e.PrefillTime(n.Rank, n.Prefill, e.Prefill), unstreamedMemory)
	p = &bookedPrefill{id: t.id, backend: t.Backend, pending: n.Sequences, isUnseen: q.req.Unstreamed && q.req.Work == WorkAnswer}
	tokens := 1.0
	if p.isUnseen {
		tokens = answerTokens
	}
	p.deadline, p.hasDeadline = e.Deadline(end, tokens)
	return p, end
}

// bookedPrefills has this node's requests on one backend that have had no output. The zero value has none.
type bookedPrefills struct {
	all           map[*bookedPrefill]struct{}
	pending, late int64          // as in ledger.Memory
	byRank        map[uint64]int // the pending requests, by rankBit
}

func (b *bookedPrefills) add(p *bookedPrefill) {
	if b.all == nil {
		b.all = make(map[*bookedPrefill]struct{})
		b.byRank = make(map[uint64]int)
	}
	b.all[p] = struct{}{}
	b.pending += p.pending
}

// rankBit is a rank's part of ledger.Memory.PrefillingRanks.
func rankBit(rank int) uint64 { return 1 << (rank % 64) }

func (b *bookedPrefills) setRank(p *bookedPrefill, rank int) {
	if p.pending > 0 {
		p.rank = rankBit(rank)
		b.byRank[p.rank]++
	}
}

// ranks returns ledger.Memory.PrefillingRanks.
func (b *bookedPrefills) ranks() (bits uint64) {
	for bit, requests := range b.byRank {
		if requests > 0 {
			bits |= bit
		}
	}
	return bits
}

// end counts a prefill as over. Like remove, it does nothing the second time.
func (b *bookedPrefills) end(p *bookedPrefill) {
	b.pending -= p.pending
	p.pending = 0
	if p.rank != 0 {
		b.byRank[p.rank]--
		p.rank = 0
	}
}

func (b *bookedPrefills) remove(p *bookedPrefill) {
	b.end(p)
	b.setLate(p, false)
	delete(b.all, p)
}

func (b *bookedPrefills) setLate(p *bookedPrefill, isLate bool) {
	if p.isLate {
		b.late--
	}
	p.isLate = isLate
	if isLate {
		b.late++
	}
}

// endUnseenPrefills ends all of them on b, ahead of their timers.
func (r *Router) endUnseenPrefills(b *Backend) {
	var ended []*bookedPrefill
	a := &b.capacity.account
	a.mu.Lock()
	for p := range a.prefills.all {
		if p.isUnseen && p.pending > 0 {
			ended = append(ended, p)
		}
	}
	a.mu.Unlock()
	for _, p := range ended {
		r.endUnseenPrefill(prefillEnd{id: p.id, booked: p})
	}
}

// maxUnseenLateness is for how long an unstreamed answer counts as late. It may just be longer than its tenant's others.
const maxUnseenLateness = 4 * time.Second

// countLate finds the requests on b that have passed their deadlines.
func (r *Router) countLate(b *Backend, now time.Duration) {
	a := &b.capacity.account
	a.mu.Lock()
	defer a.mu.Unlock()
	for p := range a.prefills.all {
		isLate := p.hasDeadline && now > p.deadline && (!p.isUnseen || now < p.deadline+maxUnseenLateness)
		if isLate != p.isLate {
			a.prefills.setLate(p, isLate)
			r.publishAccount(a, p.id)
		}
	}
}
