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
	d := q.newDemand(r.models.get(req.Model))
	if len(q.eligible) == 0 {
		whole := d.NeedOn(room.Layout{})
		whole.Prefill = req.Bytes
		return Estimate{Least: whole, Most: whole, Units: 1}
	}
	best := slices.Index(q.held, q.longest)
	least, e := q.needOn(best, &d), r.readRoom(q.eligible[best])
	held := q.lessCached(best, d.HeldOn(q.eligible[best].roomLayout()))
	return Estimate{
		Least: least, Most: q.mostNeed(&d), Units: e.Share(held, d.Forecast.Seconds),
		Prefill: time.Duration(least.Prefill) * (time.Second / estimate.DefaultPrefillRate),
	}
}

// mostNeed is the request's largest need on any eligible backend.
func (q *selection) mostNeed(d *room.Demand) room.Need {
	most := room.Need{Sequences: d.Sequences, Rank: d.Rank}
	for i := range q.eligible {
		n := q.needOn(i, d)
		most.Prompt = max(most.Prompt, n.Prompt)
		most.Answer = max(most.Answer, n.Answer)
		most.Prefill = max(most.Prefill, n.Prefill)
	}
	return most
}

// maxUnchainedPrompt bounds the memory that is booked for a prompt without a chain, in bytes of CBR.
const maxUnchainedPrompt = 8 << 10

func (q *selection) newDemand(m *model) room.Demand {
	req := q.req
	d := room.Demand{
		Prompt: req.Bytes, HasMedia: req.Media, Limit: req.answerLimit(), Sequences: min(max(req.Sequences, 1), maxRunning), Rank: req.Rank,
		Forecast: q.router.histories.expect(m, req, q.now), BytesPerToken: m.BytesPerToken(), KnowsBytesPerToken: m.KnowsBytesPerToken(),
	}
	if len(req.Chain) == 0 { // an upload or a list of inputs is never in memory as a whole, so the gauge has to tell
		d.Prompt = min(d.Prompt, maxUnchainedPrompt)
	}
	return d
}

// needOn is the request's need on the eligible backend i.
func (q *selection) needOn(i int, d *room.Demand) room.Need {
	return q.lessCached(i, d.NeedOn(q.eligible[i].roomLayout()))
}

// lessCached completes a need by what the eligible backend i has of the prompt.
func (q *selection) lessCached(i int, n room.Need) room.Need {
	n.Prefill = q.novel(q.held[i])
	if q.held[i] > 0 {
		n.Prompt -= int64(q.runningBlocks(q.eligible[i], q.sharedChain(i, n)) * q.router.cfg.BlockSize)
	}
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

// sharedChain returns the blocks whose memory the request can share with others on the eligible backend i. They are no
// more than its whole need there, which small pictures make less than its chain.
func (q *selection) sharedChain(i int, whole room.Need) []uint64 {
	if q.req.SkipsCache || q.states[i].slotted {
		return nil
	}
	return q.req.Chain[:min(len(q.req.Chain), int(whole.Prompt)/q.router.cfg.BlockSize)]
}

// readRoomLimits is readLimits under AutoMaxActive. While any backend has room, the policy may also prefer the queue of a full
// one, as it does without a limit. Filling every engine to the brim would push all waiting conversations out of their caches.
func (q *selection) readRoomLimits() {
	d := q.newDemand(q.router.models.get(q.req.Model))
	q.withFreeSlot = 0
	borrower := q.router.slotBorrower(q.eligible, room.Need{Sequences: d.Sequences, Rank: d.Rank})
	elsewhere := q.req.Bytes // the least on a backend with room
	for i := range q.eligible {
		e, need := q.roomOn(i, &d)
		e.BorrowsSlots = q.eligible[i] == borrower
		fits, _ := e.Fits(need)
		q.setRoomLimit(i, &e, fits)
		if fits > 0 {
			elsewhere = min(elsewhere, need.Prefill)
		}
	}
	if q.hasFullAndFree() {
		q.allowEngineQueues(&d, elsewhere)
	}
}

// allowEngineQueues lets a request wait inside an engine that has most of its prompt, or inside any if it competes with no
// other waiter and no other class. It would have so much prefill elsewhere.
func (q *selection) allowEngineQueues(d *room.Demand, elsewhere int64) {
	isUncontested := (q.req.Rank == room.Alone || q.req.Rank == room.Equal) && !q.req.OthersWait
	for i := range q.eligible {
		if q.states[i].full && (isUncontested || 2*q.novel(q.held[i]) < q.req.Bytes) {
			e, need := q.roomOn(i, d)
			q.setRoomLimit(i, &e, e.FitsQueued(need, elsewhere-need.Prefill))
		}
	}
}

// roomOn returns the state of the eligible backend i, and the request's need there.
func (q *selection) roomOn(i int, d *room.Demand) (engineRoom, room.Need) {
	e, need := q.router.readRoom(q.eligible[i]), q.needOn(i, d)
	e.assumeUnsized(need)
	return e, need
}

// setRoomLimit records that so many requests like this one fit on the eligible backend i.
func (q *selection) setRoomLimit(i int, e *engineRoom, fits int) {
	f := &q.states[i]
	f.limit = int32(min(e.requests+int64(fits), maxRunning))
	f.full = fits == 0
	if !f.full {
		q.withFreeSlot++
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
	chosen, d := q.policysChoice(), q.newDemand(m)
	there, elsewhere := q.needOn(chosen, &d).Prompt, q.mostNeed(&d).Prompt
	if 2*there >= elsewhere {
		return new(FullError)
	}
	e := q.router.readRoom(q.eligible[chosen])
	return &FullError{Backend: q.eligible[chosen], Saves: e.PrefillTime(d.Rank, elsewhere-there, 0)}
}
