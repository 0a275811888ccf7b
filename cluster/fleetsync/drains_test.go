package fleetsync

import (
	"slices"
	"testing"
	"time"
)

// setHealth changes what a node reports of a backend, and announces the change to its peers.
func (n *testNode) setHealth(id, health string) {
	n.fleet.mu.Lock()
	n.fleet.list[slices.IndexFunc(n.fleet.list, func(b Backend) bool { return b.ID == id })].Health = health
	n.fleet.mu.Unlock()
	n.c.FleetChanged()
	time.Sleep(time.Second)
}

func TestLearnedBackendDrainsWhileAllItsSourcesDrainIt(t *testing.T) {
	inBubble(t, 36, func(w *world) {
		w.start(3, 2, func(c *Config) { c.LearnBackends = true })
		w.Eventually("together", 5*time.Second, w.Together)
		learner, first, second := w.Nodes[0], w.Nodes[1], w.Nodes[2]
		id := learner.fleet.Backends()[0].ID
		want := func(when string, drained bool) {
			t.Helper()
			list := learner.fleet.Backends()
			learner.fleet.mu.Lock()
			defer learner.fleet.mu.Unlock()
			if len(list) != 2 || !list[1].Learned || learner.fleet.drained[id] != drained {
				t.Errorf("%s, the node has %+v and drains %v, want the drain to be %t", when, list, learner.fleet.drained, drained)
			}
		}
		first.setHealth(id, healthDraining)
		second.setHealth(id, healthDraining)
		if err := learner.fleet.Remove(id); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		want("when it learns what its peers drain", true)
		if added := learner.fleet.Backends()[1]; added.Health != healthDraining {
			t.Errorf("it was added as %+v, so it could get a request before its drain", added)
		}
		for _, source := range []*testNode{first, second} {
			source.setHealth(id, "healthy")
			want("while one peer uses it", false)
			source.setHealth(id, healthDraining)
			want("when that peer drains it again", true)
		}
		learner.c.Drained(id, true)
		first.setHealth(id, "healthy")
		want("under an operator's drain", true)
	})
}
