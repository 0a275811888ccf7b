package cluster

import (
	"context"
	"slices"
	"sync"
	"time"

	"kvca/cluster/link"
	"kvca/cluster/wire"
	"kvca/state"
	"kvca/state/blockmap"
	"kvca/state/ring"
)

// Repair (anti-entropy) compares two block maps. A node sends a digest of its map, and the peer
// answers with its locations in the buckets that differ.
const (
	// repairEvery is the interval of routine repairs with a random peer, with a jitter of half.
	repairEvery = 10 * time.Second
	// A requested repair that found something is repeated after followUpAfter, at most maxFollowUps
	// times. Under load two maps always differ slightly.
	followUpAfter = time.Second
	maxFollowUps  = 3
	// repairTimeout ends a repair that makes no progress.
	repairTimeout = 5 * time.Second
	// routineLimit bounds the locations of a routine repair.
	routineLimit = 1 << 14
	// pageBytes is the size of a page, which bounds how long a reservation waits behind it.
	pageBytes = 12 << 10
	// window bounds the unacknowledged bytes of pages.
	window = 512 << 10
	// pageStep is how many locations are looked at in one hold of the map's lock.
	pageStep = 512
	// retryEvery is the interval at which a blocked page is retried.
	retryEvery = 5 * time.Millisecond
	// fullShare is the fill level of the block map above which repair stops, because it would evict
	// local entries.
	fullShare = 0.9
)

// repairState is the state of this node's repairs from one peer.
type repairState struct {
	mu           sync.Mutex
	wanted       bool // a full repair is requested
	followUps    int  // remaining follow-ups
	due          time.Duration
	round        uint64 // 0 while none is in flight
	lastProgress time.Duration
	bytes        uint64
	added        int
	// found is the number of locations that the last repair added; done counts finished repairs.
	found int
	done  int
}

// request asks for a comparison as soon as possible.
func (u *repairState) request() {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.wanted, u.followUps = true, maxFollowUps
}

// begin starts over with a new link.
func (u *repairState) begin() {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.round, u.wanted, u.followUps = 0, true, maxFollowUps
}

// complete reports whether a repair has finished and no other is pending.
func (u *repairState) complete() bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.done > 0 && u.round == 0 && !u.wanted
}

// start begins round number if a repair is due, and returns its limit on locations (0 for none).
func (u *repairState) start(now time.Duration, number uint64, routine bool) (limit int, ok bool) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.round != 0 && now-u.lastProgress < repairTimeout {
		return 0, false
	}
	switch {
	case u.wanted, u.due != 0 && now >= u.due:
	case routine:
		limit = routineLimit
	default:
		return 0, false
	}
	u.wanted, u.due, u.added, u.bytes = false, 0, 0, 0
	u.round, u.lastProgress = number, now
	return limit, true
}

// startRepairs begins the comparisons that are due.
func (c *Cluster) startRepairs(now time.Duration) {
	routine := -1
	peers := c.linkedPeers()
	if now >= c.repairDue {
		c.repairDue = now + repairEvery/2 + time.Duration(c.cfg.Rand()%uint64(repairEvery))
		if len(peers) > 0 {
			routine = int(c.cfg.Rand() % uint64(len(peers)))
			// This also repairs lost updates of loads.
			c.resendLoads(peers[routine])
		}
	}
	stats := c.cfg.Map.Stats()
	if float64(stats.Bytes) > fullShare*float64(stats.MaxBytes)*7/8 {
		return
	}
	digested := false
	for i, p := range peers {
		c.rounds++
		limit, ok := p.repair.start(now, c.rounds, i == routine)
		if !ok {
			continue
		}
		if !digested {
			c.cfg.Map.Digest(c.digest, now, c.digestScope)
			digested = true
		}
		p.Send(link.Bulk, wire.Digest, wire.AppendDigest(nil, c.rounds, limit, c.digest))
		c.metrics.comparisons.Inc()
	}
}

// linkedPeers are the peers that locations are shared with now.
func (c *Cluster) linkedPeers() []*Peer {
	return slices.DeleteFunc(slices.Clone(c.peers.all()), func(p *Peer) bool { return !c.sharesWith(p) })
}

// digestScope returns the key and the horizon under which a slot's locations enter a digest.
func (c *Cluster) digestScope(s state.Slot) (key uint64, horizon time.Duration, ok bool) {
	e := c.backends.atSlot(s)
	if e == nil {
		return 0, 0, false
	}
	return ring.Mix(e.key + e.generation.Load()), e.horizon(), true
}

func (c *Cluster) applyPage(p *Peer, r *wire.Reader, run *wire.Run, size int) {
	if !c.sharesWith(p) {
		return
	}
	round, now, added := r.Page(), c.cfg.Now(), 0
	for r.Rest() > 0 {
		r.Run(run)
		if !r.Bad() {
			added += c.applyRun(run, false, now)
		}
	}
	u := &p.repair
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.round != round {
		return
	}
	u.added += added
	u.lastProgress = now
	u.bytes += uint64(size)
	c.metrics.repaired.Add(float64(added))
	p.Send(link.Bulk, wire.PageAck, wire.AppendPageAck(nil, round, u.bytes))
}

