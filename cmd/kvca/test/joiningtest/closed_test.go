package joiningtest

import (
	"maps"
	"strings"
	"testing"
	"time"
)

func TestNodeWithBackendsAndNoKeysFileLearnsOnlyTheTenants(t *testing.T) {
	inWorld(t, 6, func(w *world) {
		backends := w.engines("e1")
		w.startReady("a", settings{"backend": backends, "keys_file": w.keys("acme", "leaked"), "alias": settings{"gpt": "m"}})
		b := w.start("b", settings{"backend": backends})
		b.wantChat("", "m", 401) // its very first request
		b.wantChat("leaked", "m", 200)
		b.wantChat("acme", "gpt", 404)
		w.keys("acme")
		time.Sleep(editTime)
		b.wantChat("leaked", "m", 401)

		b.leave()
		w.start("b", settings{"backend": backends, "learn_settings": false}).wantChat("", "m", 200)
	})
}

func TestNodeWithoutKeysRejectsAnonymousClientsOnceItsClusterHasKeys(t *testing.T) {
	for name, secret := range map[string]bool{"with a secret": true, "without a secret": false} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, 6, func(w *world) {
				keyless, withKey := 401, 200
				if !secret { // without a secret, the nodes don't share their tenants
					w.common["cluster_secret_file"] = nil
					keyless, withKey = 503, 503
				}
				backends := w.engines("e1")
				a := w.startReady("a", settings{"backend": backends})
				b := w.startReady("b", settings{"backend": backends})
				b.wantChat("", "m", 200)
				a.reconfigure(settings{"keys_file": w.keys("acme")})
				time.Sleep(editTime)
				b.wantChat("", "m", keyless)
				b.wantChat("acme", "m", withKey)
				if b.isReady() != secret {
					t.Errorf("ready: %t", !secret)
				}
			})
		})
	}
}

// wantClosed checks for some seconds that the node is not ready at any moment, and that it serves no client.
func (g *gateway) wantClosed(reason ...string) {
	g.w.t.Helper()
	for range 200 {
		if g.isReady() {
			g.w.t.Fatalf("%s is ready; its log:\n%s", g.name, g.log.String())
		}
		time.Sleep(50 * time.Millisecond)
	}
	g.wantChat("", "m", 503)
	g.w.wantIn("the reason of "+g.name, g.status().NotReady, reason...)
}

func TestNodesThatRestartBeforeTheirSourceServeNoClient(t *testing.T) {
	inWorld(t, 13, func(w *world) {
		backends := w.engines("e1")
		learns := settings{"backend": backends, "learn_settings": true}
		b := w.start("b", learns)
		b.wantChat("", "m", 503)
		c := w.start("c", learns)
		w.seeds = []string{"b"}
		d := w.start("d", nil)
		d.wantChat("", "m", 503)
		b.wantClosed("no node responds at "+w.network.Host("a").IP().String(), "--learn-settings=false")
		c.wantClosed("no node responds")
		d.wantClosed("has not reached all of its --join")

		w.startReady("a", settings{"backend": backends, "keys_file": w.keys("acme")})
		for _, g := range []*gateway{b, c, d} {
			w.await(g.name+" is ready", editTime, g.isReady)
			g.wantChat("", "m", 401)
		}
		if visits := w.takeVisits(); len(visits) > 0 {
			t.Errorf("the engine got %+v", visits)
		}
	})
}

func TestLearningNodesServeClientsInAClusterWithoutKeys(t *testing.T) {
	inWorld(t, 14, func(w *world) {
		learns := settings{"backend": w.engines("e1"), "learn_settings": true}
		for _, w.seeds = range [][]string{nil, {"a"}} { // the first node of a new cluster
			a := w.start("a", learns)
			a.wantChat("", "m", 200)
			a.leave()
		}

		w.seeds = []string{"a", "b", "c"}
		nodes := []*gateway{w.start("a", learns), w.start("b", learns), w.start("c", learns)}
		for _, g := range nodes {
			w.await(g.name+" has heard all others", 2*editTime, g.isReady)
			g.wantChat("", "m", 200)
		}
		time.Sleep(time.Second)
		nodes[0].kill()
		nodes[1].leave()
		w.start("b", learns).wantChat("", "m", 200) // c reports that no key is needed
	})
}

func TestRefusedNodeIsReadyOnlyWithItsOwnFiles(t *testing.T) {
	for name, cause := range map[string]struct {
		key, remedy string
		value       func(*world) any
	}{
		"another secret":     {"cluster_secret_file", "--cluster-secret-file", func(w *world) any { return w.write("other", strings.Repeat("o", 32)) }},
		"no secret":          {"cluster_secret_file", "--cluster-secret-file", func(*world) any { return nil }},
		"another hash key":   {"hash_key_file", "--hash-key-file", func(w *world) any { return w.write("other", strings.Repeat("0f", 16)) }},
		"no hash key":        {"hash_key_file", "--hash-key-file", func(*world) any { return nil }},
		"another name":       {"cluster_name", "--cluster-name", func(*world) any { return "other" }},
		"another block size": {"block_size", "--block-size", func(*world) any { return 256 }},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, 15, func(w *world) {
				w.common["hash_key_file"] = w.write("hash.key", strings.Repeat("a1", 16))
				backends := w.engines("e1")
				w.startReady("a", settings{"backend": backends, "keys_file": w.keys("acme")})
				startRefused := func(name string, own settings) *gateway {
					file := settings{cause.key: cause.value(w)}
					maps.Copy(file, own)
					return w.start(name, file)
				}
				b := startRefused("b", nil)
				b.wantClosed("rejects it", cause.remedy)
				c := startRefused("c", settings{"backend": backends, "learn_settings": true})
				c.wantClosed("rejects it", cause.remedy, "--learn-settings=false")
				b.wantClosed() // these two accept each other
				b.leave()
				c.leave()

				d := startRefused("d", settings{"backend": backends, "keys_file": w.keys("acme"), "learn_settings": true})
				w.await("a node with its own files is ready", editTime, d.isReady)
				d.wantChat("acme", "m", 200)
			})
		})
	}
}
