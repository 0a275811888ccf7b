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

// learnFor bounds how long a new owner rations slots while it waits for the holders' reports.
const learnFor = time.Second

// reportStamp records when a peer last sent a complete report, and for which set of members.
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

// matches reports whether the report was made for the member set sum, after or shortly before this node
// first saw that set.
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

// grant answers a holder, and recalls unused slots from others if they are scarce. The caller holds
// s.mu.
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

// allReported reports whether all live nodes have reported for this view, or the wait for them is over.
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
