package cluster

import (
	"testing"
	"time"
)

func (f *testFleet) Suspect(id string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.suspected = append(f.suspected, id)
}

func TestBackendIsSuspectedOnceForEachPeerThatFindsItUnhealthy(t *testing.T) {
	inBubble(t, 35, func(w *world) {
		w.start(3, 1, nil)
		w.eventually("together", 5*time.Second, w.together)
		for _, step := range []struct {
			node   int
			health string
			want   int
		}{
			{1, "starting", 0},
			{1, "unhealthy", 1},
			{2, "draining", 1},
			{2, "unhealthy", 2},
			{1, "healthy", 2},
			{0, "unhealthy", 2},
			{1, "unhealthy", 2},
			{0, "healthy", 4},
		} {
			n, own := w.nodes[step.node], w.nodes[0].fleet
			n.fleet.mu.Lock()
			n.fleet.list[0].Health = step.health
			n.fleet.mu.Unlock()
			n.c.FleetChanged()
			time.Sleep(2 * time.Second)
			own.mu.Lock()
			if len(own.suspected) != step.want {
				t.Errorf("after %+v: suspected %v", step, own.suspected)
			}
			own.mu.Unlock()
		}
	})
}
