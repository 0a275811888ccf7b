package limits

import (
	"hash/maphash"
	"sync"
	"time"

	"kvca/cluster"
	"kvca/cluster/link"
	"kvca/cluster/wire"
	"kvca/state/ledger"
	"kvca/state/quota"
	"kvca/state/ring"
)

// learnFor bounds how long a new owner rations permits while it waits for the holders' reports.
const learnFor = time.Second

// reportStamp records when a peer last sent a complete report, and for which set of members. sum is
// the hash of that set, as in cluster.View.Sum.
type reportStamp struct {
	mu  sync.Mutex
	sum uint64
	at  time.Duration
}

func (t *reportStamp) set(sum uint64, at time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.sum, t.at = sum, at
}

// matches reports whether the report was made for the member set sum, after or shortly before this
// node first saw that set.
func (t *reportStamp) matches(sum uint64, since time.Duration) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.sum == sum && t.at > since-learnFor
}

func (q *Quotas) shardOf(key []byte) *quotaShard {
	return &q.shards[maphash.Bytes(q.seed, key)%quotaShards]
}

// ownedKey returns the key, creating it if needed, or nil if this node does not own it. The caller
// holds s.mu.
func (q *Quotas) ownedKey(s *quotaShard, name []byte, now time.Duration) *quotaKey {
	k := s.keys[string(name)]
	if k == nil {
		if _, own := q.host.View().OwnerOf(ring.Key(string(name))); !own {
			return nil
		}
		// Peers may fill only 75 % of the table, which leaves room for the keys of this node's own
		// requests.
		k = q.getOrCreate(s, string(name), q.maxKeys/4*3, now)
	} else {
		q.updateOwner(k, q.host.View(), now)
	}
	if k == nil || !k.own {
		return nil
	}
	k.usedAt = now
	return k
}

// handleAsk answers a peer's request for quota.
func (q *Quotas) handleAsk(p *peer, r *wire.Reader) {
	name, a := r.QuotaKey(), r.QuotaAsk()
	if r.Bad() {
		p.Malformed(wire.QuotaAsk)
		return
	}
	s, now := q.shardOf(name), q.host.Now()
	s.mu.Lock()
	defer s.mu.Unlock()
	answer := wire.QuotaAnswer{Disputed: true}
	if k := q.ownedKey(s, name, now); k != nil {
		answer = wire.QuotaAnswer{Grant: q.grant(s, k, now, p.Holder(), &a)}
	}
	answer.Seq = a.Seq
	s.frame = wire.AppendQuotaGrant(s.frame[:0], string(name), &answer)
	p.Send(link.Urgent, wire.QuotaGrant, s.frame)
}

// grant answers a holder, and recalls unused permits from others if they are scarce. The caller
// holds s.mu.
func (q *Quotas) grant(s *quotaShard, k *quotaKey, now time.Duration, holder ledger.Holder, a *quota.Ask) quota.Grant {
	v := q.host.View()
	if k.ownerState.Learning() && q.allReported(v, now) {
		k.ownerState.FinishLearning()
	}
	g := k.ownerState.Grant(now, uint8(holder), a)
	if g.Scarce {
		q.recall(s, k, v)
	}
	return g
}

func (q *Quotas) recall(s *quotaShard, k *quotaKey, v *cluster.View) {
	var scratch [ledger.MaxHolders]uint8
	for _, h := range k.ownerState.Recall(scratch[:0]) {
		for _, p := range v.Peers() {
			if p != nil && uint8(p.Holder()) == h {
				s.frame = wire.AppendQuotaGrant(s.frame[:0], k.name, &wire.QuotaAnswer{Recall: true})
				p.Send(link.Urgent, wire.QuotaGrant, s.frame)
			}
		}
	}
}

// allReported reports whether all live nodes have reported for this view, or the wait for them is
// over.
func (q *Quotas) allReported(v *cluster.View, now time.Duration) bool {
	if now-v.Since >= learnFor {
		return true
	}
	reported := 1 // this node
	for _, p := range v.Peers() {
		if p != nil && q.peer(p).lastReport.matches(v.Sum, v.Since) {
			reported++
		}
	}
	return reported == v.Size()
}

// handleReports applies a peer's reports.
func (q *Quotas) handleReports(p *peer, r *wire.Reader) {
	sum, last := r.QuotaHeld()
	now := q.host.Now()
	for r.Rest() > 0 {
		name, t := r.QuotaKey(), r.QuotaReport()
		if !r.Bad() {
			q.applyReport(p, name, &t, now)
		}
	}
	switch {
	case r.Bad():
		p.Malformed(wire.QuotaHeld)
	case last:
		p.lastReport.set(sum, now)
	}
}

func (q *Quotas) applyReport(p *peer, name []byte, t *quota.Report, now time.Duration) {
	s := q.shardOf(name)
	s.mu.Lock()
	defer s.mu.Unlock()
	if k := q.ownedKey(s, name, now); k != nil {
		k.ownerState.ApplyReport(now, uint8(p.Holder()), t)
	}
}

// dropClaims releases all claims of a peer.
func (q *Quotas) dropClaims(p *cluster.Peer) {
	q.peer(p).lastReport.set(0, 0)
	q.eachKey(func(_ *quotaShard, k *quotaKey) {
		if k.ownerState != nil {
			k.ownerState.Drop(uint8(p.Holder()))
		}
	})
}

