package router

import (
	"slices"
	"sync/atomic"
	"time"

	"kvca/internal/room"
	"kvca/state/ledger"
)

// bookedContext is a ticket's part of its backend's memory.
type bookedContext struct {
	room.Context
	prefix []uint64 // the part of Chain that other conversations begin with too
	// held is what its tenant pays for, for about so many seconds.
	held    room.Need
	seconds float64
	entry   historyEntry
	// promptTokens is the engine's count, 0 until it has told one.
	promptTokens atomic.Int64
	prefill      *bookedPrefill
	work         *bookedWork // may be nil
}

// bookContext adds the request to the memory of the eligible backend i, under AutoMaxActive. novel is its prefill there.
func (q *selection) bookContext(t *Ticket, i int, novel int64) {
	r := q.router
	if !r.isAuto() || q.req.Work == WorkNone {
		return
	}
	t.Backend.capacity.account.model.Store(t.model)
	d := q.newSize(t.model)
	n := d.NeedOn(t.Backend.roomLayout())
	n.Prefill = novel
	prefill, prefillEnds := q.newPrefill(t, n, d.Forecast.SeenTokens)
	c := &bookedContext{
		Context: room.Context{Chain: slices.Clone(q.sharedChain(i, n)), Prompt: n.Prompt, Answer: n.Answer},
		held:    d.HeldOn(t.Backend.roomLayout()), seconds: d.Forecast.Seconds, entry: r.histories.begin(t.model, q.req, q.now), prefill: prefill,
	}
	c.held.Prefill = d.TruePrefill(n.Prefill)
	c.prefix = q.sharedPrefixOf(c.Chain)
	c.work = q.newWork(t.Backend, n)
	t.context = c
	if t.TimesEvents() {
		t.model.learnPause(q)
	}
	t.changeAccount(func(a *roomAccount) {
		a.prefixes.add(c.prefix, 1)
		a.contexts.Add(&c.Context)
		a.prefills.add(prefill)
		a.pace.begin(c.work, n.Prefill)
		a.learner.AddBooking(&d, n.Prefill, prefill.isUnseen)
	})
	if prefill.isUnseen {
		r.prefills.add(prefillEnd{at: prefillEnds, id: t.id, booked: prefill})
	}
}

// paidPrompt is the part of the ticket's prompt that no other running request pays for. Each node's requests pay an equal
// part of a shared prefix.
func (t *Ticket) paidPrompt() int64 {
	c, a := t.context, &t.Backend.capacity.account
	a.mu.Lock()
	byOthers := a.contexts.PaidByOthers(c.Chain)
	a.mu.Unlock()
	peers := float64(t.router.peersWithPrefix(t.Backend, c.prefix))
	byOthers += max(float64(len(c.prefix))-byOthers, 0) * peers / (peers + 1)
	return c.held.Prompt - int64(byOthers*float64(t.router.cfg.BlockSize))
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
	held := t.context.held
	held.Prompt = t.paidPrompt()
	held.Answer = max(held.Answer, answerBytes)
	return e.Share(held, t.context.seconds)
}

// releasePrefill records the request's first output. The caller holds the ticket's lock.
func (t *Ticket) releasePrefill(now time.Duration) {
	if t.context == nil {
		return
	}
	t.changeAccount(func(a *roomAccount) {
		a.prefills.remove(t.context.prefill)
		a.learner.AddOutput(now - t.timing.routed)
	})
}

// releaseContext undoes bookContext. The caller holds the ticket's lock.
func (t *Ticket) releaseContext() {
	if t.context == nil {
		return
	}
	t.changeAccount(func(a *roomAccount) {
		a.prefixes.add(t.context.prefix, -1)
		a.pace.end(t.context.work, t.timing.outputTokens)
		a.contexts.Remove(&t.context.Context)
		a.prefills.remove(t.context.prefill)
	})
	now := t.router.now()
	t.router.histories.end(t.context.entry, t.outcome(now), now)
}

// outcome is what the request has taken by its end. The caller holds the ticket's lock.
func (t *Ticket) outcome(now time.Duration) room.Outcome {
	o := room.Outcome{AnswerTokens: t.timing.outputTokens}
	if t.begun {
		o.Seconds = (now - t.timing.routed).Seconds()
	}
	if !t.partial {
		o.TokensPerByte = float64(t.context.promptTokens.Load()) / float64(max(t.bytes, 1))
	}
	return o
}

func (t *Ticket) changeAccount(change func(*roomAccount)) {
	t.router.changeAccount(t.Backend, t.id, change)
}

// changeAccount changes b's account for one of its reservations, and publishes it.
func (r *Router) changeAccount(b *Backend, id ledger.ID, change func(*roomAccount)) {
	a := &b.capacity.account
	a.mu.Lock()
	defer a.mu.Unlock()
	change(a)
	r.publishAccount(a, id)
}

// publishAccount passes the sums of an account on to the ledger, by one of its reservations. The caller holds the account's lock.
func (r *Router) publishAccount(a *roomAccount, id ledger.ID) {
	if r.memory == nil {
		return
	}
	prompts, answers := a.contexts.Sums(r.cfg.BlockSize)
	r.memory.SetMemory(id, ledger.Memory{
		Prompts: prompts, Answers: answers, ExtraSequences: a.extraSequences, Prefixes: a.prefixes.list(r.cfg.BlockSize),
		PendingSequences: a.prefills.pending, LateRequests: a.prefills.late, PrefillingRanks: a.prefills.ranks(), Work: a.pace.work,
	})
}
