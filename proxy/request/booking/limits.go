package booking

import (
	"context"
	"errors"
	"time"

	"kvca/router"
	"kvca/router/query"
)

// errOverLimit says that the tenant's limits don't admit a request again after session admission.
var errOverLimit = errors.New("the request is over its limits")

// awaitLimits waits for the tenant's limits. Meanwhile the request holds no cache reservation and
// no slot, and does not count as demand for autoscalers, since more engines would not help it.
func (b *Booker) awaitLimits(ctx context.Context, w *Wait) error {
	if q := &b.candidates.Request; q.Place != nil {
		q.Place.Close(false)
		q.Place = nil
		// Under auto, the call's deadline bounds a second wait.
		w.hasAsked = b.call.Config.SessionWait != router.AutoSessionWait
	}
	b.endDemand()
	began := time.Now()
	deadline := began.Add(b.limitWait(w))
	w.limitDeadline.Store(&deadline)
	b.call.Account.SetOverLimit(true)
	err := b.prompt.AwaitLimits(ctx, deadline, b.whyEnded)
	b.call.Account.SetOverLimit(false)
	w.limitDeadline.Store(nil)
	b.call.Record.Queued += time.Since(began)
	b.call.Account.Publish(&b.call.Record.Record)
	b.beginDemand()
	b.candidates.ReadFleet()
	return err
}

// limitWait returns how long the request may wait for its limits. The usual queue timeout is short
// enough that a rejected stream still gets the status 429. The long one is for the chunks of a
// document, of which one rejection fails all, and for clients that are known to wait, such as
// agents.
func (b *Booker) limitWait(w *Wait) time.Duration {
	queue := b.call.Env.Queue
	switch t := b.call.Caller.Tenant; {
	case t.QueueWait > 0:
		return t.QueueWait
	case queue == nil:
		return 0
	case b.prompt.Request.Work == query.WorkPrompt:
		return queue.MaxLowPriorityWait()
	}
	timeout := b.firstTokenTimeout(w)*3/4 - time.Since(b.call.Record.Began)
	return max(queue.MaxWait(), min(timeout, queue.MaxLowPriorityWait()))
}
