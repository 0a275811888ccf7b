package fleetsync

import (
	"fmt"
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
		w.Eventually("together", 5*time.Second, w.Together)
		for _, step := range []struct {
			node    int
			command string
		}{{0, CommandPaused}, {1, CommandRunning}, {2, CommandPaused}, {1, ""}, {2, CommandRunning}, {2, ""}} {
			n := w.Nodes[step.node]
			n.fleet.mu.Lock()
			n.fleet.list[0].Command = step.command
			n.fleet.mu.Unlock()
			n.c.FleetChanged()
			time.Sleep(time.Second)
		}
		own := w.Nodes[0].fleet
		own.mu.Lock()
		defer own.mu.Unlock()
		if want := []string{CommandRunning, CommandPaused, CommandRunning, ""}; !slices.Equal(own.commands, want) {
			t.Errorf("followed %q, want %q", own.commands, want)
		}
	})
}

// awaitRole waits until the node's first backend has a role, and the role changes wait for certain
// nodes. want has both, as in "prefill map[b0:[n2]]".
func (n *testNode) awaitRole(want string) {
	n.w.T.Helper()
	n.w.Eventually(n.Name+" has "+want, time.Minute, func() string {
		n.fleet.mu.Lock()
		defer n.fleet.mu.Unlock()
		if got := fmt.Sprintf("%s %v", n.fleet.list[0].Role, n.fleet.roleWaits); got != want {
			return got
		}
		return ""
	})
}

func TestARoleWaitsUntilAllMembersHaveIt(t *testing.T) {
	inBubble(t, 41, func(w *world) {
		w.start(3, 1, nil)
		learner := w.add("learner", func(c *Config) { c.LearnBackends = true })
		learner.run(0)
		w.have(t, "b0")
		for _, n := range w.Nodes[:2] {
			n.fleet.SetRole("b0", BackendRole{Role: "prefill"})
		}
		w.Nodes[0].awaitRole("prefill map[b0:[n2]]")
		w.Nodes[2].Kill()
		w.Nodes[0].awaitRole("prefill map[]")
		learner.awaitRole("prefill map[]")
	})
}

func (f *testFleet) Suspect(id string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.suspected = append(f.suspected, id)
}

func TestBackendIsSuspectedOnceForEachPeerThatFindsItUnhealthy(t *testing.T) {
	inBubble(t, 35, func(w *world) {
		w.start(3, 1, nil)
		w.Eventually("together", 5*time.Second, w.Together)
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
			n, own := w.Nodes[step.node], w.Nodes[0].fleet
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
