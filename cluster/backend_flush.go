package cluster

import "kvca/state"

// Flushed starts a new generation of a backend on all nodes, because this node has had its cache
// cleared. Unlike a restart, no peer can have reported that already.
func (c *Cluster) Flushed(s state.Slot) {
	if e := c.backends.atSlot(s); e != nil {
		e.adopted.Store(0)
	}
	c.Restarted(s)
}
