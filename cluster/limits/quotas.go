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
	// maxQuotaKeys bounds the keys that are known here; what peers say makes no more
	// than three quarters of them. A key for which there is no room is not limited.
	maxQuotaKeys = 1 << 16
	// quotaIdle is after how long without use a key is forgotten.
	quotaIdle = 30 * time.Second
	// quotaShards spread the keys over as many locks.
	quotaShards = 64
	// maxQuotaTokens is what a request may cost at most.
	maxQuotaTokens = 1 << 40
)

// quotas are the keys of limits that this node has to do with.
type Quotas struct {
	host    *cluster.Host
	peer    func(*cluster.Peer) *peer
	seed    maphash.Seed
	shards  [quotaShards]quotaShard
	count   atomic.Int64
	most    int64 // keys, less in tests
	waits   sync.Pool
	metrics *quotaMetrics
}

// quotaShard is some of the keys. Its lock guards all of them; links, the view and
// patience have their own, taken inside.
type quotaShard struct {
	mu    sync.Mutex
	keys  map[string]*quotaKey
	busy  []*quotaKey // those that have something in hand
	frame []byte      // scratch
}

// quotaKey is one key.
type quotaKey struct {
	name string
	hash uint64

	// term is the view for which owner and own hold; owner is nil where own.
	term  uint64
	owner *peer
	own   bool

	hold  quota.Holder
	books *quota.Owner // where this node owns it
	alone quota.Book   // for while the owner can't be had

	waiting  []*quotaWait
	asked    time.Duration // when the question under way was sent
	disputed time.Duration // until then the owner is not asked: it says that it is none
	apart    time.Duration // when the owner was last done without
	used     time.Duration
	busy     bool
}

// NewQuotas returns the service. It is usable once a cluster has registered it.
func NewQuotas() *Quotas {
	q := &Quotas{seed: maphash.MakeSeed(), most: maxQuotaKeys}
	q.waits.New = func() any { return &quotaWait{signal: make(chan struct{}, 1)} }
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
	lastReport told
}

// Register implements cluster.Service.
func (q *Quotas) Register(host *cluster.Host) cluster.Hooks {
	q.host, q.metrics = host, newQuotaMetrics(host.Registerer)
	q.peer = cluster.PeerState(host, func(p *cluster.Peer) *peer { return &peer{Peer: p} })
	return cluster.Hooks{
		Kinds: []byte{wire.QuotaAsk, wire.QuotaGrant, wire.QuotaHeld}, Handle: q.handleFrame,
		LinkDown: q.abandon, Expired: q.drop, Resync: q.tellHeld, Tick: q.beat,
	}
}

func (q *Quotas) handleFrame(from *cluster.Peer, kind byte, body []byte) {
	p, r := q.peer(from), wire.NewReader(body)
	switch kind {
	case wire.QuotaAsk:
		q.hearAsk(p, &r)
	case wire.QuotaGrant:
		q.hearGrant(p, &r)
	case wire.QuotaHeld:
		q.hearHeld(p, &r)
	}
}

func (q *Quotas) shard(key string) *quotaShard {
	return &q.shards[maphash.String(q.seed, key)%quotaShards]
}

// enter is the key, made if there is room for it. The caller holds s.mu.
func (q *Quotas) enter(s *quotaShard, key string, most int64, now time.Duration) *quotaKey {
	if k := s.keys[key]; k != nil {
		k.used = now
		q.place(k, q.host.View(), now)
		return k
	}
	if q.count.Load() >= most || len(key) > wire.MaxQuotaKey || key == "" {
		return nil
	}
	q.count.Add(1)
	k := &quotaKey{name: key, hash: ring.Key(key), used: now}
	s.keys[key] = k
	q.place(k, q.host.View(), now)
	return k
}

// place finds the key's owner. An owner that this node becomes begins with empty
// books. The caller holds the shard's lock.
func (q *Quotas) place(k *quotaKey, v *cluster.View, now time.Duration) {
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
	k.owner, k.own, k.books, k.disputed = owner, own, nil, 0
	if !fresh {
		k.hold.Moved(now)
		k.wake()
	}
	if own {
		k.books = quota.NewOwner(v.Since)
		r := k.hold.Report(quota.Amount{})
		k.books.Told(now, quota.Self, &r)
	}
}

