package cluster

import (
	"strings"
	"testing"
	"time"
)

// addNode starts one more node. Links that it dials to slow come up after delay; nodes dial those
// whose names sort after their own.
func (w *world) addNode(name string, backends int, slow *testNode, delay time.Duration) *testNode {
	n := &testNode{w: w, Process: w.NewProcess(name)}
	opens := time.Now().Add(delay)
	n.edit = func(c *Config) {
		c.Dial = lateDial(c.Dial, func(addr string) time.Duration {
			if strings.HasPrefix(addr, slow.Host.IP().String()+":") {
				return time.Until(opens)
			}
			return 0
		})
	}
	w.Nodes = append(w.Nodes, n)
	n.run(backends)
	return n
}

// startKnowing starts one node whose block map has path(1, 50) for its first backend.
func (w *world) startKnowing() *testNode {
	w.start(1, 2, nil)
	w.Eventually("ready", time.Second, w.together)
	w.Nodes[0].learn(0, path(1, 50))
	return w.Nodes[0]
}

// expectReadyWithMap fails unless the node knows the chain of startKnowing when it becomes ready.
func (w *world) expectReadyWithMap(n *testNode) {
	w.T.Helper()
	for !n.c.Ready() {
		time.Sleep(time.Millisecond)
	}
	if got := n.matched(0, path(1, 50)); got != 50 {
		w.T.Errorf("%s is ready after %v with %d of 50 blocks", n.Name, n.c.cfg.Now(), got)
	}
}

func TestNodeDoesNotRelyOnTheMapOfAStartingPeer(t *testing.T) {
	inBubble(t, 110, func(w *world) {
		old := w.startKnowing()
		first := w.addNode("a", 2, old, time.Second)
		w.addNode("b", 2, old, time.Second)
		w.expectReadyWithMap(first)
	})
}

func TestNodeDoesNotRelyOnTheMapOfAPeerThatTimedOut(t *testing.T) {
	inBubble(t, 111, func(w *world) {
		old := w.startKnowing()
		w.addNode("a", 2, old, time.Hour)
		time.Sleep(readyAfter + time.Second)
		w.expectReadyWithMap(w.addNode("b", 2, old, time.Second))
	})
}

func TestNodeIsReadyOnlyWithLocationsOfDiscoveredBackends(t *testing.T) {
	inBubble(t, 112, func(w *world) {
		w.startKnowing()
		discovered := make(chan struct{})
		n := &testNode{w: w, Process: w.NewProcess("n1"), edit: func(c *Config) { c.FleetKnown = discovered }}
		w.Nodes = append(w.Nodes, n)
		n.run(0)
		time.Sleep(2 * time.Second)
		n.fleet.Add(Backend{ID: backendID(0)})
		close(discovered)
		w.expectReadyWithMap(n)
	})
}

func TestNodesThatAllStartTogetherDoNotWait(t *testing.T) {
	inBubble(t, 113, func(w *world) {
		w.start(5, 2, nil)
		w.Eventually("together", readyAfter/2, w.together)
	})
}

func TestNewNodeGetsTheMapOfFullCachesAfterAnIdlePeriod(t *testing.T) {
	inBubble(t, 114, func(w *world) {
		old := w.startKnowing()
		old.m.SetMirror(old.fleet.number(backendID(0)), 50)
		time.Sleep(5 * time.Minute)
		w.expectReadyWithMap(w.addNode("a", 1, old, 0))
	})
}
