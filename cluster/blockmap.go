package cluster

import (
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"kvca/cluster/link"
	"kvca/cluster/wire"
	"kvca/state"
	"kvca/state/blockmap"
)

// blockSync replicates the block map: it sends and applies deltas, and repairs what they missed.
type blockSync struct {
	*shared
	owners    *ownership
	loads     *Loads
	readiness *readiness
	outbox    outbox
	// joinsUntil is joinPeriod after the first snapshot from a peer with the cluster's map, 0
	// before that.
	joinsUntil atomic.Int64
	announced  ownAnnouncements

	// The fields below belong to the tick.
	digest    *blockmap.Digest
	repairDue time.Duration
	rounds    uint64
	draws     uint64 // of a peer for a routine repair
}

// Locations is the block map with replication: its changes go to all peers.
type Locations struct {
	*blockmap.Map
	blocks *blockSync
}

// refreshEvery is how long a block must have been idle for its refresh to be sent. Hits on a hot
// prefix therefore cost the peers little.
const refreshEvery = time.Second

// Learn records that s holds chain, here and at all peers.
func (l *Locations) Learn(s state.BackendNumber, generation uint64, chain []uint64, now time.Duration) blockmap.LearnResult {
	result := l.Map.Learn(s, generation, chain, now)
	l.blocks.queueLearned(s, chain, result)
	return result
}

// Forget drops locations here, and notifies the peers. The notice is only a hint, which repair may
// undo.
func (l *Locations) Forget(s state.BackendNumber, chain []uint64, from int) {
	l.Map.Forget(s, chain, from)
	if run, ok := l.blocks.newRun(s, chain, max(from, 0)); ok {
		run.Dropped = true
		l.blocks.queueRun(run)
	}
}

// queueLearned sends the new suffix of a chain. Of a known chain it sends only the leaf, whose
// refresh also refreshes its ancestors.
func (bs *blockSync) queueLearned(s state.BackendNumber, chain []uint64, result blockmap.LearnResult) {
	if !result.OK || result.First >= result.Len && result.Idle < refreshEvery {
		return
	}
	if run, ok := bs.newRun(s, chain[:result.Len], min(result.First, result.Len-1)); ok {
		bs.queueRun(run)
	}
}

// newRun copies a chain from block first on. It returns false if there is no such block or backend,
// or no peer to send it to.
func (bs *blockSync) newRun(s state.BackendNumber, chain []uint64, first int) (run wire.Run, ok bool) {
	if first < 0 || first >= len(chain) || len(bs.peers.all()) == 0 {
		return run, false
	}
	e := bs.backends.withNumber(s)
	if e == nil {
		return run, false
	}
	run = wire.Run{Key: e.key, Generation: e.generation.Load(), Hashes: slices.Clone(chain[first:])}
	if first > 0 {
		run.Parent = chain[first-1]
	}
	return run, true
}

// queueRun adds a run to the next flush. For an announcement it returns the number.
func (bs *blockSync) queueRun(run wire.Run) (announcement uint64) {
	defer state.Wake(bs.flushDue)
	return bs.outbox.addRun(run, bs.cfg.Now())
}

// adoptGeneration switches to a peer's newer generation, clearing the backend's locations.
func (bs *blockSync) adoptGeneration(e *backendState, generation uint64) {
	for {
		own := e.generation.Load()
		if generation <= own {
			return
		}
		if e.generation.CompareAndSwap(own, generation) {
			e.adopted.Store(int64(max(bs.cfg.Now(), 1)))
			bs.cfg.Map.Void(e.number)
			return
		}
	}
}

// deltaSender is the stream of deltas to one peer.
type deltaSender struct {
	mu     sync.Mutex
	seq    uint64
	header [8]byte // scratch
	// sent samples the unacknowledged deltas, to measure lag.
	sent []sentDelta
	// unsent dates the oldest update that the peer may not have got, until it asks for what it
	// missed.
	unsent repairNeeds
	// dirty means that the peer missed a delta and has not repaired since.
	dirty atomic.Bool
	lag   atomic.Int64 // in nanoseconds

	// These belong to the flush: the link that it last used, and the highest announcement that may
	// not have gone over that link.
	link   peerLink
	missed uint64
}

