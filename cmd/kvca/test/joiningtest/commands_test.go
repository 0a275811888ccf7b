package joiningtest

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"strings"
	"testing"
	"time"

	"kvca/cmd/kvca/test/nodetest"
)

func (g *gateway) add(entry settings) {
	g.w.t.Helper()
	body, _ := json.Marshal(entry)
	if status, text := g.call(http.MethodPost, nodetest.AdminPort+"/backends", adminToken, strings.NewReader(string(body))); status/100 != 2 {
		g.w.t.Fatal(status, text)
	}
	time.Sleep(time.Second)
}

func withWeight(entry settings, weight int) settings {
	entry = maps.Clone(entry)
	entry["weight"] = weight
	return entry
}

// wantWeights checks the backends and their weights on all nodes. want has the form "e1:1 e2:3".
func (w *world) wantWeights(when, want string) {
	w.t.Helper()
	time.Sleep(editTime)
	for _, g := range w.running() {
		weights := make(map[string]float64)
		for _, b := range g.status().Backends {
			weights[b.ID] = b.Weight
		}
		if got := fmt.Sprint(weights); got != "map["+want+"]" {
			w.t.Errorf("%s, %s has %s, want %s", when, g.name, got, want)
		}
	}
}

// roll starts or restarts b and then a with these backends, as a StatefulSet does.
func (w *world) roll(backends ...settings) {
	for _, name := range []string{"b", "a"} {
		if g := w.nodes[name]; g != nil {
			g.leave()
			time.Sleep(time.Second)
		}
		w.startReady(name, settings{"backend": backends})
		time.Sleep(time.Second)
	}
}

func TestFileTakesOverABackendThatTheAdminAPIAdded(t *testing.T) {
	for _, kind := range []string{"configuration", "discovery file"} {
		inWorld(t, 50, func(w *world) {
			e := w.engines("e1", "e2")
			list := func(backends ...settings) settings {
				if kind == "configuration" {
					return settings{"backend": backends}
				}
				return settings{"discover": []string{"file:" + w.write("found.yaml", backends)}}
			}
			w.startReady("a", list(e[0]))
			w.startReady("b", settings{"backend": e[:1]})
			w.startReady("c", nil).add(e[1])
			w.configure("a", list(e[0], withWeight(e[1], 3)))
			time.Sleep(editTime)
			w.wantWeights("listed in the "+kind, "e1:1 e2:3")
			w.nodes["a"].kill()
			time.Sleep(10 * time.Second)
			w.nodes["b"].wantBackends("while the node that lists it is down", "e1 e2")
			w.startReady("a", list(e[0], withWeight(e[1], 3)))
			w.configure("a", list(e[0]))
			time.Sleep(editTime)
			w.wantWeights("taken out of the "+kind, "e1:1")
		})
	}
}

func TestAdminChangesSurviveRestartsUntilTheFilesMatchThem(t *testing.T) {
	inWorld(t, 51, func(w *world) {
		e := w.engines("e1", "e2", "e3")
		w.roll(e[0], e[1])
		c := w.startReady("c", nil)
		c.add(e[2])
		c.admin(http.MethodPost, "/backends/e2/drain", nil)
		c.admin(http.MethodDelete, "/backends/e2", nil)
		w.roll(e[0], e[1])
		w.wantWeights("after a rollout of the same files", "e1:1 e3:1")
		w.roll(e[0], withWeight(e[2], 3))
		w.wantWeights("once the files agree", "e1:1 e3:3")
		w.roll(e[0], e[1])
		w.wantWeights("after a rollout that undoes both", "e1:1 e2:1")
		if health := c.status().Backends[1].Health; health != "healthy" {
			t.Errorf("the backend that is listed again is %s", health)
		}

		c.add(e[2])
		c.admin(http.MethodDelete, "/backends/e3", nil)
		w.roll(e...)
		w.wantWeights("after a rollout lists one that was added and removed", "e1:1 e2:1 e3:1")
	})
}

func TestRemovalLastsWhileANodeThatListsTheBackendIsDown(t *testing.T) {
	inWorld(t, 52, func(w *world) {
		e := w.engines("e1", "e2")
		w.roll(e...)
		c := w.startReady("c", nil)
		c.admin(http.MethodDelete, "/backends/e2", nil)
		w.configure("b", settings{"backend": e[:1]})
		time.Sleep(editTime)
		w.nodes["a"].kill()
		time.Sleep(10 * time.Second)
		w.startReady("a", settings{"backend": e})
		w.wantWeights("after its restart", "e1:1")

		w.nodes["a"].kill()
		w.startReady("successor", settings{"backend": e[:1]})
		time.Sleep(20 * time.Second)
		w.nodes["successor"].leave()
		w.startReady("successor", settings{"backend": e})
		time.Sleep(time.Second)
		c.wantBackends("once its successor lists it anew", "e1 e2")
	})
}

func TestAddingAListedBackendOverridesTheFilesOnlyIfItsSettingsDiffer(t *testing.T) {
	inWorld(t, 53, func(w *world) {
		e := w.engines("e1", "e2")
		w.roll(e...)
		c := w.startReady("c", nil)
		c.admin(http.MethodDelete, "/backends/e2", nil)
		c.add(withWeight(e[1], 5))
		w.roll(e...)
		w.wantWeights("after a rollout of the same files", "e1:1 e2:5")
		c.admin(http.MethodDelete, "/backends/e2", nil)
		c.add(e[1])
		w.wantWeights("added as the files have it", "e1:1 e2:1")
		w.roll(e[0])
		w.wantWeights("taken out of the files", "e1:1")
	})
}
