package rival

import (
	"slices"
	"time"
)

// dynamoQueueTokens is Dynamo's --router-queue-threshold 1: one step's budget of an engine, which is
// 8,192 tokens in all profiles.
const dynamoQueueTokens = 8192

// waiter is a request in a gateway's queue.
type waiter struct {
	prefill int // tokens that the best backend lacked when the request came
	send    func()
}

// Admit calls send when the gateway is ready to Route the request. That is at once, unless the router
// has a queue: then the request waits for a later Release while every backend has more prefill booked
// than the router's threshold. The shortest prefill goes first, and the earlier one of two equal ones.
// The queue has no bound but the requests of the trace.
//
// Source: ai-dynamo/dynamo, lib/kv-router/src/scheduling/queue.rs, and policy.rs for the order wspt.
func (f *Fleet) Admit(gateway int, r *Request, now time.Duration, send func()) {
	g := &f.gateways[gateway]
	if f.design.queueTokens == 0 || len(g.queue) == 0 && !f.allBusy(gateway, now) {
		send()
		return
	}
	f.fillSelection(g, gateway, r, now)
	prefill := r.PromptTokens
	for _, b := range f.selection.live {
		prefill = min(prefill, f.selection.unmatched(b))
	}
	at := slices.IndexFunc(g.queue, func(w waiter) bool { return w.prefill > prefill })
	if at < 0 {
		at = len(g.queue)
	}
	g.queue = slices.Insert(g.queue, at, waiter{prefill, send})
}

// Release sends waiting requests until all backends are busy again. Call it when loads may have fallen.
func (f *Fleet) Release(now time.Duration) {
	for i := range f.gateways {
		g := &f.gateways[i]
		for len(g.queue) > 0 && !f.allBusy(i, now) {
			first := g.queue[0]
			g.queue = g.queue[1:]
			first.send()
		}
	}
}

// allBusy reports whether the gateway knows of too much prefill at every live backend. It is false
// where none is live, so that the request fails.
func (f *Fleet) allBusy(gateway int, now time.Duration) bool {
	q := &f.selection
	f.books.deliver(now)
	f.books.view(gateway, q.loads)
	hasRoom := func(b int) bool { return q.loads[b].prefill <= f.design.queueTokens }
	return len(q.live) > 0 && !slices.ContainsFunc(q.live, hasRoom)
}
