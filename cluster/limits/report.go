package limits

import (
	"time"

	"kvca/cluster"
	"kvca/cluster/link"
	"kvca/cluster/wire"
	"kvca/state/quota"
)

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

// returnTokens tells the owner at once of a large refund or debt. The caller holds the shard's lock.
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

// sendFullReport sends a peer a complete report on the keys that it owns. A node without keys does so
// only when the link or the members have changed.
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
