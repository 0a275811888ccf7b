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

// bookedContext is a ticket's part of its backend's memory.
type bookedContext struct {
	room.Context
	prefix     []uint64 // the part of Chain that other conversations begin with too
	paidPrompt int64    // the part of Prompt for which no other request pays
}

// bookContext adds the request to the memory of the eligible backend i, under AutoMaxActive.
func (q *selection) bookContext(t *Ticket, i int) {
	r := q.router
	if !r.isAuto() || q.req.Work == WorkNone {
		return
	}
	n := q.wholeNeed(t.model)
	c := &bookedContext{Context: room.Context{Chain: slices.Clone(q.sharedChain(i)), Prompt: n.Prompt, Answer: n.Answer}}
	c.prefix = q.sharedPrefixOf(c.Chain)
	t.context = c
	var paidByOthers float64 // blocks
	t.changeAccount(func(a *roomAccount) {
		a.model = t.model
		a.prefixes.add(c.prefix, 1)
		paidByOthers = a.contexts.Add(&c.Context)
	})
	peers := float64(r.peersWithPrefix(t.Backend, c.prefix)) // each node's requests pay an equal part of the prefix
	paidByOthers += max(float64(len(c.prefix))-paidByOthers, 0) * peers / (peers + 1)
	c.paidPrompt = n.Prompt - int64(paidByOthers*float64(r.cfg.BlockSize))
}

// Units is UnitsAt for an answer that has not begun.
func (t *Ticket) Units() int { return t.UnitsAt(0) }

// UnitsAt returns the request's share of its engine, of room.Units, once its answer has so many bytes of text. It is 0
// without AutoMaxActive. Half of the expected answer counts from the start, or a tenant could begin more than its share holds.
func (t *Ticket) UnitsAt(answerBytes int64) int {
	if t.context == nil {
		return 0
	}
	e := t.router.readRoom(t.Backend)
	return e.Share(t.context.paidPrompt + max(answerBytes, t.context.Answer/2))
}

// releaseContext undoes bookContext.
func (t *Ticket) releaseContext() {
	if t.context == nil {
		return
	}
	t.changeAccount(func(a *roomAccount) {
		a.prefixes.add(t.context.prefix, -1)
		a.contexts.Remove(&t.context.Context)
	})
}

// changeAccount changes the account of the ticket's backend, and passes its sums on to the ledger.
func (t *Ticket) changeAccount(change func(*roomAccount)) {
	r, a := t.router, &t.Backend.capacity.account
	a.mu.Lock()
	defer a.mu.Unlock()
	change(a)
	if r.memory != nil {
		prompts, answers := a.contexts.Sums(r.cfg.BlockSize)
		r.memory.SetMemory(t.id, ledger.Memory{Prompts: prompts, Answers: answers, ExtraSequences: a.extraSequences, Prefixes: a.prefixes.list(r.cfg.BlockSize)})
	}
}

// lacksRoom reports whether all candidates are full under AutoMaxActive. Their owners are then not asked, since a request
// that has ended there need not have freed enough.
func (q *selection) lacksRoom() bool {
	return q.router.isAuto() && !slices.ContainsFunc(q.order.Candidates, func(c ledger.Candidate) bool { return !q.states[c.Ref].full })
}
