package queue

import (
	"context"
	"testing"
	"time"

	"kvca/bench/simtest"
)

type fleetWithView struct {
	Fleet
	view View
}

func (f fleetWithView) View(string) View { return f.view }

func TestNodeLeavesASchedulerThatLacksItsEngines(t *testing.T) {
	for name, c := range map[string]struct {
		scheduler View
		isServed  bool
	}{
		"it lacks many":  {View{WithHealth: 2, LacksMany: true}, true},
		"it lacks a few": {View{WithHealth: 2}, false},
		"both lack them": {View{WithHealth: 1, LacksMany: true}, false},
	} {
		simtest.Test(t, func(t *testing.T) {
			s := newQueueCluster(2, 1, time.Millisecond)
			s.nodes[0].fleet = fleetWithView{s.nodes[0].fleet, c.scheduler}
			s.nodes[1].fleet = fleetWithView{s.nodes[1].fleet, View{WithHealth: 1}}
			defer s.close(t)
			go s.nodes[0].Enter(t.Context(), "p", Waiter{}, func() int { return 0 }) // the backlog that it finds no room for
			time.Sleep(time.Second)
			visit := func() bool {
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()
				_, err := s.visit(ctx, 1, Waiter{}, 0)
				return err == nil
			}
			if visit() {
				t.Errorf("%s: a node has left its scheduler after a moment", name)
			}
			time.Sleep(disagreeFor)
			for i := range 3 {
				if isServed := visit(); isServed != c.isServed {
					t.Errorf("%s: request %d is served within a second: %v, want %v", name, i, isServed, c.isServed)
				}
			}
		})
	}
}
