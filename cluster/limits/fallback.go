package limits

import (
	"time"

	"kvca/state/quota"
)

const (
	// atLimitFor is how long a key counts as being at its limit, beyond the wait that its last refusal named.
	atLimitFor = 5 * time.Second
	// wholeLimitFor is how long a node without the owner may use a key's whole limit. By then a dead owner has been
	// replaced, so the cause is lasting, such as a distant owner, and the nodes must divide the limit.
	wholeLimitFor = 30 * time.Second
)

// isAtLimit reports whether this node has lately refused the key. Where the cluster's count is out of reach, such a key is
// taken to have used up its limit, and any other to have used nothing.
func (k *quotaKey) isAtLimit(now time.Duration) bool { return now < k.atLimitUntil }

// newOwnerState returns the count of a key that this node has owned since a time.
func (k *quotaKey) newOwnerState(since, now time.Duration) *quota.Owner {
	o := quota.NewOwner(since)
	if !k.isAtLimit(now) {
		o.Fill()
		o.FinishLearning()
	}
	return o
}

// decideDegraded decides without the owner.
func (q *Quotas) decideDegraded(k *quotaKey, now time.Duration, tokens int64, why string) quota.Verdict {
	limit, take := q.fallbackLimit(k, now), k.fallback.Take
	if k.isAtLimit(now) {
		take = k.fallback.TakeShare
	} else if k.degradedAt == 0 {
		k.fallback.Fill(now, limit)
	}
	k.degradedAt = now
	q.metrics.degraded.WithLabelValues(why).Inc()
	if v, overdrawn := k.share.Overdrawn(now); overdrawn {
		return v
	}
	v := take(now, limit, k.share.InUse(), tokens)
	v.Degraded = true
	if !v.OK {
		return v
	}
	if !k.usesFallback {
		k.usesFallback = true
		k.fallbackSince = now
	}
	k.share.Begin(now, tokens)
	return v
}

// fallbackLimit is what this node admits without the owner: the whole limit, since all of a tenant's requests may come
// here, or else an equal part of it.
func (q *Quotas) fallbackLimit(k *quotaKey, now time.Duration) quota.Limit {
	if k.isAtLimit(now) || k.usesFallback && k.degradedAt-k.fallbackSince > wholeLimitFor {
		return k.share.Limit().Share(q.host.View().Size())
	}
	return k.share.Limit()
}

// endFallback makes what the key still owes for degraded decisions a debt to its owner.
func (q *Quotas) endFallback(k *quotaKey, now time.Duration) {
	if k.usesFallback {
		k.share.AddDebt(k.fallback.TakeDebt(now, q.fallbackLimit(k, now)))
		k.usesFallback = false
	}
}
