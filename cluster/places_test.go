package cluster

import (
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"kvca/cluster/member"
	"kvca/cmd/kvca/test/simtest/longtest"
)

// places sets the cluster's maximum number of nodes.
func places(most int) func(*Config) { return func(c *Config) { c.MaxNodes = most } }

// placedAre returns "" if all nodes agree that exactly the named nodes form the cluster. Those are
// linked and agree on the backends' owners, and every other node is alone.
func (w *world) placedAre(backends int, names ...string) string {
	slices.Sort(names)
	owners := make(map[string]string)
	for _, n := range w.Living() {
		v, want := n.c.owners.view.Load(), []string{n.Name}
		placed := slices.Contains(names, n.Name)
		if placed {
			want = names
		}
		if !slices.Equal(v.names, want) {
			return fmt.Sprintf("%s is in a cluster of %v, want %v", n.Name, v.names, want)
		}
		for i, p := range v.peers {
			if i != v.self && (p == nil || p.connected() == nil) {
				return fmt.Sprintf("%s has no link to %s", n.Name, v.names[i])
			}
		}
		if !n.c.Ready() {
			return n.Name + " is not ready"
		}
		for _, m := range n.c.Status().Members {
			if waits := m.State == member.WaitingState; m.State != "dead" && m.State != "left" && waits == slices.Contains(names, m.Name) {
				return fmt.Sprintf("%s says that %s is %s", n.Name, m.Name, m.State)
			}
		}
		for i := range backends {
			id := backendID(i)
			owner := n.c.Status().Owner(id)
			if placed && owners[id] == "" {
				owners[id] = owner
			}
			if placed && owner != owners[id] {
				return fmt.Sprintf("%s has the owners %s and %s", id, owner, owners[id])
			}
		}
	}
	return ""
}

func TestNodesBeyondMaxNodesWaitAndAreLogged(t *testing.T) {
	longtest.SkipIfShort(t)
	inBubble(t, 31, func(w *world) {
		logs := make(map[string]*lines)
		for i := range 7 {
			logs[fmt.Sprint("n", i)] = &lines{}
		}
		w.start(7, 8, func(c *Config) {
			c.MaxNodes = 5
			c.Logger = slog.New(slog.NewTextHandler(logs[c.Node], nil))
		})
		w.Eventually("the first five are the cluster", 15*time.Second, func() string { return w.placedAre(8, "n0", "n1", "n2", "n3", "n4") })
		// A node can know the first five before gossip has told it of the others.
		w.Eventually("all nodes name the waiting ones", 15*time.Second, func() string {
			for name, log := range logs {
				for _, waiting := range []string{"n5", "n6"} {
					if !strings.Contains(log.text(), `msg="node refused" node=`+waiting) {
						return fmt.Sprintf("%s does not say that %s is refused", name, waiting)
					}
				}
			}
			return ""
		})
		for name, log := range logs {
			if log.count("reason=full most=5") == 0 || log.count("--cluster-name") == 0 || log.count("near its limit of nodes") == 0 || log.count("level=ERROR") > 0 {
				t.Errorf("%s says:\n%s", name, log.text())
			}
		}
		if w.Nodes[6].reserveOne(8) < 0 {
			t.Error("a waiting node does not serve")
		}

		w.Nodes[2].kill()
		w.Eventually("the one that waited longest has the place", 20*time.Second, func() string { return w.placedAre(8, "n0", "n1", "n3", "n4", "n5") })
		w.Nodes[2].restart(8)
		time.Sleep(time.Second)
		w.Eventually("who started last waits", 20*time.Second, func() string { return w.placedAre(8, "n0", "n1", "n3", "n4", "n5") })
		w.Nodes[0].c.Leave(t.Context())
		w.Nodes[0].kill()
		w.Eventually("the next one has the place", 20*time.Second, func() string { return w.placedAre(8, "n1", "n3", "n4", "n5", "n6") })
	})
}

func (n *testNode) reserveOne(backends int) int {
	b, _ := n.reserve(backends, 0)
	return b
}

func TestHealedPartitionsAgreeOnTheMembersOfAFullCluster(t *testing.T) {
	longtest.SkipIfShort(t)
	inBubble(t, 32, func(w *world) {
		w.start(1, 8, places(4))
		even, odd := []string{"n0", "n2", "n4"}, []string{"n1", "n3", "n5"}
		w.Net.Partition(even, odd)
		for i := 1; i < 6; i++ {
			n := &testNode{w: w, Process: w.NewProcess(fmt.Sprint("n", i)), edit: places(4)}
			w.Nodes = append(w.Nodes, n)
			n.run(8)
		}
		w.Net.Partition(even, odd)
		time.Sleep(20 * time.Second)
		for _, n := range w.Nodes {
			if got := len(n.c.owners.view.Load().names); got != 3 {
				t.Fatalf("%s is in a cluster of %d, want 3 on each side", n.Name, got)
			}
		}
		w.Net.Heal()
		w.Eventually("four of six are the cluster", time.Minute, func() string { return w.placedAre(8, "n0", "n1", "n2", "n3") })
	})
}

// An older node has no limit on the cluster's size, and links with every node that it can. The
// newer nodes still agree on the members, and the older node remains one of them.
func TestAnOlderNodeStaysInAFullCluster(t *testing.T) {
	longtest.SkipIfShort(t)
	inBubble(t, 33, func(w *world) {
		w.start(6, 8, func(c *Config) {
			if c.MaxNodes = 4; c.Node == "n1" {
				c.MaxNodes = 0
			}
		})
		time.Sleep(30 * time.Second)
		older := w.Nodes[1]
		for _, n := range w.Nodes {
			want := 4
			switch n.Name {
			case "n1":
				want = 6
			case "n4", "n5":
				want = 1
			}
			if got := n.c.owners.view.Load().names; len(got) != want {
				t.Errorf("%s is in a cluster of %v, want %d", n.Name, got, want)
			}
			if p := older.c.peers.get(n.Name); want == 4 && p.connected() == nil {
				t.Errorf("the older node has no link to %s", n.Name)
			}
		}
		for range 50 {
			if b, g := older.reserve(8, 0); b < 0 || !g.Booked {
				t.Fatalf("the older node reserved %d, %+v", b, g)
			}
		}
	})
}
