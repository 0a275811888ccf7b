package cluster

import (
	"testing"
	"time"
)

func TestDrainedBackendThatANodeHasRemovedIsNotLearnedAgain(t *testing.T) {
	inBubble(t, 36, func(w *world) {
		w.start(2, 2, func(c *Config) { c.LearnBackends = true })
		w.eventually("together", 5*time.Second, w.together)
		setHealth := func(n *testNode, health string) {
			n.fleet.mu.Lock()
			n.fleet.list[0].Health = health
			n.fleet.mu.Unlock()
			n.c.FleetChanged()
			time.Sleep(time.Second)
		}
		first, peer := w.nodes[0], w.nodes[1]
		setHealth(first, healthDraining)
		setHealth(peer, healthDraining)
		if err := first.fleet.Remove(first.fleet.Backends()[0].ID); err != nil {
			t.Fatal(err)
		}
		first.c.FleetChanged()
		time.Sleep(time.Second)
		if list := first.fleet.Backends(); len(list) != 1 {
			t.Errorf("while the peer still drains it, the node has %+v", list)
		}
		setHealth(peer, "healthy")
		if list := first.fleet.Backends(); len(list) != 2 {
			t.Errorf("once the peer uses it again, the node has %+v", list)
		}
	})
}