type sentDelta struct {
	seq   uint64
	since time.Duration
}

// maxSent bounds the frames that are measured at a time.
const maxSent = 256

// smallDelta is the size up to which an update uses the urgent lane, if it overtakes no other.
// A whole flush then takes one write.
const smallDelta = 4 << 10

func updateLane(l peerLink, body []byte) link.Lane {
	if len(body) <= smallDelta && l.Queued(link.Deltas) == 0 {
		return link.Urgent
	}
	return link.Deltas
}

// sendBatch sends the updates of a flush, if the peer shares locations.
func (bs *blockSync) sendBatch(p *Peer, l peerLink, b *batch) {
	if !bs.shares(l) {
		return
	}
	for _, frame := range b.sessions {
		l.Send(updateLane(l, frame), wire.Sessions, frame)
	}
	if p.out.link != l || b.lost {
		p.out.link = l
		p.out.missed = b.lastAnnouncement
	}
	// A confirmation normally names only the number of its announcement. A peer that may have
	// missed the announcement needs the hashes again.
	form := byNumber
	if b.confirmsUpTo(p.out.missed) {
		form = withHashes
	}
	runs := b.encode(form)
	if len(runs) > 0 && !bs.sendDelta(p, l, runs, b.since) {
		p.out.missed = b.lastAnnouncement
	}
}

// sendDelta sends runs that have waited since a time, and reports whether the link took them. If
// not, the peer later sees a gap in the numbers.
func (bs *blockSync) sendDelta(p *Peer, l peerLink, runs []byte, since time.Duration) bool {
	s := &p.out
	s.mu.Lock()
	defer s.mu.Unlock()
	s.seq++
	if !l.Send(updateLane(l, runs), wire.Delta, wire.AppendDelta(s.header[:0], s.seq), runs) {
		s.unsent.add(missedSince(since))
		if !s.dirty.Swap(true) {
			bs.metrics.overflows.Inc()
		}
		return false
	}
	bs.metrics.deltaBytes.Add(float64(len(runs)))
	if len(s.sent) < maxSent {
		s.sent = append(s.sent, sentDelta{s.seq, since})
	}
	return true
}

// skipDelta leaves a gap in the numbers, so that the peer repairs what was lost before it was sent.
func (bs *blockSync) skipDelta(p *Peer) {
	p.out.dirty.Store(true)
	bs.revealGap(p) // a peer that has had no delta yet would accept any number
	p.out.mu.Lock()
	defer p.out.mu.Unlock()
	p.out.seq++
}

// endLink records that the link is down, and has lost the deltas that are not acknowledged.
func (s *deltaSender) endLink() {
	s.dirty.Store(true)
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.sent) > 0 {
		s.unsent.add(missedSince(s.sent[0].since))
	}
	s.sent = s.sent[:0]
}

// takeUnsent returns what the peer may not have got, for a repair that sends it.
func (s *deltaSender) takeUnsent() repairNeeds {
	s.mu.Lock()
	defer s.mu.Unlock()
	unsent := s.unsent
	s.unsent = repairNeeds{}
	return unsent
}

// addUnsent undoes takeUnsent, after the repair has failed.
func (s *deltaSender) addUnsent(unsent repairNeeds) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.unsent.add(unsent)
}

// handleAck takes an Ack: the peer has applied all up to seq.
func (bs *blockSync) handleAck(p *Peer, r *wire.Reader) {
	seq, held := r.Ack()
	if r.Bad() {
		p.Malformed(wire.Ack)
		return
	}
	s := &p.out
	s.mu.Lock()
	defer s.mu.Unlock()
	n := 0
	for n < len(s.sent) && s.sent[n].seq <= seq {
		n++
	}
	if n == 0 {
		return
	}
	s.lag.Store(int64(max(bs.cfg.Now()-s.sent[n-1].since-held, 0)))
	s.sent = append(s.sent[:0], s.sent[n:]...)
}

