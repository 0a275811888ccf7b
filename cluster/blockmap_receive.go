package cluster

import (
	"sync"
	"time"

	"kvca/cluster/link"
	"kvca/cluster/wire"
	"kvca/state/blockmap"
)

// deltaReceiver is the stream of deltas from one peer.
type deltaReceiver struct {
	mu      sync.Mutex
	last    uint64 // number of the last delta applied
	fresh   bool   // the link is new: the next delta may have any number
	acked   uint64 // the last number acknowledged
	applied time.Duration
}

// begin starts over with a new link.
func (s *deltaReceiver) begin() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.fresh, s.last, s.acked = true, 0, 0
}

// accept reports whether delta seq is new, and whether earlier ones are missing.
func (s *deltaReceiver) accept(seq uint64, now time.Duration) (apply, gap bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.fresh && seq <= s.last {
		return false, false
	}
	gap = !s.fresh && seq != s.last+1
	s.fresh, s.last, s.applied = false, seq, now
	return true, gap
}

// ack returns the acknowledgement that is due, if one is.
func (s *deltaReceiver) ack(now time.Duration) (seq uint64, held time.Duration, due bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.acked == s.last {
		return 0, 0, false
	}
	s.acked = s.last
	return s.last, now - s.applied, true
}

func (bs *blockSync) applyDelta(p *Peer, r *wire.Reader, run *wire.Run) {
	now := bs.cfg.Now()
	apply, gap := p.in.accept(r.Delta(), now)
	if gap {
		bs.metrics.gaps.Inc()
		p.repair.request()
		p.announced.unexpectAll(bs.cfg.Map)
	}
	if !apply || !bs.sharesWith(p) {
		return
	}
	for r.Rest() > 0 {
		r.Run(run)
		if r.Bad() {
			p.Malformed(wire.Delta)
			return
		}
		if !bs.applyStep(p, run, now, bs.cfg.Map.TTL()) {
			bs.metrics.runs.unannounced.Inc()
			p.repair.request()
		}
	}
}

// backendOfRun returns a run's backend and its generation in the block map. It returns nil for an
// unknown backend or an older generation. A newer generation clears the backend's locations.
func (bs *blockSync) backendOfRun(p *Peer, run *wire.Run) (e *backendState, generation uint64) {
	e = bs.backends.withKey(run.Key)
	if e == nil {
		bs.metrics.runs.unknown.Inc()
		p.repair.usesUnknown.Store(true)
		return nil, 0
	}
	bs.adoptGeneration(e, run.Generation)
	generation = bs.cfg.Map.Generation(e.slot)
	if run.Generation < e.generation.Load() {
		bs.metrics.runs.void.Inc()
		return nil, 0
	}
	return e, generation
}

// applyRun merges a run into the block map and returns the number of new locations.
func (bs *blockSync) applyRun(p *Peer, run *wire.Run, extend bool, now time.Duration) (added int) {
	e, generation := bs.backendOfRun(p, run)
	if e == nil {
		return 0
	}
	if run.Dropped {
		bs.cfg.Map.Forget(e.slot, run.Hashes, 0)
		return 0
	}
	if len(run.Hashes) == 0 {
		return 0
	}
	bs.metrics.runs.applied.Inc()
	path := blockmap.Run{Parent: run.Parent, Hashes: run.Hashes, Idle: run.Idle}
	if extend {
		return bs.cfg.Map.MergeLazily(e.slot, generation, path, now)
	}
	return bs.cfg.Map.Merge(e.slot, generation, path, false, now)
}

// acknowledge tells a peer how far its deltas are applied.
func (bs *blockSync) acknowledge(p *Peer) {
	if seq, held, due := p.in.ack(bs.cfg.Now()); due {
		p.Send(link.Urgent, wire.Ack, wire.AppendAck(nil, seq, held))
	}
}
