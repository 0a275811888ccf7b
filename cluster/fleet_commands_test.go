package cluster

import (
	"slices"
	"testing"
	"time"
)

func (f *testFleet) FollowCommand(_, command string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.commands = append(f.commands, command)
}

func TestNodeFollowsTheCommandsOfItsPeers(t *testing.T) {
	inBubble(t, 35, func(w *world) {
		w.start(3, 1, nil)
		w.eventually("together", 5*time.Second, w.together)
		for _, step := range []struct {
			node    int
			command string
		}{{0, CommandPaused}, {1, CommandRunning}, {2, CommandPaused}, {1, ""}, {2, CommandRunning}, {2, ""}} {
			n := w.nodes[step.node]
			n.fleet.mu.Lock()
			n.fleet.list[0].Command = step.command
			n.fleet.mu.Unlock()
			n.c.FleetChanged()
			time.Sleep(time.Second)
		}
		own := w.nodes[0].fleet
		own.mu.Lock()
		defer own.mu.Unlock()
		if want := []string{CommandRunning, CommandPaused, CommandRunning, ""}; !slices.Equal(own.commands, want) {
			t.Errorf("followed %q, want %q", own.commands, want)
		}
	})
}