// list has what the key has in hand looked at with each beat. The caller holds s.mu.
func (s *quotaShard) list(k *quotaKey) {
	if !k.busy && k.hold.InHand() {
		k.busy = true
		s.busy = append(s.busy, k)
	}
}

// Acquire books one request of about so many tokens for a key, whose limit is
// configured here as l. It waits for the key's owner at most as long as a reservation
// waits for one.
func (q *Quotas) Acquire(ctx context.Context, key string, l quota.Limit, tokens int64) quota.Verdict {
	now := q.host.Now()
	tokens = min(max(tokens, 1), maxQuotaTokens)
	s := q.shard(key)
	s.mu.Lock()
	defer s.mu.Unlock()
	k := q.enter(s, key, q.most, now)
	if k == nil {
		q.metrics.degraded.full.Inc()
		return quota.Verdict{OK: true, Degraded: true}
	}
	k.hold.Demand(now, l, tokens)
	v, done := q.decide(s, k, now, tokens)
	if !done {
		v = q.await(ctx, s, k, tokens)
	}
	s.list(k)
	return v
}

// decide decides without waiting, if that is possible. The caller holds s.mu.
func (q *Quotas) decide(s *quotaShard, k *quotaKey, now time.Duration, tokens int64) (v quota.Verdict, done bool) {
	if k.hold.Take(now, tokens) {
		if !k.own && k.hold.Low(now) {
			q.ask(s, k, now, 0)
		}
		return quota.Verdict{OK: true}, true
	}
	if v, refused := k.hold.Refused(now, tokens); refused || !k.own {
		return v, refused
	}
	a := k.hold.Ask(now, tokens, quota.Amount{})
	a.Want.Slots = a.Need.Slots
	g := q.grant(s, k, now, quota.Self, &a)
	k.hold.Apply(now, &g)
	if k.hold.Take(now, tokens) {
		return quota.Verdict{OK: true}, true
	}
	return quota.Verdict{Why: g.Why, RetryAfter: g.Retry}, true
}

// Settle corrects the tokens that a request was booked with: by so many more, or
// fewer where it is negative.
func (q *Quotas) Settle(key string, tokens int64) {
	q.change(key, func(k *quotaKey, now time.Duration) bool {
		tokens = min(max(tokens, -maxQuotaTokens), maxQuotaTokens)
		if tokens < 0 && k.isApart(now) {
			k.alone.Settle(now, k.hold.Limit(), 0, tokens) // the owner did not give them
			return false
		}
		k.hold.Settle(now, tokens)
		return false
	})
}

// Release ends a request: its slot is free.
func (q *Quotas) Release(key string) {
	q.change(key, func(k *quotaKey, now time.Duration) bool { return k.hold.Release(now) })
}

// Cancel takes back an Acquire whose request did not begin, as where another key of
// it was refused.
func (q *Quotas) Cancel(key string, tokens int64) {
	q.change(key, func(k *quotaKey, now time.Duration) bool {
		tokens = min(max(tokens, 1), maxQuotaTokens)
		if k.isApart(now) {
			k.alone.Settle(now, k.hold.Limit(), 1, -tokens)
			return k.hold.Release(now)
		}
		k.hold.Cancel(now, tokens)
		return false
	})
}

// change changes what this node has of a key, and tells the owner where that is
// itself, or where what is free is missed.
func (q *Quotas) change(key string, do func(k *quotaKey, now time.Duration) (urgent bool)) {
	s, now := q.shard(key), q.host.Now()
	s.mu.Lock()
	defer s.mu.Unlock()
	k := s.keys[key]
	if k == nil {
		return
	}
	k.used = now
	q.place(k, q.host.View(), now)
	urgent := do(k, now)
	switch {
	case k.own:
		r := k.hold.ReturnSlots()
		k.books.Told(now, quota.Self, &r)
	case urgent:
		q.tellNow(s, k, now)
	}
	s.list(k)
}
