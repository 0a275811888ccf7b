package split

import (
	"context"
	"fmt"
	"time"

	"kvca/internal/panics"
	"kvca/internal/timing"
	"kvca/proxy/backend"
)

// watchInterval is how often a decode request without output checks its engines.
const watchInterval = 500 * time.Millisecond

// These wrap context.Canceled, so that the decode engine's circuit breaker does not count them.
var (
	errPusherGone     = fmt.Errorf("the prefill engine is gone, and may not have pushed its blocks: %w", context.Canceled)
	errDecoderStalled = fmt.Errorf("the decode engine stalled until the lease expired, and may read blocks of another prompt: %w", context.Canceled)
)

// watchTransfer returns the decode request's context, which ends with one of those errors if the
// transfer can't be trusted any more. Call stop, once or more, when the first output has come.
func (s *Splitter) watchTransfer(parent context.Context, t *transfer) (ctx context.Context, stop func()) {
	var check func() error
	switch decode := s.service.pool.Of(s.ticket.Backend); {
	case t.push:
		check = func() error { return s.checkPusher(t) }
	case t.mayReadLate && decode != nil:
		lease := s.request.Lease
		w := leaseWatch{lease: lease, endsAt: t.deadline.Add(lease / 3), sentAt: time.Now(), isStream: s.request.Stream}
		check = func() error { return w.check(decode.Steps(), time.Now()) }
	default:
		return parent, func() {}
	}
	ctx, cancel := context.WithCancelCause(parent)
	watching, endWatch := context.WithCancel(parent)
	interval := min(watchInterval, s.request.Lease/12)
	var watcher panics.Group
	watcher.Go(func() {
		for timing.Sleep(watching, interval) {
			if err := check(); err != nil {
				cancel(err)
				return
			}
		}
	})
	return ctx, func() { endWatch(); watcher.Wait() }
}

// checkPusher fails if the prefill engine fails, loses its cache or is removed. The decode engine
// does not notice that, and waits forever.
func (s *Splitter) checkPusher(t *transfer) error {
	if _, down := t.prefill.Liveness(); down || t.prefill.Reported().Generation != t.generation || s.service.pool.Of(t.prefill.Facts()) != t.prefill {
		return errPusherGone
	}
	return nil
}

// leaseWatch finds a decode request whose lease may end before its engine has read the blocks.
//
// Take a lease of 30 s. While the request waits in the decode engine, each step of that engine's
// scheduler may renew the lease: every 5 s, by 20 s. So the time to the first output says nothing,
// and a non-streaming response may take an hour. The lease ends only if the engine makes no step
// for 15 s. To stay ahead of that, the decode request is cancelled once it is 25 s old, and the
// metrics have shown no step for 10 s.
type leaseWatch struct {
	lease time.Duration
	// endsAt is the earliest end of the first lease.
	endsAt   time.Time
	sentAt   time.Time
	isStream bool
	// hasRead says that the engine has had no waiting request at some step after the decode
	// request's arrival.
	hasRead bool
}

func (w *leaseWatch) check(steps backend.Steps, now time.Time) error {
	w.hasRead = w.hasRead || !steps.HadWaiting && steps.LastAt.Sub(w.sentAt) > steps.Resolution
	lastStep := w.sentAt
	if steps.LastAt.After(lastStep) {
		lastStep = steps.LastAt
	}
	switch {
	case w.hasRead, now.Before(w.endsAt.Add(-w.lease / 6)):
		return nil
	// Without metrics, a stall looks like a long response.
	case steps.LastAt.IsZero() && !w.isStream:
		return nil
	case now.Sub(lastStep) < max(w.lease/3, steps.Resolution):
		return nil
	}
	return errDecoderStalled
}
