package rival

import (
	"time"
)

// books track the loads as each gateway knows them. A gateway sees its own bookings at once. It
// sees the others' requests after the delay if loads are shared, and otherwise never.
type books struct {
	shared  bool
	delay   time.Duration
	seen    []load   // loads that all gateways know
	own     [][]load // by gateway: its loads that the others don't know yet
	pending []change // ascending by time; those from index due on are undelivered
	due     int
}

// load is what gateways have booked for one backend.
type load struct {
	requests int // routed and not yet finished
	prompt   int // their prompts, in tokens
	prefill  int // tokens to compute of those whose first token hasn't come
	blocks   int // units that they use, each counted once
}

func (l *load) add(d load) {
	l.requests += d.requests
	l.prompt += d.prompt
	l.prefill += d.prefill
	l.blocks += d.blocks
}

func (l load) negative() load {
	return load{-l.requests, -l.prompt, -l.prefill, -l.blocks}
}

type change struct {
	due              time.Duration
	gateway, backend int
	load             load
}

func newBooks(gateways, backends int, shared bool, delay time.Duration) *books {
	b := &books{shared: shared, delay: delay, seen: make([]load, backends), own: make([][]load, gateways)}
	for g := range b.own {
		b.own[g] = make([]load, backends)
	}
	return b
}

func (b *books) book(gateway, backend int, d load, now time.Duration) {
	b.own[gateway][backend].add(d)
	if b.shared {
		b.pending = append(b.pending, change{now + b.delay, gateway, backend, d})
	}
}

// deliver makes the changes that are due visible to all gateways.
func (b *books) deliver(now time.Duration) {
	for ; b.due < len(b.pending) && b.pending[b.due].due <= now; b.due++ {
		c := b.pending[b.due]
		b.own[c.gateway][c.backend].add(c.load.negative())
		b.seen[c.backend].add(c.load)
	}
	if b.due > len(b.pending)/2 {
		b.pending, b.due = b.pending[:copy(b.pending, b.pending[b.due:])], 0
	}
}

// view writes the loads as a gateway knows them.
func (b *books) view(gateway int, loads []load) {
	for i := range loads {
		loads[i] = b.seen[i]
		loads[i].add(b.own[gateway][i])
	}
}

// active counts which units the requests at each backend use. Every chain is counted in full, so a
// backend's units have no gaps. The embedded index has a node for each unit, and an entry for each
// backend that uses it.
type active struct {
	*index
	spare [][]int32 // lists for reuse
}

func newActive(backends int) *active { return &active{index: newIndex(backends)} }

// add counts a request. It returns its entries, to remove it by, and how many of its units no other
// request uses there. The index's last lookup must have been for these names, since add continues
// from the nodes that it left in a.path.
func (a *active) add(names []uint64, backend int) (list []int32, fresh int) {
	if k := len(a.spare); k > 0 {
		list, a.spare = a.spare[k-1][:0], a.spare[:k-1]
	}
	a.extend(names)
	for _, i := range a.path {
		e := a.find(i, backend)
		if e == none {
			e = a.link(i, backend)
			fresh++
		}
		a.entries[e].refs++
		list = append(list, e)
	}
	return list, fresh
}

// remove takes a request out and returns how many units are no longer in use there.
func (a *active) remove(list []int32) (freed int) {
	for _, e := range list {
		if a.entries[e].refs--; a.entries[e].refs == 0 {
			a.unlink(e)
			freed++
		}
	}
	a.spare = append(a.spare, list)
	return freed
}
