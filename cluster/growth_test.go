package cluster

import (
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/cmd/kvca/test/simtest/longtest"
)

func TestOwnerIsNodeThatHasBackend(t *testing.T) {
	longtest.SkipIfShort(t)
	inBubble(t, 100, func(w *world) {
		w.start(4, 4, nil)
		for i := 4; i < 16; i++ {
			for _, n := range w.Nodes[:2] {
				n.fleet.Add(Backend{ID: backendID(i), URL: "http://" + n.Name})
			}
		}
		w.Eventually("together", 10*time.Second, w.together)
		time.Sleep(time.Second)
		counts := make([]int, 16)
		for i := range 160 {
			b, _ := w.Nodes[i%2].reserve(16, -1)
			counts[b]++
		}
		first, second := w.Nodes[0].c.Status(), w.Nodes[1].c.Status()
		for b, n := range counts {
			owner := first.Owner(backendID(b))
			if n < 9 || n > 11 || owner != second.Owner(backendID(b)) || b >= 4 && owner > "n1" {
				t.Errorf("b%d got %d requests, want 10; its owner is %s", b, n, owner)
			}
		}
		if differs := first.Members[1].Differs; first.Degraded > 0 || !strings.Contains(differs, "b4 and 11 more have other URLs") {
			t.Errorf("%d decisions were degraded, and n1 differs in %q", first.Degraded, differs)
		}
	})
}

// receivedBytes returns what all nodes' links have received.
func (w *world) receivedBytes() (sum float64) {
	for _, n := range w.Nodes {
		families, err := n.c.cfg.Registerer.(*prometheus.Registry).Gather()
		if err != nil {
			w.T.Fatal(err)
		}
		for _, family := range families {
			for _, m := range family.Metric {
				if family.GetName() == "kvca_link_received_bytes_total" {
					sum += m.GetCounter().GetValue()
				}
			}
		}
	}
	return sum
}

func TestJoiningNodeGetsOneMapAndNewBackendNone(t *testing.T) {
	longtest.SkipIfShort(t)
	const locations = 120_000
	for _, configured := range []int{4, 0} { // without backends the node learns its peers'
		inBubble(t, 101, func(w *world) {
			w.Net.SetStreams(time.Millisecond, 0)
			w.learns = true
			w.start(4, 4, func(c *Config) { c.Registerer = prometheus.NewRegistry() })
			w.Eventually("together", 10*time.Second, w.together)
			joiner := w.Nodes[3]
			joiner.kill()
			for i := range locations / 1000 {
				w.Nodes[0].learn(i%4, path(uint64(i), 1000))
				w.Nodes[0].locs.Announce(0, 0, path(uint64(1000+i), 50), 0)
				time.Sleep(50 * time.Millisecond)
			}
			joiner.restart(configured)
			before := w.receivedBytes()
			w.Eventually("together", 10*time.Second, w.together)
			w.Eventually("same maps when ready", 0, w.sameMaps)
			time.Sleep(3 * time.Second)
			joined := w.receivedBytes()
			w.Nodes[0].fleet.Add(Backend{ID: "new", URL: "http://new"})
			time.Sleep(2 * time.Second)
			join, add := (joined-before)/(8*locations), (w.receivedBytes()-joined)/(8*locations)
			if join > 1.6 || add > 0.3 {
				t.Errorf("the join moved %.2f maps and the new backend %.2f, want 1 and 0, and some digests", join, add)
			}
		})
	}
}

func TestBackendAddedLateGetsItsLocations(t *testing.T) {
	longtest.SkipIfShort(t)
	inBubble(t, 102, func(w *world) {
		w.startFronts(3, 1, time.Millisecond)
		w.Nodes[2].fleet.Add(Backend{ID: "b1"})
		w.Nodes[2].learn(1, path(1, 30))
		time.Sleep(time.Second)
		w.Nodes[0].fleet.Add(Backend{ID: "b1"})
		time.Sleep(300 * time.Millisecond)
		if got := w.Nodes[0].matched(1, path(1, 30)); got != 30 {
			t.Errorf("the node knows %d of the backend's 30 blocks", got)
		}
	})
}

func TestNewBackendHasLoadOfAllNodesAtOnce(t *testing.T) {
	inBubble(t, 103, func(w *world) {
		w.startFronts(3, 0, time.Millisecond)
		for _, n := range w.Nodes {
			n.c.Open(0, backendID(0)) // the backend is in no node's roster yet
			n.reserve(1, -1)
		}
		time.Sleep(2 * defaultFlush)
		w.Eventually("loads agree", 0, func() string { return w.loadsAgree(1) })
	})
}
