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

// applyQueued applies one frame; run is scratch.
func (c *Cluster) applyQueued(p *Peer, m queuedFrame, run *wire.Run) {
	r := wire.NewReader(m.body)
	switch m.kind {
	case wire.Delta:
		c.applyDelta(p, &r, run)
		return
	case wire.Page:
		c.applyPage(p, &r, run, len(m.body))
	case wire.PageEnd:
		c.handlePageEnd(p, &r)
	case wire.Facts:
		if c.facts.handleFacts(&r) > 0 {
			p.Malformed(m.kind)
		}
	case wire.Roster:
		c.handleRoster(p, m.body)
	}
	if r.Bad() {
		p.Malformed(m.kind)
	}
}

func (c *Cluster) applyDelta(p *Peer, r *wire.Reader, run *wire.Run) {
	now := c.cfg.Now()
	apply, gap := p.in.accept(r.Delta(), now)
	if gap {
		c.metrics.gaps.Inc()
		p.repair.request()
	}
	if !apply || !c.sharesWith(p) {
		return
	}
	for r.Rest() > 0 {
		r.Run(run)
		if r.Bad() {
			p.Malformed(wire.Delta)
			return
		}
		c.applyRun(run, true, now)
	}
}

// applyRun merges a run into the block map and returns the number of new locations. A run of an
// older generation is ignored; a newer one clears the backend's locations.
func (c *Cluster) applyRun(run *wire.Run, extend bool, now time.Duration) (added int) {
	e := c.backends.withKey(run.Key)
	if e == nil {
		c.metrics.runs.unknown.Inc()
		return 0
	}
	c.adoptGeneration(e, run.Generation)
	generation := c.cfg.Map.Generation(e.slot)
	if run.Generation < e.generation.Load() {
		c.metrics.runs.void.Inc()
		return 0
	}
	if run.Dropped {
		c.cfg.Map.Forget(e.slot, run.Hashes, 0)
		return 0
	}
	if len(run.Hashes) == 0 {
		return 0
	}
	c.metrics.runs.applied.Inc()
	if !extend && run.Idle > e.horizon() {
		return 0
	}
	return c.cfg.Map.Merge(e.slot, generation, blockmap.Run{Parent: run.Parent, Hashes: run.Hashes, Idle: run.Idle}, extend, now)
}

// horizon returns the idle time beyond which a location is about to be evicted and is not worth
// repairing. It is nine tenths of the owner's figure, since nodes differ slightly in recency.
func (e *backendState) horizon() time.Duration {
	age := e.age.Load()
	if age == 0 {
		return endless
	}
	return time.Duration(age-1) * time.Millisecond * 9 / 10
}

const endless = time.Duration(1<<63 - 1)

// acknowledge tells a peer how far its deltas are applied.
func (c *Cluster) acknowledge(p *Peer) {
	if seq, held, due := p.in.ack(c.cfg.Now()); due {
		p.Send(link.Deltas, wire.Ack, wire.AppendAck(nil, seq, held))
	}
}
