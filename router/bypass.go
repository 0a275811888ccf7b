package router

import "kvca/state"

// A backend's Bypass is a difference between its metrics and the ledger, and lasts until the next scrape. This file keeps
// the gateway's own requests out of it, and puts those in that the ledger loses.

// Sequences is how many requests b's engine counts for the Active ones: one for each of their inputs and choices.
func (r *Router) Sequences(b *Backend) int64 { return r.Active(b) + r.occupancy(b).ExtraSequences }

// bookSequences counts a request's inputs and choices until releaseSequences.
func (t *Ticket) bookSequences(sequences int64) {
	if sequences > 1 {
		t.extraSequences = min(sequences, maxRunning) - 1
		t.changeAccount(func(a *roomAccount) { a.extraSequences += t.extraSequences })
	}
}

func (t *Ticket) releaseSequences() {
	if t.extraSequences > 0 {
		t.changeAccount(func(a *roomAccount) { a.extraSequences -= t.extraSequences })
	}
}

// countOrphans turns the requests of a silent peer into bypass, since they go on if it only hangs. The next scrape corrects
// that, so an engine that has shown no running request gets none.
func (r *Router) countOrphans(s state.Slot, requests int64) {
	b := r.registry.backend(s)
	if b == nil {
		return
	}
	b.queue.mu.Lock()
	defer b.queue.mu.Unlock()
	b.bypass.Add(min(requests, b.queue.running))
}
