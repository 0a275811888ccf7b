package fleetsync

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"kvca/cluster/member"
	"kvca/cmd/kvca/test/simtest/longtest"
)

func (n *testNode) ids() []string {
	var ids []string
	for _, b := range n.fleet.Backends() {
		ids = append(ids, b.ID)
	}
	slices.Sort(ids)
	return ids
}

// have waits until every live node has exactly these backends.
func (w *world) have(t *testing.T, want ...string) {
	t.Helper()
	w.Eventually(fmt.Sprint(want), 5*time.Second, func() string {
		for _, n := range w.Nodes {
			if n.Alive && !slices.Equal(n.ids(), want) {
				return fmt.Sprintf("%s has %v", n.Name, n.ids())
			}
		}
		return ""
	})
}

func TestAnOperatorsChangesReachEveryNode(t *testing.T) {
	longtest.SkipIfShort(t)
	inBubble(t, 31, func(w *world) {
		w.start(3, 2, nil)
		learner := w.add("learner", func(c *Config) { c.LearnBackends = true })
		learner.run(0)
		w.have(t, "b0", "b1")

		// The admin API adds the backend on its own node before it announces the change.
		added := Backend{ID: "new", URL: "http://10.0.0.9:8000", Weight: 2, Zone: "west"}
		w.Nodes[1].fleet.Add(added)
		if err := w.Nodes[1].c.Added(added); err != nil {
			t.Fatal(err)
		}
		w.have(t, "b0", "b1", "new")
		for _, b := range learner.fleet.Backends() {
			if b.ID == "new" && (b.URL != added.URL || b.Weight != 2 || b.Zone != "west") {
				t.Errorf("the learner has %+v", b)
			}
		}

		// A backend that every node has in its configuration is removed too, and no peer's roster
		// brings it back.
		w.Nodes[2].c.Removed("b1")
		w.Nodes[2].fleet.Drop("b1")
		w.have(t, "b0", "new")
		time.Sleep(30 * time.Second)
		w.have(t, "b0", "new")

		// A node that was down learns of the changes, even though its own configuration differs.
		w.Nodes[0].Kill()
		time.Sleep(5 * time.Second)
		w.Nodes[0].restart(2)
		w.have(t, "b0", "new")

		// An operator's later change on a node wins on that node.
		w.Nodes[0].fleet.Add(Backend{ID: "b1", URL: "http://b1"})
		time.Sleep(10 * time.Second)
		if got := w.Nodes[0].ids(); !slices.Contains(got, "b1") {
			t.Errorf("what was added by hand is gone: %v", got)
		}
	})
}

func TestABackendThatIsAddedAgainIsNotDrained(t *testing.T) {
	inBubble(t, 32, func(w *world) {
		w.start(2, 2, nil)
		w.Eventually("together", 5*time.Second, w.Together)
		w.Nodes[0].c.Drained("b1", true)
		drained := func(want bool) func() string {
			return func() string {
				f := w.Nodes[1].fleet
				f.mu.Lock()
				defer f.mu.Unlock()
				if f.drained["b1"] != want {
					return fmt.Sprintf("drained is %v", f.drained["b1"])
				}
				return ""
			}
		}
		w.Eventually("drained", 2*time.Second, drained(true))
		w.Nodes[0].c.Removed("b1")
		w.Nodes[0].fleet.Drop("b1")
		w.have(t, "b0")
		b := Backend{ID: "b1", URL: "http://b1"}
		w.Nodes[0].fleet.Add(b)
		if err := w.Nodes[0].c.Added(b); err != nil {
			t.Fatal(err)
		}
		w.have(t, "b0", "b1")
		w.Eventually("undrained", 2*time.Second, drained(false))
	})
}

// mentions counts the lines of a log that have the text.
type mentions struct {
	text string
	atomic.Int64
}

func (m *mentions) Write(line []byte) (int, error) {
	if bytes.Contains(line, []byte(m.text)) {
		m.Add(1)
	}
	return len(line), nil
}

func TestDrainOfARemovedBackendIsNotAnError(t *testing.T) {
	for _, gone := range []bool{true, false} {
		inBubble(t, 34, func(w *world) {
			warned := &mentions{text: "cannot apply a peer's drain"}
			w.log = slog.New(slog.NewTextHandler(warned, nil))
			w.start(2, 2, nil)
			w.Eventually("together", 5*time.Second, w.Together)
			fleet, asked := w.Nodes[1].fleet, make(chan struct{})
			refuse := func(id string) error {
				if gone { // the backend was removed between the roster and the drain
					fleet.Remove(id)
				}
				close(asked)
				return errors.New("it can't be drained")
			}
			fleet.mu.Lock()
			fleet.refuse = refuse
			fleet.mu.Unlock()
			w.Nodes[0].c.Drained("b1", true)
			<-asked
			time.Sleep(time.Second)
			if n := warned.Load(); (n == 0) != gone {
				t.Errorf("gone %v, %d warnings", gone, n)
			}
		})
	}
}

func TestABackendThatIsReplacedIsReplacedEverywhere(t *testing.T) {
	inBubble(t, 34, func(w *world) {
		w.start(3, 1, nil)
		w.Eventually("together", 5*time.Second, w.Together)
		replace := func(n *testNode, url string) {
			n.c.Removed("x")
			n.fleet.Drop("x")
			b := Backend{ID: "x", URL: url, Weight: 1}
			n.fleet.Add(b)
			if err := n.c.Added(b); err != nil {
				t.Fatal(err)
			}
		}
		everywhere := func(urls ...string) func() string {
			return func() string {
				seen := ""
				for _, n := range w.Nodes {
					for _, b := range n.fleet.Backends() {
						if b.ID == "x" {
							seen += " " + b.URL
						}
					}
				}
				for _, url := range urls {
					if seen == strings.Repeat(" "+url, len(w.Nodes)) {
						return ""
					}
				}
				return seen
			}
		}
		replace(w.Nodes[0], "http://one")
		w.Eventually("added", 5*time.Second, everywhere("http://one"))
		replace(w.Nodes[0], "http://two")
		w.Eventually("replaced", 5*time.Second, everywhere("http://two"))
		// All nodes replace the backend at the same time, and one of them wins.
		for i, n := range w.Nodes {
			replace(n, fmt.Sprint("http://at-", i))
		}
		w.Eventually("one of three", 10*time.Second, everywhere("http://at-0", "http://at-1", "http://at-2"))
	})
}

func TestABackendTooLongForAFactIsRefused(t *testing.T) {
	inBubble(t, 33, func(w *world) {
		w.start(1, 1, nil)
		err := w.Nodes[0].c.Added(Backend{ID: "x", URL: "http://" + strings.Repeat("x", member.MaxFactText)})
		if err == nil || !strings.Contains(err.Error(), "at most 512") {
			t.Errorf("told: %v", err)
		}
		if _, known := w.Nodes[0].c.orders.changes()["x"]; known {
			t.Error("a fact was made of it")
		}
	})
}