// revealGap sends a dirty peer an empty delta, so that it notices the gap even when nothing else is
// sent.
func (bs *blockSync) revealGap(p *Peer) {
	if l := p.connected(); l != nil && p.out.dirty.Load() && bs.shares(l) && l.Queued(link.Deltas) == 0 {
		bs.sendDelta(p, l, nil, bs.cfg.Now())
	}
}

// shares reports whether block hashes mean the same at both ends of a link.
func (c *shared) shares(l peerLink) bool {
	hello := l.Hello()
	return hello.BlockSize == c.cfg.BlockSize && hello.CBR == c.cfg.CBR
}

// sharesWith reports whether a peer is linked and has compatible block hashes.
func (c *shared) sharesWith(p *Peer) bool {
	l := p.connected()
	return l != nil && c.shares(l)
}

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
	generation = bs.cfg.Map.Generation(e.number)
	if run.Generation < e.generation.Load() {
		bs.metrics.runs.void.Inc()
		return nil, 0
	}
	return e, generation
}

// applyRun merges a run into the block map and returns the number of new locations. extend is true
// for a delta, whose blocks were just used and may live longer for that. It is false for a repair,
// which only adds what is missing.
func (bs *blockSync) applyRun(p *Peer, run *wire.Run, extend bool, now time.Duration) (added int) {
	e, generation := bs.backendOfRun(p, run)
	if e == nil {
		return 0
	}
	if run.Dropped {
		bs.cfg.Map.Forget(e.number, run.Hashes, 0)
		return 0
	}
	if len(run.Hashes) == 0 {
		return 0
	}
	bs.metrics.runs.applied.Inc()
	path := blockmap.Run{Parent: run.Parent, Hashes: run.Hashes, Idle: run.Idle}
	if extend {
		return bs.cfg.Map.MergeLazily(e.number, generation, path, now)
	}
	return bs.cfg.Map.Merge(e.number, generation, path, false, now)
}

// acknowledge reports to a peer how many of its deltas have been applied.
func (bs *blockSync) acknowledge(p *Peer) {
	if seq, held, due := p.in.ack(bs.cfg.Now()); due {
		p.Send(link.Urgent, wire.Ack, wire.AppendAck(nil, seq, held))
	}
}

// agesEvery is the time between two frames of ages.
const agesEvery = time.Second

// sendAges broadcasts the age of the oldest location in each full mirror that this node owns, so
// that all nodes use the same horizon.
func (bs *blockSync) sendAges(now time.Duration) {
	v := bs.owners.view.Load()
	var b []byte
	for _, e := range bs.backends.all() {
		if v.owner(e.number) != v.self {
			continue
		}
		age := uint64(0)
		if idle, full := bs.cfg.Map.Age(e.number, now); full {
			age = uint64(idle.Milliseconds()) + 1
		}
		if was := e.age.Swap(age); was != age {
			b = wire.AppendAge(b, e.key, age)
		}
	}
	if len(b) > 0 {
		bs.peers.broadcast(link.Deltas, wire.Ages, b)
	}
}

func (bs *blockSync) handleAges(p *Peer, r *wire.Reader) {
	v := bs.owners.view.Load()
	known := bs.sharesWith(p) // otherwise the ages refer to other hashes
	for r.Rest() > 0 {
		key, age := r.Age()
		if r.Bad() {
			p.Malformed(wire.Ages)
			return
		}
		if e := bs.backends.withKey(key); e != nil && v.peer(e.number) == p && known {
			e.age.Store(age)
		}
	}
}

// horizon returns the idle time beyond which a location is about to be evicted and is not worth a
// routine repair. It is nine tenths of the owner's figure, since nodes differ slightly in recency.
// Other repairs ignore it: without traffic, every location ends up beyond it and none is evicted.
func (e *backendState) horizon() time.Duration {
	age := e.age.Load()
	if age == 0 {
		return math.MaxInt64
	}
	return time.Duration(age-1) * time.Millisecond * 9 / 10
}
