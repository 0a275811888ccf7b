package cluster

import (
	"fmt"
	"slices"
	"testing"
	"time"
)

func (f *testFleet) FollowGroup(id, group string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.list[slices.IndexFunc(f.list, func(b Backend) bool { return b.ID == id })].Group = group
	return nil
}

func (f *testFleet) FollowLockstep(id, name string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.list[slices.IndexFunc(f.list, func(b Backend) bool { return b.ID == id })].Lockstep = name
	return nil
}

func TestOnlyALearnedBackendTakesItsPeersGroupAndLockstep(t *testing.T) {
	inBubble(t, 35, func(w *world) {
		w.start(2, 2, nil)
		w.eventually("together", 5*time.Second, w.together)
		for i, n := range w.nodes {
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
		if list := w.nodes[0].fleet.Backends(); list[0].Group != "next" || list[1].Group != "" || list[0].Lockstep != "host" || list[1].Lockstep != "" {
			t.Errorf("got %+v", list)
		}
	})
}

// countingFleet changes all settings in place but the URL and the slots, which it ignores.
type countingFleet struct {
	*testFleet
	calls int
}

func (f *countingFleet) FollowSettings(theirs Backend) (bool, error) {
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

func (w *world) addLearner(edit func(*Config)) *testNode {
	n := &testNode{w: w, name: "learner", host: w.net.Host("learner"), edit: func(c *Config) {
		c.LearnBackends = true
		edit(c)
	}}
	w.nodes = append(w.nodes, n)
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
		learner := w.addLearner(func(*Config) {}) // its fleet is no SettingsFollower
		move := func(b *Backend) { b.URL = "http://moved/" + b.ID }
		hasMoved := func(b Backend) bool { return b.URL == "http://moved/"+b.ID }
		hasStayed := func(b Backend) bool { return !hasMoved(b) }
		w.eventually("learned", 5*time.Second, learner.hasLearned(2, hasStayed))
		w.nodes[0].editBackends(move)
		w.nodes[2].editBackends(move)
		time.Sleep(2 * time.Second)
		w.eventually("unchanged while one source has the old URL", 0, learner.hasLearned(2, hasStayed))
		w.nodes[1].kill()
		w.eventually("moved once that source is dead", 10*time.Second, learner.hasLearned(2, hasMoved))
		w.nodes[2].kill()
		w.nodes[0].kill()
		w.nodes[0].restart(2)
		w.eventually("back with the restarted source", 15*time.Second, learner.hasLearned(2, hasStayed))
	})
}

func TestThousandsOfLearnedBackendsChangeOnceEach(t *testing.T) {
	const count = 2000
	inBubble(t, 37, func(w *world) {
		w.start(1, count, nil)
		fleet := new(countingFleet)
		learner := w.addLearner(func(c *Config) {
			fleet.testFleet = c.Fleet.(*testFleet)
			c.Fleet = fleet
		})
		w.eventually("learned", 5*time.Second, learner.hasLearned(count, func(Backend) bool { return true }))
		for _, weight := range []float64{2, 3, 2} {
			w.nodes[0].editBackends(func(b *Backend) {
				b.Weight = weight
				b.Slots = 7
			})
			w.eventually("followed", 2*time.Second, learner.hasLearned(count, func(b Backend) bool { return b.Weight == weight }))
		}
		time.Sleep(2 * time.Second)
		fleet.mu.Lock()
		defer fleet.mu.Unlock()
		if fleet.calls != 3*count {
			t.Errorf("three changes of %d backends took %d calls", count, fleet.calls)
		}
	})
}
