package cluster

import (
	"context"
	"time"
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
		case <-c.flushDue:
		}
		pause.Reset(max(told+c.cfg.FlushEvery-c.cfg.Now(), flushDelay))
		select {
		case <-ctx.Done():
			return
		case <-c.blocks.outbox.full:
		case <-pause.C:
		}
		c.flush()
	}
}

// flush sends all pending updates to each peer.
func (c *Cluster) flush() {
	senders := c.services.flush()
	batch, since, lost := c.blocks.outbox.takeBatch()
	subtotals := c.loads.changedLoads()
	for _, p := range c.peers.all() {
		if lost {
			p.out.dirty.Store(true)
		}
		if l := p.connected(); l != nil {
			l.Hold()
			p.changes.flush(p)
			c.loads.sendLoads(p, subtotals)
			if len(batch) > 0 && c.shares(l) {
				c.blocks.sendDelta(p, l, batch, since)
			}
			c.blocks.acknowledge(p)
			for _, send := range senders {
				notify(send, p)
			}
			l.Flush()
		}
	}
}
