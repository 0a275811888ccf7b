package limits

import (
	"context"
	"hash/maphash"
	"sync"
	"sync/atomic"
	"time"

	"kvca/cluster"
	"kvca/cluster/wire"
	"kvca/state/quota"
	"kvca/state/ring"
)

const (
	// maxQuotaKeys bounds the keys; peers can create three quarters of them. A key beyond the bound
	// is not limited.
	maxQuotaKeys = 1 << 16
	// quotaIdle is the idle time after which a key is forgotten.
	quotaIdle = 30 * time.Second
	// quotaShards spread the keys over as many locks.
	quotaShards = 64
	// maxQuotaTokens caps the cost of one request.
	maxQuotaTokens = 1 << 40
)

// Quotas enforces limits over all nodes. It is safe for concurrent use.
type Quotas struct {
	host    *cluster.Host
	peer    func(*cluster.Peer) *peer
	seed    maphash.Seed
	shards  [quotaShards]quotaShard
	count   atomic.Int64
	maxKeys int64 // lower in tests
	waits   sync.Pool
	metrics *quotaMetrics
}

// quotaShard holds some of the keys under one lock. The locks of links and of OwnerHealth are taken
// inside it.
type quotaShard struct {
	mu    sync.Mutex
	keys  map[string]*quotaKey
	busy  []*quotaKey // keys that may have quota to return
	frame []byte      // scratch
}

// quotaKey is this node's state for one key.
type quotaKey struct {
	name string
	hash uint64

	// term is the view for which owner and own were computed. owner is nil if own is set.
	term  uint64
	owner *peer
	own   bool

	share      quota.NodeShare
	ownerState *quota.Owner       // set if this node owns the key
	fallback   quota.LocalLimiter // used while the owner is unavailable
	// usesFallback is set from a degraded decision until the owner answers again, or changes.
	usesFallback  bool
	fallbackSince time.Duration
	atLimitUntil  time.Duration // see isAtLimit

	waiting     []*waiter
	askedAt     time.Duration // when the pending ask was sent
	pausedUntil time.Duration // see notOwnerPause
	degradedAt  time.Duration // the last degraded decision
	usedAt      time.Duration
	busy        bool
}

// NewQuotas returns the service. It is usable once a cluster has registered it.
func NewQuotas() *Quotas {
	q := &Quotas{seed: maphash.MakeSeed(), maxKeys: maxQuotaKeys}
	q.waits.New = func() any { return &waiter{signal: make(chan struct{}, 1)} }
	for i := range q.shards {
		q.shards[i].keys = make(map[string]*quotaKey)
	}
	return q
}

// peer is the state of quotas for one peer.
type peer struct {
	*cluster.Peer
	// health is separate from that of reservations, because an older node answers those
	// but ignores requests for quota.
	health     cluster.OwnerHealth
	lastReport reportStamp
}

// Register implements cluster.Service.
func (q *Quotas) Register(host *cluster.Host) cluster.Hooks {
	q.host, q.metrics = host, newQuotaMetrics(host.Registerer)
	q.peer = cluster.PeerState(host, func(p *cluster.Peer) *peer { return &peer{Peer: p} })
	return cluster.Hooks{
		Kinds: []byte{wire.QuotaAsk, wire.QuotaGrant, wire.QuotaHeld}, Handle: q.handleFrame,
		LinkDown: q.linkDown, Expired: q.dropClaims, Resync: q.sendFullReport, Tick: q.tick,
	}
}

func (q *Quotas) handleFrame(from *cluster.Peer, kind byte, body []byte) {
	p, r := q.peer(from), wire.NewReader(body)
	switch kind {
	case wire.QuotaAsk:
		q.handleAsk(p, &r)
	case wire.QuotaGrant:
		q.handleGrant(p, &r)
	case wire.QuotaHeld:
		q.handleReports(p, &r)
	}
}

func (q *Quotas) shard(key string) *quotaShard {
	return &q.shards[maphash.String(q.seed, key)%quotaShards]
}

// getOrCreate returns the key, creating it if there are fewer than most; otherwise nil. The caller holds
// s.mu.
func (q *Quotas) getOrCreate(s *quotaShard, key string, most int64, now time.Duration) *quotaKey {
	if k := s.keys[key]; k != nil {
		k.usedAt = now
		q.updateOwner(k, q.host.View(), now)
		return k
	}
	if q.count.Load() >= most || len(key) > wire.MaxQuotaKey || key == "" {
		return nil
	}
	q.count.Add(1)
	k := &quotaKey{name: key, hash: ring.Key(key), usedAt: now}
	s.keys[key] = k
	q.updateOwner(k, q.host.View(), now)
	return k
}

