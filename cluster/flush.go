package cluster

import (
	"context"
	"time"

	"kvca/cluster/link"
	"kvca/cluster/wire"
)

// Deltas, changes of reservations and subtotals are batched into one write for each peer, because
// waking the receiving process costs more than the data.
//
// linger is the minimum delay of a flush, since a request often starts and ends within it.
const flushDelay = time.Millisecond

// flushLoop flushes whenever there are updates, until ctx ends.
func (c *Cluster) flushLoop(ctx context.Context) {
	pause := time.NewTimer(c.cfg.FlushEvery)
	defer pause.Stop()
	for told := c.cfg.Now(); ; told = c.cfg.Now() {
		select {
		case <-ctx.Done():
			return
		case <-c.stir:
		}
		pause.Reset(max(told+c.cfg.FlushEvery-c.cfg.Now(), flushDelay))
		select {
		case <-ctx.Done():
			return
		case <-c.outbox.full:
		case <-pause.C:
		}
		c.flush()
	}
}

// flush sends all pending updates to each peer.
func (c *Cluster) flush() {
	senders := c.services.flush()
	batch, since, lost := c.outbox.takeBatch()
	subtotals := c.changedLoads()
	for _, p := range c.peers.all() {
		if lost {
			p.out.dirty.Store(true)
		}
		if l := p.connected(); l != nil {
			l.Hold()
			p.changes.flush(p)
			c.sendLoads(p, subtotals)
			if len(batch) > 0 && c.shares(l) {
				c.sendDelta(p, l, batch, since)
			}
			c.acknowledge(p)
			for _, send := range senders {
				notify(send, p)
			}
			l.Flush()
		}
	}
}

// sendLoads sends a peer this node's changed loads, or all of them if it is new or missed a
// frame.
func (c *Cluster) sendLoads(p *Peer, news []byte) {
	p.mu.Lock()
	all := p.needsSubtotals
	p.mu.Unlock()
	if all {
		news = c.encodeSubtotals(c.cfg.Ledger.Subtotals(nil), true)
	}
	if news == nil {
		return
	}
	taken := p.Send(link.Urgent, wire.Subtotals, news)
	p.mu.Lock()
	p.needsSubtotals = !taken
	p.mu.Unlock()
}
