package fleetsync

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
)

func TestOnlyALearnedBackendTakesItsPeersGroupAndLockstep(t *testing.T) {
	inBubble(t, 35, func(w *world) {
		w.start(2, 2, nil)
		w.Eventually("together", 5*time.Second, w.Together)
		for i, n := range w.Nodes {
			n.fleet.mu.Lock()
			for j := range n.fleet.list {
				n.fleet.list[j].Group = []string{"", "next"}[i]
				n.fleet.list[j].Lockstep = []string{"", "host"}[i]
			}
			n.fleet.list[0].Learned = i == 0
			n.fleet.mu.Unlock()
			n.c.FleetChanged()
		}
		time.Sleep(time.Second)
		if list := w.Nodes[0].fleet.Backends(); list[0].Group != "next" || list[1].Group != "" || list[0].Lockstep != "host" || list[1].Lockstep != "" {
			t.Errorf("got %+v", list)
		}
	})
}

// FollowSettings updates all settings in place except the URL and the slots, which it ignores.
func (f *testFleet) FollowSettings(theirs Backend) (bool, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.calls++
	own := &f.list[slices.IndexFunc(f.list, func(b Backend) bool { return b.ID == theirs.ID })]
	if own.URL != theirs.URL {
		return false, nil
	}
	theirs.Slots = own.Slots
	*own = theirs
	f.n.c.FleetChanged()
	return true, nil
}

func (w *world) addLearner() *testNode {
	n := w.add("learner", func(c *Config) { c.LearnBackends = true })
	n.run(0)
	return n
}

func (n *testNode) editBackends(edit func(*Backend)) {
	n.fleet.mu.Lock()
	for i := range n.fleet.list {
		edit(&n.fleet.list[i])
	}
	n.fleet.mu.Unlock()
	n.c.FleetChanged()
}

// hasLearned is a condition for world.eventually.
func (n *testNode) hasLearned(count int, isRight func(Backend) bool) func() string {
	return func() string {
		list := n.fleet.Backends()
		if i := slices.IndexFunc(list, func(b Backend) bool { return !b.Learned || !isRight(b) }); i >= 0 {
			return fmt.Sprintf("%+v", list[i])
		}
		if len(list) != count {
			return fmt.Sprint(len(list), " backends")
		}
		return ""
	}
}

func TestLearnedBackendWaitsUntilItsSourcesAgree(t *testing.T) {
	inBubble(t, 36, func(w *world) {
		w.start(3, 2, nil)
		learner := w.addLearner()
		move := func(b *Backend) { b.URL = "http://moved/" + b.ID }
		hasMoved := func(b Backend) bool { return b.URL == "http://moved/"+b.ID }
		hasStayed := func(b Backend) bool { return !hasMoved(b) }
		w.Eventually("learned", 5*time.Second, learner.hasLearned(2, hasStayed))
		w.Nodes[0].editBackends(move)
		w.Nodes[2].editBackends(move)
		time.Sleep(2 * time.Second)
		w.Eventually("unchanged while one source has the old URL", 0, learner.hasLearned(2, hasStayed))
		w.Nodes[1].Kill()
		w.Eventually("moved once that source is dead", 10*time.Second, learner.hasLearned(2, hasMoved))
		w.Nodes[2].Kill()
		w.Nodes[0].Kill()
		w.Nodes[0].restart(2)
		w.Eventually("back with the restarted source", 15*time.Second, learner.hasLearned(2, hasStayed))
	})
}

func TestThousandsOfLearnedBackendsChangeOnceEach(t *testing.T) {
	const count = 2000
	inBubble(t, 37, func(w *world) {
		w.start(1, count, nil)
		learner := w.addLearner()
		fleet := learner.fleet
		w.Eventually("learned", 5*time.Second, learner.hasLearned(count, func(Backend) bool { return true }))
		for _, weight := range []float64{2, 3, 2} {
			w.Nodes[0].editBackends(func(b *Backend) {
				b.Weight = weight
				b.Slots = 7
			})
			w.Eventually("followed", 2*time.Second, learner.hasLearned(count, func(b Backend) bool { return b.Weight == weight }))
		}
		time.Sleep(2 * time.Second)
		fleet.mu.Lock()
		defer fleet.mu.Unlock()
		if fleet.calls != 3*count {
			t.Errorf("three changes of %d backends took %d calls", count, fleet.calls)
		}
	})
}

func TestBackendsAndDrainsAreLearned(t *testing.T) {
	inBubble(t, 9, func(w *world) {
		w.start(1, 3, nil)
		n0 := w.Nodes[0]
		n := w.add("learner", func(c *Config) { c.LearnBackends = true })
		n.run(0)
		w.Eventually("learned", 5*time.Second, func() string {
			if got := n.fleet.Backends(); len(got) != 3 || !got[0].Learned {
				return fmt.Sprintf("%+v", got)
			}
			return ""
		})
		n0.c.Drained("b1", true)
		w.Eventually("drained", 2*time.Second, func() string {
			n.fleet.mu.Lock()
			defer n.fleet.mu.Unlock()
			if !n.fleet.drained["b1"] {
				return "not drained"
			}
			return ""
		})
		n0.fleet.Remove("b2")
		w.Eventually("removed", 2*time.Second, func() string {
			if got := n.fleet.Backends(); len(got) != 2 {
				return fmt.Sprintf("%+v", got)
			}
			return ""
		})
	})
}

func TestLearnedBackendsOutliveTheNodeThatSharedThem(t *testing.T) {
	longtest.SkipIfShort(t)
	inBubble(t, 11, func(w *world) {
		learns := func(c *Config) { c.LearnBackends = true }
		w.start(1, 3, nil)
		for _, name := range []string{"n1", "n2"} {
			n := w.add(name, learns)
			n.run(0)
		}
		learned := func() string {
			for _, n := range w.Nodes[1:] {
				if got := len(n.fleet.Backends()); got != 3 {
					return fmt.Sprintf("%s knows %d backends", n.Name, got)
				}
			}
			return ""
		}
		w.Eventually("learned", 5*time.Second, learned)
		w.Nodes[0].Kill()
		time.Sleep(time.Minute)
		w.Nodes[1].c.FleetChanged()
		time.Sleep(time.Second)
		if why := learned(); why != "" {
			t.Errorf("a minute after the giver died %s", why)
		}
		w.Nodes[0].restart(2)
		w.Eventually("what the giver has no more is gone", 10*time.Second, func() string {
			for _, n := range w.Nodes[1:] {
				if got := len(n.fleet.Backends()); got != 2 {
					return fmt.Sprintf("%s knows %d backends", n.Name, got)
				}
			}
			return ""
		})
	})
}

func TestStatusReportsWhichSettingsDiffer(t *testing.T) {
	inBubble(t, 12, func(w *world) {
		w.start(2, 1, nil)
		for _, n := range w.Nodes {
			n.c.Settings.SetSettings(map[string]string{"policy": "cost", "ttl": n.Name})
		}
		w.Eventually("told", 5*time.Second, func() string {
			for _, m := range w.Nodes[0].Core.Status().Members[1:] {
				if m.Differs != "ttl n1, here n0" {
					return fmt.Sprintf("it says %q", m.Differs)
				}
			}
			return w.Together()
		})
	})
}