func (c *Cluster) handlePageEnd(p *Peer, r *wire.Reader) {
	round, buckets, locations, more := r.PageEnd()
	u := &p.repair
	u.mu.Lock()
	defer u.mu.Unlock()
	if r.Bad() || u.round != round {
		return
	}
	u.round = 0
	u.found = u.added
	u.done++
	if !more && u.added > 0 && u.followUps > 0 {
		u.followUps--
		u.due = c.cfg.Now() + followUpAfter
	}
	c.metrics.divergence.WithLabelValues(p.name).Set(float64(u.found))
	c.log.Debug("compared", "peer", p.name, "buckets", buckets, "locations", locations, "missing", u.added)
	signal(c.warmed)
}

// pageWindow tracks how many bytes of pages a peer has applied.
type pageWindow struct {
	mu       sync.Mutex
	round    uint64
	bytes    uint64
	advanced chan struct{}
}

func (t *pageWindow) handleAck(r *wire.Reader) {
	round, bytes := r.PageAck()
	t.mu.Lock()
	defer t.mu.Unlock()
	if round == t.round && bytes > t.bytes {
		t.bytes = bytes
		signal(t.advanced)
	}
}

func (t *pageWindow) begin(round uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.round, t.bytes = round, 0
}

func (t *pageWindow) applied() uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.bytes
}

// answerDigest sends the locations that differ from a peer's digest; theirs and ours are scratch.
// An incompatible peer gets an empty answer, so that it stops asking.
func (c *Cluster) answerDigest(ctx context.Context, p *Peer, body []byte, theirs, ours *blockmap.Digest) {
	r := wire.NewReader(body)
	round, limit := r.Digest(theirs)
	if r.Bad() {
		p.Malformed(wire.Digest)
		return
	}
	if !c.sharesWith(p) {
		p.Send(link.Bulk, wire.PageEnd, wire.AppendPageEnd(nil, round, 0, 0, false))
		return
	}
	// Any later loss shows as a new gap.
	p.out.dirty.Store(false)
	c.cfg.Map.Digest(ours, c.cfg.Now(), c.digestScope)
	buckets, n := ours.Diff(theirs)
	a := &pageSender{ctx: ctx, c: c, p: p, round: round, limit: limit}
	if n > 0 {
		a.send(&buckets)
	}
	if ctx.Err() == nil && !a.failed {
		p.Send(link.Bulk, wire.PageEnd, wire.AppendPageEnd(nil, round, n, a.locations, a.more))
	}
}

// pageSender sends the pages of one comparison.
type pageSender struct {
	ctx   context.Context
	c     *Cluster
	p     *Peer
	round uint64
	limit int

	page      []byte
	run       wire.Run
	sent      uint64
	locations int
	more      bool // the limit has cut it
	failed    bool // the peer stopped acknowledging
}

func (a *pageSender) send(buckets *blockmap.Buckets) {
	a.p.window.begin(a.round)
	list := a.c.backends.all()
	for i := range list {
		// Rotate the start, so that a limit does not always cut off the same backends.
		a.sendBackend(list[(uint64(i)+a.round)%uint64(len(list))], buckets)
		if a.stop() {
			break
		}
	}
	a.flush()
}

func (a *pageSender) stop() bool {
	a.more = a.limit > 0 && a.locations >= a.limit
	return a.more || a.failed || a.ctx.Err() != nil
}

// sendBackend sends what is asked for of one backend, newest first.
func (a *pageSender) sendBackend(e *backendState, buckets *blockmap.Buckets) {
	var cursor blockmap.Cursor
	a.run = wire.Run{Key: e.key, Generation: e.generation.Load(), Hashes: a.run.Hashes[:0]}
	a.append() // an empty run tells the generation, whatever is held
	for done := false; !done && !a.stop(); {
		done = a.c.cfg.Map.Page(&cursor, e.slot, buckets, e.horizon(), a.c.cfg.Now(), pageStep, a.emit)
		a.endRun()
		if len(a.page) >= pageBytes {
			a.flush()
		}
	}
}

// emit adds one location, extending the run if it is the last block's child and equally old.
func (a *pageSender) emit(parent, hash uint64, idle time.Duration) {
	// Whole seconds, rounded up: remaining time must not grow on its way.
	idle = (idle + time.Second - 1).Truncate(time.Second)
	a.locations++
	if n := len(a.run.Hashes); n > 0 {
		if a.run.Hashes[n-1] == parent && a.run.Idle == idle && n < wire.MaxRun {
			a.run.Hashes = append(a.run.Hashes, hash)
			return
		}
		a.endRun()
	}
	a.run.Parent, a.run.Idle = parent, idle
	a.run.Hashes = append(a.run.Hashes, hash)
}

func (a *pageSender) endRun() {
	if len(a.run.Hashes) > 0 {
		a.append()
	}
}

func (a *pageSender) append() {
	if len(a.page) == 0 {
		a.page = wire.AppendPage(a.page, a.round)
	}
	a.page = wire.AppendRun(a.page, &a.run)
	a.run.Hashes = a.run.Hashes[:0]
}

// flush sends the page, once the peer has applied enough of those before.
func (a *pageSender) flush() {
	if len(a.page) == 0 || a.failed {
		return
	}
	end := a.c.cfg.Now() + repairTimeout
	for a.sent-min(a.p.window.applied(), a.sent) > window || !a.p.Send(link.Bulk, wire.Page, a.page) {
		w := a.c.waiter.wait(a.ctx, a.p.window.advanced, retryEvery)
		if w == Cancelled || a.c.cfg.Now() >= end || a.p.connected() == nil {
			a.failed = true
			return
		}
	}
	a.sent += uint64(len(a.page))
	a.page = nil // the link may keep it
}
