package cluster

import (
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
