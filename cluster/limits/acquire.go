package limits

import (
	"context"
	"slices"
	"time"

	"kvca/cluster"
	"kvca/cluster/link"
	"kvca/cluster/wire"
	"kvca/state"
	"kvca/state/quota"
)

const (
	// maxQuotaWaiting bounds the requests that wait for one key's owner. Further ones are decided
	// locally.
	maxQuotaWaiting = 1024
	// notOwnerPause is the pause after a node answers "I am not the owner"; membership is about to
	// update.
	notOwnerPause = 50 * time.Millisecond
	// degradedFor is how long status shows a degraded decision.
	degradedFor = time.Second
)

// waiter is a request that waits for the owner's answer.
type waiter struct {
	signal chan struct{}
	tokens int64
	// ask is the number of the ask that was sent for this request, or 0 if it waits behind another's.
	ask uint64
	// admitted means that the answer to its ask has booked it.
	admitted bool
}

// wake wakes all requests that wait for the key.
func (k *quotaKey) wake() {
	for _, w := range k.waiting {
		state.Wake(w.signal)
	}
}

func (k *quotaKey) isDegraded(now time.Duration) bool {
	return k.degradedAt > 0 && now-k.degradedAt < degradedFor
}

// askOwner asks the owner until the request is decided, or falls back to a local decision. The caller
// holds s.mu, which is released during the wait.
func (q *Quotas) askOwner(ctx context.Context, s *quotaShard, k *quotaKey, tokens int64) quota.Verdict {
	now := q.host.Now()
	end := now + cluster.HealthyFactor*q.host.OwnerBudget
	for extended := false; ; extended = true {
		limit, why := q.ownerTimeout(k, now, &end, extended)
		if why == "" && len(k.waiting) >= maxQuotaWaiting {
			why = cluster.ReasonBusy
		}
		if why != "" {
			return q.decideDegraded(k, now, tokens, why)
		}
		var ask uint64
		if !k.share.Asking() {
			if ask = q.sendAsk(s, k, now, tokens); ask == 0 {
				return q.decideDegraded(k, now, tokens, cluster.ReasonBusy)
			}
		}
		how, admitted := q.waitForGrant(ctx, s, k, tokens, ask, limit)
		if admitted {
			return quota.Verdict{OK: true}
		}
		now = q.host.Now()
		q.updateOwner(k, q.host.View(), now)
		if v, done := q.tryAcquire(s, k, now, tokens); done {
			return v
		}
		switch how {
		case cluster.Cancelled:
			return q.decideDegraded(k, now, tokens, cluster.ReasonGone)
		case cluster.TimedOut:
			if k.share.Asking() && now-k.askedAt >= limit && k.owner != nil {
				k.share.GiveUp()
				k.owner.health.RecordMiss(k.askedAt, now)
			}
			return q.decideDegraded(k, now, tokens, cluster.ReasonTimeout)
		}
	}
}

// ownerTimeout returns how long to wait for the key's owner, or why it is unavailable. A distant owner
// extends the deadline once.
func (q *Quotas) ownerTimeout(k *quotaKey, now time.Duration, end *time.Duration, extended bool) (limit time.Duration, why string) {
	p := k.owner
	if p == nil || !p.Linked() {
		return 0, cluster.ReasonDown
	}
	far, tooFar := p.MinWait()
	switch {
	case tooFar:
		return 0, cluster.ReasonTimeout
	case now < k.pausedUntil:
		return 0, cluster.ReasonDisputed
	case p.health.Hung(now):
		return 0, cluster.ReasonHung
	case now >= *end:
		return 0, cluster.ReasonTimeout
	}
	if far > *end-now && !extended {
		*end = now + 2*far
	}
	return min(max(p.health.Timeout(q.host.OwnerBudget), far), *end-now), ""
}

// waitForGrant releases the lock and waits for an answer. See waiter for ask and admitted.
func (q *Quotas) waitForGrant(ctx context.Context, s *quotaShard, k *quotaKey, tokens int64, ask uint64, limit time.Duration) (how cluster.WaitResult, admitted bool) {
	w := q.waits.Get().(*waiter)
	defer q.waits.Put(w)
	*w = waiter{signal: w.signal, tokens: tokens, ask: ask}
	k.waiting = append(k.waiting, w)
	s.mu.Unlock()
	how = q.host.Wait(ctx, w.signal, limit)
	s.mu.Lock()
	k.waiting = slices.DeleteFunc(k.waiting, func(o *waiter) bool { return o == w })
	select {
	case <-w.signal:
	default:
	}
	return how, w.admitted
}

// sendAsk requests quota for one request and all waiting ones, or prefetches if tokens is 0. It returns
// the number of the ask, or 0 if the link refuses the frame.
func (q *Quotas) sendAsk(s *quotaShard, k *quotaKey, now time.Duration, tokens int64) uint64 {
	behind := quota.Amount{Requests: int64(len(k.waiting)), Slots: len(k.waiting)}
	for _, w := range k.waiting {
		behind.Tokens += w.tokens
	}
	a := k.share.Ask(now, tokens, behind)
	s.frame = wire.AppendQuotaAsk(s.frame[:0], k.name, &a)
	if k.owner == nil || !k.owner.Send(link.Urgent, wire.QuotaAsk, s.frame) {
		k.share.GiveUp()
		return 0
	}
	k.askedAt = now
	return a.Seq
}

// admitAsker books the request that a grant was asked for, before another can take of that grant.
func (k *quotaKey) admitAsker(now time.Duration, g *quota.Grant) {
	for _, w := range k.waiting {
		if w.ask != 0 && w.ask == g.Seq {
			w.ask, w.admitted = 0, k.share.TakeGranted(now, w.tokens, g)
		}
	}
}

// handleGrant applies an owner's answer.
func (q *Quotas) handleGrant(p *peer, r *wire.Reader) {
	name, a := r.QuotaKey(), r.QuotaGrant()
	if r.Bad() {
		p.Malformed(wire.QuotaGrant)
		return
	}
	s, now := q.shardOf(name), q.host.Now()
	s.mu.Lock()
	defer s.mu.Unlock()
	k := s.keys[string(name)]
	if k == nil || k.owner != p {
		return
	}
	switch {
	case a.Recall:
		k.share.MarkScarce(now)
		q.returnNow(s, k, now)
		return
	case a.Disputed:
		k.pausedUntil = now + notOwnerPause
		k.share.GiveUp()
		q.metrics.disputed.Inc()
	default:
		k.share.Apply(now, &a.Grant)
		q.endFallback(k, now)
		k.admitAsker(now, &a.Grant)
		q.metrics.count(&a.Grant)
	}
	p.health.RecordAnswer()
	s.trackBalance(k)
	k.wake()
}

// linkDown wakes the requests that wait for a peer whose link is down.
func (q *Quotas) linkDown(node *cluster.Peer) {
	p := q.peer(node)
	q.eachKey(func(_ *quotaShard, k *quotaKey) {
		if k.owner == p && k.share.Asking() {
			k.share.GiveUp()
			k.wake()
		}
	})
}