// updateOwner updates the key's owner after a change of members. The caller holds the shard's lock.
func (q *Quotas) updateOwner(k *quotaKey, v *cluster.View, now time.Duration) {
	if k.term == v.Term {
		return
	}
	fresh := k.term == 0
	k.term = v.Term
	node, own := v.OwnerOf(k.hash)
	owner := q.peer(node)
	if !fresh && owner == k.owner && own == k.own {
		return
	}
	if k.ownerState != nil {
		k.share.AddDebt(k.ownerState.Debt(now))
	}
	k.owner, k.own, k.ownerState, k.pausedUntil = owner, own, nil, 0
	if !fresh {
		k.share.OwnerChanged(now)
		q.endFallback(k, now)
		k.wake()
	}
	if own {
		k.ownerState = k.newOwnerState(v.Since, now)
		r := k.share.Report(quota.Amount{})
		k.ownerState.ApplyReport(now, quota.Self, &r)
	}
}

// trackBalance makes tick check the key while it has quota to return. The caller holds s.mu.
func (s *quotaShard) trackBalance(k *quotaKey) {
	if !k.busy && k.share.HasBalance() {
		k.busy = true
		s.busy = append(s.busy, k)
	}
}

// Acquire books one request with an estimate of its tokens; l is the locally configured limit. It
// waits for the owner no longer than a reservation does.
func (q *Quotas) Acquire(ctx context.Context, key string, l quota.Limit, tokens int64) quota.Verdict {
	now := q.host.Now()
	tokens = min(max(tokens, 1), maxQuotaTokens)
	s := q.shard(key)
	s.mu.Lock()
	defer s.mu.Unlock()
	k := q.getOrCreate(s, key, q.maxKeys, now)
	if k == nil {
		q.metrics.degraded.WithLabelValues("full").Inc()
		return quota.Verdict{OK: true, Degraded: true}
	}
	k.share.RecordDemand(now, l, tokens)
	v, done := q.tryAcquire(s, k, now, tokens)
	if !done {
		v = q.askOwner(ctx, s, k, tokens)
	}
	if !v.OK {
		k.atLimitUntil = now + v.RetryAfter + atLimitFor
	}
	s.trackBalance(k)
	return v
}

// tryAcquire decides without waiting, if that is possible. The caller holds s.mu.
func (q *Quotas) tryAcquire(s *quotaShard, k *quotaKey, now time.Duration, tokens int64) (v quota.Verdict, done bool) {
	if k.share.Take(now, tokens) {
		if !k.own && k.share.NeedsPrefetch(now) {
			q.sendAsk(s, k, now, 0)
		}
		return quota.Verdict{OK: true}, true
	}
	if v, refused := k.share.CachedRefusal(now, tokens); refused || !k.own {
		return v, refused
	}
	a := k.share.Ask(now, tokens, quota.Amount{})
	a.Want.Slots = a.Need.Slots
	g := q.grant(s, k, now, quota.Self, &a)
	k.share.Apply(now, &g)
	if k.share.Take(now, tokens) {
		return quota.Verdict{OK: true}, true
	}
	return quota.Verdict{Why: g.Why, RetryAfter: g.Retry}, true
}

// Settle adds tokens, which may be negative, to a booked request.
func (q *Quotas) Settle(key string, tokens int64) {
	q.updateKey(key, func(k *quotaKey, now time.Duration) bool {
		tokens = min(max(tokens, -maxQuotaTokens), maxQuotaTokens)
		if k.usesFallback {
			k.fallback.Settle(now, q.fallbackLimit(k, now), 0, tokens)
			return false
		}
		k.share.Settle(now, tokens)
		q.returnTokens(k, now)
		return false
	})
}

// Release ends a request: its slot is free.
func (q *Quotas) Release(key string) {
	q.updateKey(key, func(k *quotaKey, now time.Duration) bool { return k.share.Release(now) })
}

// Cancel undoes an Acquire whose request did not start.
func (q *Quotas) Cancel(key string, tokens int64) {
	q.updateKey(key, func(k *quotaKey, now time.Duration) bool {
		tokens = min(max(tokens, 1), maxQuotaTokens)
		if k.usesFallback {
			k.fallback.Settle(now, q.fallbackLimit(k, now), 1, -tokens)
			return k.share.Release(now)
		}
		k.share.Cancel(now, tokens)
		q.returnTokens(k, now)
		return false
	})
}

// updateKey applies do to a key. It reports the result at once if this node is the owner or slots are
// scarce.
func (q *Quotas) updateKey(key string, do func(k *quotaKey, now time.Duration) (urgent bool)) {
	s, now := q.shard(key), q.host.Now()
	s.mu.Lock()
	defer s.mu.Unlock()
	k := s.keys[key]
	if k == nil {
		return
	}
	k.usedAt = now
	q.updateOwner(k, q.host.View(), now)
	urgent := do(k, now)
	switch {
	case k.own:
		r := k.share.ReturnSlots()
		k.ownerState.ApplyReport(now, quota.Self, &r)
	case urgent:
		q.returnNow(s, k, now)
	}
	s.trackBalance(k)
}
