package cluster

import (
	"container/heap"
	"context"
	"math"
	"slices"
	"sync"
	"time"

	"kvca/cluster/link"
	"kvca/cluster/wire"
	"kvca/state"
	"kvca/state/blockmap"
)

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
		state.Wake(t.advanced)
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
func (bs *blockSync) answerDigest(ctx context.Context, p *Peer, body []byte, theirs, ours *blockmap.Digest) {
	r := wire.NewReader(body)
	round, limit := r.Digest(theirs)
	keys, scoped := r.DigestScope()
	// A peer that knows of a loss says how long the locations that it wants may have been idle:
	// requested is then true. A routine repair does not, and leaves out what lies beyond the
	// horizons.
	maxIdle, requested := r.DigestMaxIdle()
	if r.Bad() {
		p.Malformed(wire.Digest)
		return
	}
	if !bs.sharesWith(p) {
		p.Send(link.Bulk, wire.PageEnd, wire.AppendPageEnd(nil, round, 0, 0, false))
		return
	}
	// Any later loss shows as a new gap.
	p.out.dirty.Store(false)
	list := bs.backends.all()
	if scoped {
		slices.Sort(keys)
		asked := peerFleet{keys: keys}
		list = slices.DeleteFunc(list, func(e *backendState) bool { return !asked.has(e.key) })
	}
	a := &pageSender{ctx: ctx, blocks: bs, p: p, round: round, limit: limit, since: beginningOfTime, horizons: !requested}
	if requested {
		a.since = bs.cfg.Now() - maxIdle
	}
	var unsent repairNeeds
	switch {
	case limit > 0: // a limited answer may be cut off, so it can't make up for what was not sent
	case !requested || maxIdle >= bs.cfg.Map.TTL(): // the peer asks for locations of any age
		bs.services.beforeSnapshot(p)
	default:
		// The peer dates a loss by when it noticed it, which is late on a slow link.
		unsent = p.out.takeUnsent()
	}
	if unsent.missed {
		a.since = min(a.since, unsent.missedSince)
	}
	// An empty node lacks every bucket. Its first page must not wait for a pass over the whole map.
	var buckets *blockmap.Buckets
	n := len(theirs)
	if a.horizons || *theirs != (blockmap.Digest{}) || bs.cfg.Map.Stats().Locations == 0 {
		bs.digestBackends(ours, list, a.horizons)
		buckets = new(blockmap.Buckets)
		*buckets, n = ours.Diff(theirs)
	}
	if n > 0 {
		a.send(list, buckets)
	}
	if ctx.Err() != nil || a.failed {
		p.out.addUnsent(unsent)
		return
	}
	p.Send(link.Bulk, wire.PageEnd, wire.AppendPageEnd(nil, round, n, a.locations, a.more))
}

// pageSender sends the pages of one comparison.
type pageSender struct {
	ctx      context.Context
	blocks   *blockSync
	p        *Peer
	round    uint64
	limit    int
	since    time.Duration // locations last used before it are left out
	horizons bool          // and so are those beyond their backend's horizon

	page      []byte
	run       wire.Run
	sent      uint64
	locations int
	more      bool // the limit has cut it
	failed    bool // the peer stopped acknowledging
}

// send sends the locations in the buckets (nil: all), newest first over all backends. So a limit,
// or a peer that can't wait, cuts off the oldest.
func (a *pageSender) send(list []*backendState, buckets *blockmap.Buckets) {
	a.p.window.begin(a.round)
	queue := newPageQueue(list, a.round)
	for len(queue) > 0 && !a.stop() {
		if done := a.sendStep(queue[0], buckets); done {
			heap.Pop(&queue)
		} else {
			heap.Fix(&queue, 0)
		}
	}
	a.flush()
}

func (a *pageSender) stop() bool {
	a.more = a.limit > 0 && a.locations >= a.limit
	return a.more || a.failed || a.ctx.Err() != nil
}

// sendStep sends the next locations of one backend, and reports whether they were its last.
func (a *pageSender) sendStep(b *pagedBackend, buckets *blockmap.Buckets) (done bool) {
	a.run = wire.Run{Key: b.key, Generation: b.generation, Hashes: a.run.Hashes[:0]}
	if b.passed == 0 {
		a.append() // an empty run tells the generation, whatever is held
	}
	m, now := a.blocks.cfg.Map, a.blocks.cfg.Now()
	maxIdle := now - a.since
	if a.horizons {
		maxIdle = min(maxIdle, b.horizon())
	}
	step := min(max(b.passed, firstPageStep), pageStep)
	done = m.Page(&b.cursor, b.number, buckets, maxIdle, now, step, a.emit)
	b.passed += step
	b.lastUsed = now - m.IdleAt(&b.cursor, now)
	a.endRun()
	if len(a.page) >= pageBytes {
		a.flush()
	}
	return done
}

// emit adds one location, extending the run if it is the last block's child and equally old.
func (a *pageSender) emit(parent, hash uint64, idle time.Duration) {
	idle = (idle + idleStep - 1).Truncate(idleStep)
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
	end := a.blocks.cfg.Now() + repairTimeout
	for a.sent-min(a.p.window.applied(), a.sent) > window || !a.p.Send(link.Bulk, wire.Page, a.page) {
		w := a.blocks.waiter.wait(a.ctx, a.p.window.advanced, retryEvery)
		if w == Cancelled || a.blocks.cfg.Now() >= end || a.p.connected() == nil {
			a.failed = true
			return
		}
	}
	a.sent += uint64(len(a.page))
	a.page = nil // the link may keep it
}

// firstPageStep is how many locations of a backend are looked at first. Each further step doubles
// the sum, up to pageStep, so the old locations of many backends don't delay the new ones of a few.
const firstPageStep = 16

// pagedBackend is how far the pages of one comparison have come in one backend's locations.
type pagedBackend struct {
	*backendState
	generation uint64 // when the comparison began
	cursor     blockmap.Cursor
	passed     int           // locations looked at
	lastUsed   time.Duration // of the last of them; the end of time before the first
}

// pageQueue is a heap that has the backend with the newest unsent locations on top.
type pageQueue []*pagedBackend

// newPageQueue returns a queue in which each backend has its first step before any has its second.
// The round rotates their order, so that a limit does not always cut off the same ones.
func newPageQueue(list []*backendState, round uint64) pageQueue {
	q := make(pageQueue, len(list))
	for i := range q {
		e := list[(uint64(i)+round)%uint64(len(list))]
		q[i] = &pagedBackend{backendState: e, generation: e.generation.Load(), lastUsed: math.MaxInt64 - time.Duration(i)}
	}
	return q
}

// Len, Less, Swap, Push and Pop implement heap.Interface.
func (q pageQueue) Len() int           { return len(q) }
func (q pageQueue) Less(i, j int) bool { return q[i].lastUsed > q[j].lastUsed }
func (q pageQueue) Swap(i, j int)      { q[i], q[j] = q[j], q[i] }
func (q *pageQueue) Push(b any)        { *q = append(*q, b.(*pagedBackend)) }

func (q *pageQueue) Pop() any {
	last := (*q)[len(*q)-1]
	*q = (*q)[:len(*q)-1]
	return last
}
