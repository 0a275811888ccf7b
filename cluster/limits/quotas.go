package limits

import (
	"context"
	"hash/maphash"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/cluster"
	"kvca/cluster/link"
	"kvca/cluster/wire"
	"kvca/internal/collect"
	"kvca/state"
	"kvca/state/quota"
	"kvca/state/ring"
)

// Quotas enforces limits over all nodes. It is safe for concurrent use.
//
// A caller books a request with Acquire, corrects its estimate of tokens with Settle, and ends it
// with Release, or with Cancel if it never started.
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
	// health is separate from the health of reservations.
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

// getOrCreate returns the key, creating it if there are fewer than most; otherwise nil. The caller
// holds s.mu.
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
	if !v.Degraded {
		v.Left = k.share.Left()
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
	a.Want.Slots = a.Need.Slots // the owner's node needs no spare permits, since it asks without a call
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

// Release ends a request: its permit is free.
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

// updateKey applies do to a key. It reports the result at once if this node is the owner or permits
// are scarce.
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
	// ask is the number of the ask that was sent for this request, or 0 if it waits behind
	// another's.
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

// askOwner asks the owner until the request is decided, or falls back to a local decision. The
// caller holds s.mu, which is released during the wait.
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

// ownerTimeout returns how long to wait for the key's owner, or why it is unavailable. A distant
// owner extends the deadline once.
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

// sendAsk requests quota for one request and all waiting ones, or prefetches if tokens is 0. It
// returns the number of the ask, or 0 if the link refuses the frame.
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
	// A recall answers no ask: the owner is short of permits, and wants the unused ones back.
	// Disputed means that p denies being the owner.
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

const (
	// atLimitFor is how long a key counts as being at its limit, beyond the wait that its last
	// refusal named.
	atLimitFor = 5 * time.Second
	// wholeLimitFor is how long a node without the owner may use a key's whole limit. By then a
	// dead owner has been replaced, so the cause is lasting, such as a distant owner, and the nodes
	// must divide the limit.
	wholeLimitFor = 30 * time.Second
)

// isAtLimit reports whether this node has lately refused the key. Where the cluster's count is out
// of reach, such a key is taken to have used up its limit, and any other to have used nothing.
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

// fallbackLimit is what this node admits without the owner: the whole limit, since all of a
// tenant's requests may come here, or else an equal part of it.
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

// Status lists the busiest keys that this node knows, up to most.
func (q *Quotas) Status(most int) []quota.Status {
	now, v := q.host.Now(), q.host.View()
	var list []quota.Status
	q.eachKey(func(_ *quotaShard, k *quotaKey) {
		if _, _, isListed := quota.SplitKey(k.name); isListed {
			q.updateOwner(k, v, now)
			list = append(list, k.status(v, now))
		}
	})
	return quota.Busiest(list, most)
}

func (k *quotaKey) status(v *cluster.View, now time.Duration) quota.Status {
	l := k.share.Limit()
	s := quota.Status{Owner: v.OwnerName(k.name), Here: k.share.Used(now), Degraded: k.isDegraded(now)}
	s.Tenant, s.Model, _ = quota.SplitKey(k.name)
	if k.ownerState != nil {
		if own := k.ownerState.Limit(); !own.None() {
			l = own
		}
		s.Cluster = new(k.ownerState.Used(now))
	}
	s.Limit = quota.Rates{Requests: l.Requests, Tokens: l.Tokens, Concurrent: l.Concurrent}
	return s
}

// quotaMetrics counts asks and degraded decisions.
type quotaMetrics struct {
	granted, refused, disputed prometheus.Counter

	degraded *prometheus.CounterVec // by reason
}

func newQuotaMetrics(reg prometheus.Registerer) *quotaMetrics {
	f := collect.With(reg)
	asks := f.CounterVec("kvca_cluster_limit_asks_total",
		"Responses of other nodes to requests for rate limit quota: granted, refused, disputed (that node does not think that it owns the key).", "answer")
	degraded := f.CounterBy("kvca_cluster_limit_degraded_total",
		"Requests that were checked against this node's share of a rate limit, by why the key's owner was unavailable; full: the table of keys was full, so no limit applied.", "reason",
		"full", cluster.ReasonDown, cluster.ReasonHung, cluster.ReasonTimeout, cluster.ReasonBusy, cluster.ReasonDisputed, cluster.ReasonGone)
	return &quotaMetrics{asks.WithLabelValues("granted"), asks.WithLabelValues("refused"), asks.WithLabelValues("disputed"), degraded}
}

// count counts an answer.
func (m *quotaMetrics) count(g *quota.Grant) {
	if g.Given == (quota.Amount{}) && g.Why != quota.Nothing {
		m.refused.Inc()
		return
	}
	m.granted.Inc()
}
