package joiningtest

import (
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

func TestSettingsAndBackendsOutliveTheirSourceAndArePassedOn(t *testing.T) {
	inWorld(t, 20, func(w *world) {
		file := settings{"backend": w.engines("e1", "e2"), "keys_file": w.keys("acme"), "alias": settings{"gpt": "m"}}
		a := w.startReady("a", file)
		b := w.startReady("b", nil)
		a.kill()
		time.Sleep(10 * time.Second)
		c := w.start("c", nil)
		c.wantChat("acme", "gpt", 200)
		if problem := c.finding("no_live_source"); problem != "" {
			t.Errorf("reported while the node may only be restarting: %s", problem)
		}
		b.leave()
		time.Sleep(40 * time.Second)
		c.wantChat("acme", "gpt", 200)
		c.wantChat("", "m", 401)
		w.wantIn("the finding", c.finding("no_live_source"), "the backends (e1, e2)", "the settings", "from a")

		a = w.start("a", nil) // restarted without its flags
		a.wantChat("acme", "gpt", 200)
		a.leave()
		delete(file, "keys_file")
		w.startReady("a", file)
		time.Sleep(5 * time.Second)
		c.wantChat("", "m", 401)
		if problem := c.finding("no_live_source"); problem != "" {
			t.Errorf("beside a source without keys: %q", problem)
		}
	})
}

func TestBackendsStayWhileDiscoveryFailsAfterARestart(t *testing.T) {
	inWorld(t, 21, func(w *world) {
		engines := w.engines("e1", "e2", "e3")
		file := settings{"backend": engines[:1], "discover": []string{"file:" + w.write("found.yaml", engines[1:])}}
		a := w.startReady("a", file)
		b := w.startReady("b", nil)
		a.leave()
		w.write("found.yaml", "not: [a list")
		w.start("a", file)
		for range 100 {
			b.wantBackends("while discovery fails", "e1 e2 e3")
			time.Sleep(100 * time.Millisecond)
		}
		w.startReady("c", nil).wantBackends("at its start", "e1 e2 e3")
		w.write("found.yaml", engines[2:])
		time.Sleep(editTime)
		for _, g := range w.running() {
			g.wantBackends("once discovery has answered", "e1 e3")
		}
	})
}

func TestRestartWithOnlyDeadEnginesRemovesNoBackendAndIsNotReady(t *testing.T) {
	inWorld(t, 29, func(w *world) {
		engines := w.engines("e1", "e2")
		file := settings{"discover": []string{"file:" + w.write("found.yaml", engines[:1])}}
		a := w.startReady("a", file)
		b := w.startReady("b", nil)
		a.kill()
		w.write("found.yaml", []settings{{"id": "typo", "url": engines[1]["url"].(string) + ":81"}})
		a = w.start("a", file)
		for range 100 {
			b.wantChat("", "m", 200)
			time.Sleep(100 * time.Millisecond)
		}
		w.wantIn("the reason", a.status().NotReady, "none of its backends is healthy")
		a.leave()
		time.Sleep(5 * time.Second)
		b.wantBackends("once that run is stopped", "e1")
		w.write("found.yaml", engines[1:])
		w.startReady("a", file)
		time.Sleep(time.Second)
		b.wantBackends("once the source has a working engine", "e2")
	})
}

func TestEnginesThatHaveNeverWorkedOutliveTheirSourceToo(t *testing.T) {
	inWorld(t, 30, func(w *world) {
		loading := func(id string) settings {
			return settings{"backend": []string{id + "=http://" + w.network.Host(id).IP().String()}}
		}
		a := w.startReady("a", loading("e1"))
		b := w.startReady("b", nil)
		w.configure("a", loading("e2"))
		time.Sleep(editTime)
		a.kill()
		time.Sleep(10 * time.Second)
		b.wantBackends("after the source is gone", "e2")
		w.startReady("a", loading("e3"))
		time.Sleep(time.Second)
		b.wantBackends("after its restart", "e3")
	})
}

// Nodes a and b list the same backends, so a's edit also replaces the list of the departed b. The
// backend that only d has listed stays.
func TestEditReplacesOnlyTheDepartedNodesListThatItOverlapped(t *testing.T) {
	inWorld(t, 22, func(w *world) {
		engines := w.engines("e1", "e2", "e3", "e4")
		w.startReady("a", settings{"backend": engines[:2]})
		b := w.startReady("b", settings{"backend": engines[:2]})
		other := w.startReady("d", settings{"backend": engines[3:]})
		c := w.startReady("c", nil)
		b.leave()
		other.kill()
		time.Sleep(10 * time.Second)
		w.configure("a", settings{"backend": engines[2:3]})
		time.Sleep(time.Minute)
		c.wantBackends("after the edit", "e3 e4")
		w.wantIn("the finding", c.finding("no_live_source"), "(e4)", "from d")
		c.admin(http.MethodDelete, "/backends/e4", nil)
		time.Sleep(time.Second)
		c.wantBackends("after the advised removal", "e3")
		if problem := c.finding("no_live_source"); problem != "" {
			t.Errorf("after the advised removal: %s", problem)
		}
	})
}

func TestBackendAddedByCommandDoesNotReplaceLearnedBackends(t *testing.T) {
	inWorld(t, 23, func(w *world) {
		a := w.startReady("a", settings{"backend": w.engines("e1")})
		b := w.startReady("b", nil)
		c := w.startReady("c", nil)
		body := `{"id":"added","url":"` + w.engine("added", "m", "")["url"].(string) + `"}`
		if status, text := a.call(http.MethodPost, ":8081/backends", adminToken, strings.NewReader(body)); status/100 != 2 {
			t.Fatal(status, text)
		}
		time.Sleep(time.Second)
		a.leave()
		a = w.start("a", nil)
		time.Sleep(10 * time.Second)
		for _, g := range []*gateway{a, b, c} {
			g.wantBackends("after a restart without flags", "added e1")
		}
	})
}

func TestNodeThatMissedAnEditLearnsItFromAPeer(t *testing.T) {
	inWorld(t, 24, func(w *world) {
		engines := w.engines("e1", "e2", "e3")
		a := w.startReady("a", settings{"backend": engines[:2], "keys_file": w.keys("acme")})
		b := w.startReady("b", nil)
		c := w.startReady("c", nil)
		w.network.Partition([]string{"b"})
		moved := maps.Clone(engines[2])
		moved["id"] = "e2"
		w.configure("a", settings{"backend": []settings{moved}, "keys_file": w.keys("beta"), "alias": settings{"gpt": "m"}})
		time.Sleep(10 * time.Second)
		a.kill()
		time.Sleep(10 * time.Second)
		w.network.Heal()
		time.Sleep(15 * time.Second)
		for _, g := range []*gateway{b, c} {
			g.wantChat("acme", "m", 401)
			g.wantChat("beta", "gpt", 200)
			g.wantBackends("after the partition", "e2")
		}
		if visits := w.takeVisits(); slices.ContainsFunc(visits, func(v visit) bool { return v.engine != "e3" }) {
			t.Errorf("want the backend's new URL, got %+v", visits)
		}
	})
}

func TestStartingNodeUsesNoDrainedOrRemovedBackend(t *testing.T) {
	for _, kind := range []string{"listed", "discovered", "learned"} {
		inWorld(t, 25, func(w *world) {
			engines := w.engines("kept", "drained", "removed")
			own := map[string]settings{"listed": {"backend": engines}, "discovered": {"discover": []string{"file:" + w.write("found.yaml", engines)}}}[kind]
			a := w.startReady("a", settings{"backend": engines})
			a.admin(http.MethodPost, "/backends/drained/drain", nil)
			a.admin(http.MethodDelete, "/backends/removed", nil)
			time.Sleep(10 * time.Second) // by now, gossip no longer repeats these commands
			b := w.start("b", own)
			var clients sync.WaitGroup
			for i := range 40 {
				clients.Go(func() {
					time.Sleep(time.Duration(i) * 5 * time.Millisecond)
					b.chat("", "m")
				})
			}
			clients.Wait()
			visits := w.takeVisits()
			if len(visits) < 35 || slices.ContainsFunc(visits, func(v visit) bool { return v.engine != "kept" }) {
				t.Errorf("with %s backends, %d requests went to %+v", kind, len(visits), slices.Compact(visits))
			}
		})
	}
}

func TestUndrainAtAStartingNodeWinsOverTheClustersDrain(t *testing.T) {
	inWorld(t, 26, func(w *world) {
		file := settings{"backend": w.engines("e1")}
		a := w.startReady("a", file)
		for _, command := range []string{"drain", "undrain", "drain"} {
			a.admin(http.MethodPost, "/backends/e1/"+command, nil)
		}
		time.Sleep(10 * time.Second)
		w.network.SetStreams(20*time.Millisecond, 0) // the command arrives before the node hears from its peers
		w.start("b", file).admin(http.MethodPost, "/backends/e1/undrain", nil)
		time.Sleep(5 * time.Second)
		if health := a.status().Backends[0].Health; health != "healthy" {
			t.Errorf("the backend is %s", health)
		}
	})
}

func TestNodeIsNotReadyWhileAnEngineOfAModelRefusesItsKey(t *testing.T) {
	inWorld(t, 27, func(w *world) {
		guarded := func(id, model string) settings {
			entry := w.engine(id, model, "engine-key")
			entry["api_key_file"] = w.write("engine.key", "engine-key")
			return entry
		}
		backends := []settings{w.engine("open", "m", ""), guarded("same", "m")}
		w.startReady("a", settings{"backend": backends, "keys_file": w.keys("acme")})
		b := w.startReady("b", nil) // it can't use one engine, but still has every model

		large := guarded("large", "large")
		w.configure("a", settings{"backend": append(backends, large), "keys_file": w.keys("acme")})
		time.Sleep(10 * time.Second)
		w.wantIn("the running node's summary", b.status().Summary.Text, "Fault", `the model "large"`)
		c := w.start("c", nil)
		for range 100 {
			if c.isReady() {
				t.Fatal("a new node is ready without the model")
			}
			time.Sleep(100 * time.Millisecond)
		}
		w.wantIn("the reason", c.status().NotReady, `the model "large"`, "--learn-backends")
		if !b.isReady() {
			t.Error("an edit has taken a running node out of service")
		}

		c.leave()
		c = w.startReady("c", settings{"backend": []settings{large}, "learn_backends": true, "learn_settings": true})
		c.wantChat("acme", "large", 200)
		c.wantChat("acme", "m", 200)
		c.wantChat("", "m", 401)
	})
}

func TestStatusNamesANodeThatHasNeverReachedItsJoinAddress(t *testing.T) {
	inWorld(t, 28, func(w *world) {
		file := settings{"backend": w.engines("e1")}
		w.seeds = []string{"alone"}
		alone := w.startReady("alone", file)
		w.seeds = []string{"a", "b"}
		b := w.startReady("b", file)
		b.wantWell()
		time.Sleep(30 * time.Second)
		w.wantIn("the summary", b.status().Summary.Text, "Warning: b has never reached", w.network.Host("a").IP().String()+":7946", "refused")
		alone.wantWell()

		w.startReady("a", file).leave()
		time.Sleep(time.Minute)
		if problem := b.finding("not_joined"); problem != "" {
			t.Errorf("after it has had a peer: %s", problem)
		}
	})
}

func TestAReloadChangesJoin(t *testing.T) {
	inWorld(t, 29, func(w *world) {
		w.seeds = []string{"a"}
		w.startReady("a", settings{"backend": w.engines("e1")})
		w.seeds = []string{"mistyped"}
		b := w.start("b", nil)
		time.Sleep(time.Minute)
		b.reconfigure(settings{"join": w.nodes["a"].file["join"]})
		w.await("b has joined", 2*editTime, func() bool { return b.backendIDs() == "e1" })
		time.Sleep(quietTime)
		b.wantWell()
	})
}
