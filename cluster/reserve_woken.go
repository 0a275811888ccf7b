package cluster

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"kvca/cluster/member"
)

const (
	// shortestHang is the time without a tick that counts as a hang.
	shortestHang = 4 * TickInterval
	// maxCatchUp bounds the wait for peers, since one may be gone. It leaves time to become a
	// member again and to get new links. After a shorter hang the node waits only for as long as it
	// hung.
	maxCatchUp = 2 * lease
)

// catchUp detects that this node has hung, and tracks whether its peers have reported since then.
// It is safe for concurrent use.
//
// A node that wakes from a hang must not give away slots that its peers have taken meanwhile. Say
// gw-1 is stopped for 10 s. The others take over its backends and fill them, while its own ledger
// still shows free slots. So after a hang it catches up first: it books no backend with a limit,
// for itself or for a peer, until it has each peer's present loads. A node that starts does the
// same.
type catchUp struct {
	*shared
	lastTick atomic.Int64 // by Config.Now; 0 without a tickLoop, as in a SimNode
	deadline atomic.Int64 // by Config.Now; 0 unless the node is catching up

	mu     sync.Mutex // serializes changes of deadline, and guards the fields below. It comes before the locks of the peer table and the links.
	wokeAt time.Duration
	// awaited are the peers at wokeAt. One that gossip drops afterwards may only have seemed silent
	// because of the hang.
	awaited []*Peer
}

// recordTick notes that the node runs.
func (c *catchUp) recordTick() {
	now := c.cfg.Now()
	c.isBehind()
	c.lastTick.Store(int64(now))
}

// sinceTick returns the time since the last tick, or 0 if there are no ticks.
func (c *catchUp) sinceTick() time.Duration {
	last := time.Duration(c.lastTick.Load())
	if last == 0 {
		return 0
	}
	return c.cfg.Now() - last
}

// isBehind reports whether the node has hung and still waits for a peer's loads. It notices a hang
// itself, since a request may run before the first tick after it.
func (c *catchUp) isBehind() bool {
	if c.sinceTick() < shortestHang && c.deadline.Load() == 0 {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if hang := c.sinceTick(); hang >= shortestHang {
		c.begin(hang)
	}
	if c.cfg.Now() >= time.Duration(c.deadline.Load()) || c.hasAllLoads() {
		c.deadline.Store(0)
		c.awaited = nil
		return false
	}
	return true
}

// beginAtStart has a node that starts catch up, for one lease at most.
func (c *catchUp) beginAtStart() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.begin(lease)
}

// begin starts to catch up after a hang of that length. The caller holds mu.
func (c *catchUp) begin(hang time.Duration) {
	c.wokeAt = c.cfg.Now()
	c.deadline.Store(max(c.deadline.Load(), int64(c.wokeAt+min(hang, maxCatchUp))))
	c.lastTick.Store(int64(c.wokeAt))
	c.awaited = c.peers.all()
	for _, p := range c.awaited {
		if l := p.connected(); l != nil {
			l.Ping()
		}
	}
}

// hasAllLoads reports whether each peer's link has brought all its loads, and was read up to the
// end of the hang. That frames arrive proves nothing, since they may have waited in the socket. The
// caller holds mu.
func (c *catchUp) hasAllLoads() bool {
	if !isClosed(c.members.Joined()) || slices.ContainsFunc(c.activePeers(), func(m member.Member) bool { return c.peers.get(m.Name) == nil }) {
		return false // it does not know all its peers yet
	}
	for _, p := range slices.Concat(c.awaited, c.peers.all()) {
		if p = c.peers.get(p.name); p == nil {
			return false
		}
		l := p.connected()
		if l == nil || !p.hasLoadsOver(l) {
			return false
		}
		if lag := l.Lag(); lag > c.cfg.Now()-c.wokeAt {
			return false
		}
	}
	return true
}

// wait returns once the node is not behind, ctx has ended, or maxCatchUp is over. It reports
// whether the node was behind.
func (c *catchUp) wait(ctx context.Context) (wasBehind bool) {
	if !c.isBehind() {
		return false
	}
	for end := c.cfg.Now() + maxCatchUp; c.cfg.Now() < end && ctx.Err() == nil && c.isBehind(); {
		c.waiter.wait(ctx, nil, c.cfg.FlushEvery)
	}
	return true
}
