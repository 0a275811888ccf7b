package router

import (
	"slices"

	"kvca/internal/room"
	"kvca/state/ledger"
)

// bookedContext is a ticket's part of its backend's memory.
type bookedContext struct {
	room.Context
	prefix []uint64 // the part of Chain that other conversations begin with too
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
	t.changeAccount(func(a *roomAccount) {
		a.model = t.model
		a.prefixes.add(c.prefix, 1)
		a.contexts.Add(&c.Context)
	})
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
	return c.Prompt - int64(byOthers*float64(t.router.cfg.BlockSize))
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
	return e.Share(t.paidPrompt() + max(answerBytes, t.context.Answer/2))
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