// eachKey calls do for all keys, under their locks.
func (q *Quotas) eachKey(do func(s *quotaShard, k *quotaKey)) {
	if q.count.Load() == 0 {
		return
	}
	for i := range q.shards {
		s := &q.shards[i]
		s.mu.Lock()
		for _, k := range s.keys {
			do(s, k)
		}
		s.mu.Unlock()
	}
}

// reportFrameBytes is the size at which a frame of reports is sent.
const reportFrameBytes = 12 << 10

// reportBatch batches reports by owner.
type reportBatch struct {
	sum    uint64
	bodies map[*peer][]byte
}

func (m *reportBatch) add(k *quotaKey, r *quota.Report) {
	p := k.owner
	b := m.bodies[p]
	if b == nil {
		b = wire.AppendQuotaHeld(nil, m.sum, false)
	}
	if b = wire.AppendQuotaReport(b, k.name, r); len(b) >= reportFrameBytes {
		p.Send(link.Urgent, wire.QuotaHeld, b)
		b = nil
	}
	m.bodies[p] = b
}

func (m *reportBatch) send() {
	for p, b := range m.bodies {
		if b != nil {
			p.Send(link.Urgent, wire.QuotaHeld, b)
		}
	}
}

// tick returns unused quota, and sweeps one shard.
func (q *Quotas) tick(n uint64, now time.Duration) {
	if q.count.Load() == 0 {
		return
	}
	v := q.host.View()
	batch := reportBatch{sum: v.Sum, bodies: make(map[*peer][]byte)}
	for i := range q.shards {
		s := &q.shards[i]
		s.mu.Lock()
		keep := s.busy[:0]
		for _, k := range s.busy {
			q.updateOwner(k, v, now)
			q.returnUnused(k, &batch, now)
			if k.busy = k.share.HasBalance(); k.busy {
				keep = append(keep, k)
			}
		}
		clear(s.busy[len(keep):])
		s.busy = keep
		s.mu.Unlock()
	}
	batch.send()
	q.sweep(&q.shards[n%quotaShards], v, now)
}

func (q *Quotas) returnUnused(k *quotaKey, batch *reportBatch, now time.Duration) {
	if !k.own && (k.owner == nil || !k.owner.Linked()) {
		return
	}
	r, ok := k.share.Return(now)
	switch {
	case !ok:
	case k.own:
		k.ownerState.ApplyReport(now, quota.Self, &r)
	default:
		batch.add(k, &r)
	}
}

// returnNow returns a key's unused quota at once. The caller holds s.mu.
func (q *Quotas) returnNow(s *quotaShard, k *quotaKey, now time.Duration) {
	if k.owner == nil {
		return
	}
	if r, ok := k.share.Return(now); ok {
		s.frame = wire.AppendQuotaHeld(s.frame[:0], q.host.View().Sum, false)
		s.frame = wire.AppendQuotaReport(s.frame, k.name, &r)
		k.owner.Send(link.Urgent, wire.QuotaHeld, s.frame)
	}
}

// returnTokens reports a large refund or debt to the owner immediately. The caller holds the
// shard's lock.
func (q *Quotas) returnTokens(k *quotaKey, now time.Duration) {
	if !k.own && (k.owner == nil || !k.owner.Linked()) {
		return
	}
	switch r, ok := k.share.ReturnTokens(); {
	case !ok:
	case k.own:
		k.ownerState.ApplyReport(now, quota.Self, &r)
	default:
		frame := wire.AppendQuotaHeld(nil, q.host.View().Sum, false)
		k.owner.Send(link.Urgent, wire.QuotaHeld, wire.AppendQuotaReport(frame, k.name, &r))
	}
}

// sweep updates owners, expires stale claims and forgets idle keys.
func (q *Quotas) sweep(s *quotaShard, v *cluster.View, now time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for name, k := range s.keys {
		q.updateOwner(k, v, now)
		s.trackBalance(k) // a new owner may have to hear of a debt
		if k.ownerState != nil {
			k.ownerState.ExpireClaims(now)
		}
		if now-k.usedAt >= quotaIdle && k.idle(now) && !k.fallback.Owes(now, q.fallbackLimit(k, now)) {
			delete(s.keys, name)
			q.count.Add(-1)
		}
	}
}

// idle reports whether the key can be forgotten without loss.
func (k *quotaKey) idle(now time.Duration) bool {
	return !k.busy && len(k.waiting) == 0 && k.share.Idle() && (k.ownerState == nil || k.ownerState.Idle(now))
}

// sendFullReport sends a peer a complete report on the keys that it owns. A node without keys does
// so only when the link or the members have changed.
func (q *Quotas) sendFullReport(to *cluster.Peer, changed bool, now time.Duration) {
	p := q.peer(to)
	if !changed && q.count.Load() == 0 {
		return
	}
	v := q.host.View()
	batch := reportBatch{sum: v.Sum, bodies: make(map[*peer][]byte)}
	q.eachKey(func(s *quotaShard, k *quotaKey) {
		q.updateOwner(k, v, now)
		s.trackBalance(k)
		if k.owner == p && k.share.HoldsSlots() {
			r := k.share.Report(quota.Amount{})
			batch.add(k, &r)
		}
	})
	batch.send()
	p.Send(link.Urgent, wire.QuotaHeld, wire.AppendQuotaHeld(nil, v.Sum, true))
}
