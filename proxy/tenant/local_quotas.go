package tenant

import (
	"context"
	"sync"
	"time"

	"kvca/state/quota"
)

// Local implements Quotas for a node without a cluster. It is safe for concurrent use. A key
// identifies one set of limits: a tenant's, or a tenant's for one model or one person.
type Local struct {
	now func() time.Duration

	mu    sync.Mutex
	keys  map[string]*localKey
	swept time.Duration
}

type localKey struct {
	book  quota.LocalLimiter // token buckets for requests and for tokens
	limit quota.Limit
	inUse int // open requests
	use   quota.UseMeter
}

const (
	// maxLocalKeys bounds the keys. A key beyond the bound is not limited.
	maxLocalKeys = 1 << 16
	// sweepEvery is the interval at which idle keys are removed.
	sweepEvery = 10 * time.Second
)

// NewLocal returns quotas that use the monotonic clock now.
func NewLocal(now func() time.Duration) *Local {
	return &Local{now: now, keys: make(map[string]*localKey)}
}

// Acquire implements Quotas. It does not block.
func (q *Local) Acquire(_ context.Context, key string, l quota.Limit, tokens int64) quota.Verdict {
	now := q.now()
	q.mu.Lock()
	defer q.mu.Unlock()
	q.sweep(now)
	k := q.keys[key]
	if k == nil {
		if len(q.keys) >= maxLocalKeys {
			return quota.Verdict{OK: true, Degraded: true}
		}
		k = &localKey{}
		k.book.Fill(now, l)
		q.keys[key] = k
	}
	k.limit = l
	v := k.book.Take(now, l, k.inUse, max(tokens, 1))
	if v.OK {
		k.inUse++
		k.use.Add(now, 1, max(tokens, 1))
	}
	v.Left = k.book.Left()
	return v
}

// Settle implements Quotas. It charges further tokens, or refunds them if they are negative, and
// refunds no request.
func (q *Local) Settle(key string, tokens int64) {
	q.change(key, func(k *localKey, now time.Duration) {
		k.book.Settle(now, k.limit, 0, tokens)
		k.use.Add(now, 0, tokens)
	})
}

// Release implements Quotas.
func (q *Local) Release(key string) {
	q.change(key, func(k *localKey, _ time.Duration) { k.inUse = max(k.inUse-1, 0) })
}

// Cancel implements Quotas. It undoes an Acquire, and so refunds one request and its tokens.
func (q *Local) Cancel(key string, tokens int64) {
	q.change(key, func(k *localKey, now time.Duration) {
		k.book.Settle(now, k.limit, 1, -max(tokens, 1))
		k.use.Add(now, -1, -max(tokens, 1))
		k.inUse = max(k.inUse-1, 0)
	})
}

// LocalStatus lists the busiest limits of a node without a cluster, up to most. It is nil unless
// the limiter's Quotas are Local.
func (l *Limiter) LocalStatus(node string, most int) []quota.Status {
	q, isLocal := l.quotas.(*Local)
	if !isLocal {
		return nil
	}
	return quota.Busiest(q.status(node), most)
}

func (q *Local) status(node string) (list []quota.Status) {
	now := q.now()
	q.mu.Lock()
	defer q.mu.Unlock()
	q.sweep(now)
	for name, k := range q.keys {
		tenant, model, isListed := quota.SplitKey(name)
		if !isListed {
			continue
		}
		use := k.use.Rates(now, k.inUse)
		s := quota.Status{Tenant: tenant, Model: model, Owner: node, Here: use, Cluster: &use}
		s.Limit = quota.Rates{Requests: k.limit.Requests, Tokens: k.limit.Tokens, Concurrent: k.limit.Concurrent}
		list = append(list, s)
	}
	return list
}

func (q *Local) change(key string, do func(k *localKey, now time.Duration)) {
	now := q.now()
	q.mu.Lock()
	defer q.mu.Unlock()
	if k := q.keys[key]; k != nil {
		do(k, now)
	}
}

// sweep removes idle keys, at most once in sweepEvery. The caller holds mu.
func (q *Local) sweep(now time.Duration) {
	if now-q.swept < sweepEvery {
		return
	}
	q.swept = now
	for name, k := range q.keys {
		if k.inUse == 0 && k.book.Idle(now, k.limit) {
			delete(q.keys, name)
		}
	}
}
