package router

import (
	"slices"
	"time"

	"kvca/internal/room"
	"kvca/router/internal/estimate"
	"kvca/state/ledger"
)

// Estimate is what a request would take under AutoMaxActive, for a queue that knows neither its prompt nor its backend.
type Estimate struct {
	// Least is its need on the backend that has most of its prompt, and Most that on the backend which has least.
	Least, Most room.Need
	// Units and Prefill are the share of an engine and the time that Least stands for. The time is at a fixed speed, so
	// that equal requests keep their order while the true one is learned.
	Units   int
	Prefill time.Duration
}

// Estimate returns what req would take of one of members. It books and learns nothing.
func (r *Router) Estimate(req *Request, members []*Backend) Estimate {
	q := r.newSelection(req, members)
	defer q.release()
	whole := q.wholeNeed(r.models.get(req.Model))
	if len(q.eligible) == 0 {
		return Estimate{Least: whole, Most: whole, Units: 1}
	}
	best := slices.Index(q.held, q.longest)
	least, e := q.needOn(best, whole), r.readRoom(q.eligible[best])
	return Estimate{Least: least, Most: q.mostNeed(whole), Units: e.Share(least.Prompt + least.Answer/2), Prefill: time.Duration(least.Prefill) * (time.Second / estimate.DefaultPrefillRate)}
}

// mostNeed is the request's largest need on any eligible backend.
func (q *selection) mostNeed(whole room.Need) room.Need {
	most := room.Need{Answer: whole.Answer, Rank: whole.Rank}
	for i := 0; i < len(q.eligible) && most != whole; i++ {
		n := q.needOn(i, whole)
		most.Prompt = max(most.Prompt, n.Prompt)
		most.Prefill = max(most.Prefill, n.Prefill)
	}
	return most
}

// wholeNeed is the request's need on a backend that has nothing of it.
func (q *selection) wholeNeed(m *model) room.Need {
	tokens, _ := m.expectedAnswer(q.req, q.now)
	tokens *= float64(min(max(q.req.Sequences, 1), maxRunning))
	n := room.Need{Prompt: q.req.Bytes, Answer: int64(tokens * m.BytesPerToken()), Prefill: q.req.Bytes, Rank: q.req.Rank}
	if len(q.req.Chain) == 0 { // an upload or a list of inputs is never in memory as a whole, so the gauge has to tell
		n.Prompt = min(n.Prompt, maxUnchainedPrompt)
	}
	return n
}

// maxUnchainedPrompt bounds the memory that is booked for a prompt without a chain, in bytes of CBR.
const maxUnchainedPrompt = 8 << 10

// needOn is the request's need on the eligible backend i.
func (q *selection) needOn(i int, whole room.Need) room.Need {
	b, n := q.eligible[i], whole
	if q.held[i] == 0 {
		return n
	}
	n.Prefill = q.novel(q.held[i])
	n.Prompt -= int64(q.runningBlocks(b, q.sharedChain(i)) * q.router.cfg.BlockSize)
	return n
}

// runningBlocks returns how many leading blocks of the request's chain are in b's memory for running requests.
func (q *selection) runningBlocks(b *Backend, chain []uint64) int {
	a := &b.capacity.account
	a.mu.Lock()
	blocks := a.contexts.SharedBlocks(chain)
	a.mu.Unlock()
	if prefix := q.sharedPrefixOf(chain); len(prefix) > blocks && q.router.peersWithPrefix(b, prefix) > 0 {
		return len(prefix)
	}
	return blocks
}

// sharedChain returns the blocks whose memory the request can share with others on the eligible backend i.
func (q *selection) sharedChain(i int) []uint64 {
	if q.req.SkipsCache || q.states[i].slotted {
		return nil
	}
	return q.req.Chain
}

// readRoomLimits is readLimits under AutoMaxActive. While any backend has room, the policy may also prefer the queue of a full
// one, as it does without a limit. Filling every engine to the brim would push all waiting conversations out of their caches.
func (q *selection) readRoomLimits() {
	whole := q.wholeNeed(q.router.models.get(q.req.Model))
	q.setRoomLimits(whole, false)
	if q.hasFullAndFree() {
		q.setRoomLimits(whole, true)
	}
}

// setRoomLimits sets each state's limit. With mayQueue, a request may wait inside an engine that has most of its prompt, or
// inside any if it competes with no other waiter and no other class.
func (q *selection) setRoomLimits(whole room.Need, mayQueue bool) {
	isUncontested := (whole.Rank == room.Alone || whole.Rank == room.Equal) && !q.req.OthersWait
	q.withFreeSlot = 0
	for i, b := range q.eligible {
		f, e, need := &q.states[i], q.router.readRoom(b), q.needOn(i, whole)
		e.assumeUnsized(need)
		fits, _ := e.Fits(need)
		if mayQueue && fits == 0 && (isUncontested || 2*need.Prefill < whole.Prefill) {
			fits = e.FitsQueued(need)
		}
		f.limit = int32(min(e.Requests+int64(fits), maxRunning))
		f.full = fits == 0
		if !f.full {
			q.withFreeSlot++
		}
	}
}

// lacksRoom reports whether all candidates are full under AutoMaxActive. Their owners are then not asked, since a request
// that has ended there need not have freed enough.
func (q *selection) lacksRoom() bool {
	return q.router.isAuto() && !slices.ContainsFunc(q.order.Candidates, func(c ledger.Candidate) bool { return !q.states[c.Ref].full })
}

// awaitedRoom returns the wait of a request that no candidate has room for. It waits for the policy's choice if most of its
// prompt runs there already. At the head of the whole queue, it would keep all others back until any engine had room for a copy.
func (q *selection) awaitedRoom(m *model) *FullError {
	if !q.req.MayWait || !m.currentPolicy().usesPrompt() {
		return new(FullError)
	}
	chosen, whole := q.policysChoice(), q.wholeNeed(m)
	there, elsewhere := q.needOn(chosen, whole).Prompt, q.mostNeed(whole).Prompt
	if 2*there >= elsewhere {
		return new(FullError)
	}
	e := q.router.readRoom(q.eligible[chosen])
	return &FullError{Backend: q.eligible[chosen], Saves: e.prefillTime(elsewhere - there)}
}
