package cluster

import (
	"cmp"
	"context"
	"time"

	"kvca/cluster/link"
)

// Deltas, changes of reservations and subtotals are batched into one write for each peer, because
// waking the receiving process costs more than the data.
//
// flushDelay is the minimum delay of a flush, since a request often starts and ends within it.
const flushDelay = time.Millisecond

// flushLoop flushes whenever there are updates, until ctx ends.
func (c *Cluster) flushLoop(ctx context.Context) {
	pause := time.NewTimer(c.cfg.FlushEvery)
	defer pause.Stop()
	for flushed := c.cfg.Now(); ; flushed = c.cfg.Now() {
		select {
		case <-ctx.Done():
			return
		case <-c.flushDue:
		}
		pause.Reset(c.untilFlush(flushed))
		select {
		case <-ctx.Done():
			return
		case <-c.blocks.outbox.full:
		case <-pause.C:
		}
		select {
		case <-c.flushDue: // this flush covers what came during the pause
		default:
		}
		c.flush()
	}
}

// untilFlush returns how long the next flush waits, given the time of the last one.
func (c *Cluster) untilFlush(last time.Duration) time.Duration {
	pause := c.cfg.FlushEvery
	if v := c.owners.view.Load(); v.isRelay() {
		pause = max(pause, min(time.Duration(v.Size())*relayPausePerNode, maxRelayPause))
	}
	return max(last+pause-c.cfg.Now(), flushDelay)
}

// flush sends all pending updates, to each peer or through the relay.
func (c *Cluster) flush() {
	senders := c.services.flush()
	relay, rerouted, resend := c.relay.choose(c.owners.view.Load(), c.cfg.Now())
	updates, lost := c.blocks.outbox.take()
	updates = append(resend, updates...)
	subtotals := c.loads.changedLoads()
	peers := c.peers.all()
	for _, p := range peers {
		if lost {
			c.blocks.skipDelta(p)
		}
		if p.needsSubtotals.Swap(false) || rerouted {
			cmp.Or(relay, p).needsSubtotals.Store(true)
		}
	}
	for _, p := range peers {
		l := p.connected()
		if l == nil {
			continue
		}
		l.Hold()
		p.changes.flush(p)
		if relay == nil || p == relay {
			c.loads.sendLoads(p, subtotals, p == relay)
		}
		c.sendUpdates(p, l, updates, relay)
		for _, send := range senders {
			notify(send, p)
		}
		if l.Queued(link.Urgent) > 0 { // an acknowledgement alone is not worth a write
			c.blocks.acknowledge(p)
		}
		l.Flush()
	}
}

// sendUpdates sends a peer the updates that it gets from this node. relay may be nil.
func (c *Cluster) sendUpdates(p *Peer, l peerLink, updates []update, relay *Peer) {
	if len(updates) == 0 || !c.shares(l) {
		return
	}
	for _, u := range updates {
		switch {
		case u.from == p:
		case relay == nil || u.from != nil: // no update is relayed twice
			c.blocks.sendUpdate(p, l, u, false)
		case p == relay:
			c.relay.recordSent(u, c.blocks.sendUpdate(p, l, u, true))
		}
	}
}
