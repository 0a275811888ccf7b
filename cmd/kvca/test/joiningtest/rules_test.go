package joiningtest

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"kvca/bench/lab/simenvoy"
	"kvca/cmd/kvca/node"
	"kvca/cmd/kvca/node/config"
	"kvca/cmd/kvca/test/nodetest"
	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
)

func TestJoinedNodeTreatsClientsAsItsSourceDoes(t *testing.T) {
	inWorld(t, 1, func(w *world) {
		file := settings{"backend": w.engines("e1"), "keys_file": w.keys("acme"), "alias": settings{"gpt": "m"}, "steering": "strip", "max_active": 2}
		a := w.startReady("a", file)
		b := w.start("b", nil)
		b.wantChat("acme", "gpt", 200) // its very first request
		if visits := w.takeVisits(); len(visits) != 1 || !strings.Contains(visits[0].body, "salt-of-acme") || strings.Contains(visits[0].body, "priority") {
			t.Errorf("the engine got %+v, want a salt and no priority", visits)
		}
		b.wantChat("", "m", 401)
		running := b.inForce()
		w.wantIn("its running configuration", running.Settings, "steering: strip  # learned from a", "max_active: 2  # learned from a")
		if !slices.Equal(running.Learned, []string{"e1"}) {
			t.Errorf("it has learned %v", running.Learned)
		}

		file["alias"] = settings{"other": "m"}
		file["steering"] = "pass"
		w.configure("a", file)
		w.keys("beta")
		time.Sleep(editTime)
		b.wantChat("acme", "m", 401)
		b.wantChat("beta", "gpt", 404)
		b.wantChat("beta", "other", 200)
		w.wantIn("what the engine gets after the edit", w.takeVisits()[0].body, "priority")
		time.Sleep(2 * time.Minute) // let the errors above drop out of the last minute's statistics
		a.wantWell()
		b.wantWell()
	})
}

func TestOwnValuesWinOverTheClustersAlsoAfterAReload(t *testing.T) {
	inWorld(t, 2, func(w *world) {
		w.startReady("a", settings{"backend": w.engines("e1"), "keys_file": w.keys("acme"), "alias": settings{"gpt": "m"}, "policy": "p2c"})
		b := w.startReady("b", settings{"alias": settings{"mine": "m"}})
		c := w.startReady("c", nil)
		b.wantChat("acme", "mine", 200)
		b.wantChat("acme", "gpt", 404)
		c.wantChat("acme", "mine", 404)

		ownKeys := w.write("own-keys.yaml", settings{"tenants": []settings{{"name": "own", "keys": []string{nodetest.KeyHash("own")}}}})
		w.configure("b", settings{"keys_file": ownKeys})
		time.Sleep(editTime)
		w.keys("acme", "beta")
		time.Sleep(editTime)
		b.wantChat("own", "gpt", 200)
		b.wantChat("beta", "m", 200)
		c.wantChat("beta", "m", 200)
		w.wantIn("its running configuration", b.inForce().Settings, "policy: p2c  # learned from a")

		w.nodes["a"].kill()
		time.Sleep(10 * time.Second)
		c.wantChat("beta", "gpt", 200) // one node's overrides don't spread to the cluster
	})
}

func TestNodeThatCannotGetTheKeysRefusesAtEveryEntryPoint(t *testing.T) {
	inWorld(t, 3, func(w *world) {
		w.common["cluster_secret_file"] = nil
		a := w.startReady("a", settings{"backend": w.engines("e1"), "keys_file": w.keys("acme")})
		ip := w.network.Host("b").IP().String()
		b := w.start("b", settings{"trusted_listen": ip + ":8082", "picker": ip + ":9002"})
		time.Sleep(10 * time.Second)
		b.wantChat("", "m", 503)
		b.wantChat("acme", "m", 503)
		if status, _ := b.call(http.MethodPost, ":8082"+chatPath, "", strings.NewReader(chatBody("m", "hi"))); status != 503 {
			t.Errorf("the trusted listener answers %d", status)
		}
		plane, err := simenvoy.New(w.network.Host("b").Dial, ip+":9002", t.Errorf)
		if err != nil {
			t.Fatal(err)
		}
		defer plane.Close()
		envoy := &http.Server{Handler: plane}
		defer envoy.Close()
		if _, err := nodetest.Serve(w.network.Host("b"), 9003, envoy); err != nil {
			t.Fatal(err)
		}
		if status, text := b.call(http.MethodPost, ":9003"+chatPath, "", strings.NewReader(chatBody("m", "hi"))); status != 503 {
			t.Errorf("the picker answers %d %s", status, text)
		}
		w.wantIn("the reason", b.status().NotReady, "requires API keys", "--cluster-secret-file", "--learn-settings=false")
		w.wantIn("its log", b.log.String(), "not ready")
		if running := b.inForce(); b.isReady() || len(running.Tenants) > 0 || len(w.takeVisits()) > 0 {
			t.Errorf("ready: %t, tenants over open links: %+v", b.isReady(), running.Tenants)
		}

		a.kill()
		time.Sleep(10 * time.Second)
		c := w.start("c", nil)
		time.Sleep(10 * time.Second)
		c.wantBackends("beside a node that only knows of keys", "e1")
		c.wantChat("", "m", 503)
	})
}

func TestBackendsLearnedFromANodeWithoutKeysStillNeedKeys(t *testing.T) {
	inWorld(t, 11, func(w *world) {
		w.common["cluster_secret_file"] = nil // otherwise the node without keys would pass on the tenants too
		a := w.startReady("a", settings{"backend": w.engines("e1"), "keys_file": w.keys("acme")})
		w.startReady("b", settings{"learn_settings": false}).wantChat("", "m", 200)
		time.Sleep(time.Second)
		a.kill()
		time.Sleep(10 * time.Second)
		c := w.start("c", nil)
		c.wantChat("", "m", 503)
		c.wantBackends("beside the open node", "e1")
	})
}

// withoutLinks is a host whose firewall blocks the link port in both directions.
type withoutLinks struct{ simtest.NodeNetwork }

func (n withoutLinks) Listen(address string) (net.Listener, error) {
	l, err := n.NodeNetwork.Listen(address)
	if err == nil && strings.HasSuffix(address, nodetest.LinkPort) {
		return hangsUp{l}, nil
	}
	return l, err
}

func (n withoutLinks) Dial(ctx context.Context, network, address string) (net.Conn, error) {
	if strings.HasSuffix(address, nodetest.LinkPort) {
		return nil, errors.New("blocked")
	}
	return n.NodeNetwork.Dial(ctx, network, address)
}

type hangsUp struct{ net.Listener }

func (l hangsUp) Accept() (net.Conn, error) {
	for {
		conn, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		conn.Close()
	}
}

func TestGossipReportsThatKeysAreRequiredWhileTheLinkIsBlocked(t *testing.T) {
	inWorld(t, 4, func(w *world) {
		file := settings{"backend": w.engines("e1")}
		w.startReady("a", file)
		began := time.Now()
		b := w.startOn("b", settings{"backend": file["backend"]},
			func(network node.Network, s *config.Settings, log *slog.Logger) (*node.Node, error) {
				return node.NewOn(withoutLinks{network.(simtest.NodeNetwork)}, s, log)
			})
		b.wantChat("", "m", 200)
		if held := time.Since(began); held < 1900*time.Millisecond || held > 2100*time.Millisecond {
			t.Errorf("it held its client for %v, want 2s", held)
		}
		file["keys_file"] = w.keys("acme")
		w.configure("a", file)
		time.Sleep(editTime)
		b.wantChat("", "m", 503)
	})
}

func TestSlowUploadThatBeganBeforeTheKeysArrivedIsRejected(t *testing.T) {
	inWorld(t, 5, func(w *world) {
		b := w.startReady("b", nil)
		body, upload := io.Pipe()
		answered := make(chan int)
		go func() {
			status, _ := b.call(http.MethodPost, nodetest.ClientPort+chatPath, "", body)
			answered <- status
		}()
		w.startReady("a", settings{"backend": w.engines("e1"), "keys_file": w.keys("acme")})
		time.Sleep(time.Second)
		go func() {
			io.WriteString(upload, chatBody("m", "hi"))
			upload.Close()
		}()
		if status := <-answered; status != 503 || len(w.takeVisits()) > 0 {
			t.Errorf("a request without a key that began before the node had peers got %d", status)
		}
		body.Close()
		b.wantChat("acme", "m", 200)
	})
}

func TestNodeThatRefusesTheSettingsIsNotReadyUntilTheyFit(t *testing.T) {
	inWorld(t, 7, func(w *world) {
		w.startReady("a", settings{"backend": w.engines("e1"), "alias": settings{"gpt": "m"}, "max_body_bytes": "128MiB"})
		b := w.start("b", settings{"body_budget": "64MiB"})
		time.Sleep(10 * time.Second)
		b.wantChat("", "m", 503)
		w.wantIn("the reason", b.status().NotReady, "rejects the settings of a", "body_budget")
		w.wantIn("the finding", b.finding("refused_settings"), "body_budget")

		w.configure("b", settings{"body_budget": "64MiB", "max_body_bytes": "16MiB"})
		w.await("it is ready", editTime, b.isReady)
		b.wantChat("", "gpt", 200)
	})
}

func TestJoinedNodeLogsTheGuardsThatItLacks(t *testing.T) {
	inWorld(t, 8, func(w *world) {
		w.startReady("a", settings{"backend": w.engines("e1")})
		b := w.startReady("b", settings{"admin_token_file": nil})
		c := w.startReady("c", nil)
		w.wantIn("the log of b", b.log.String(), "flags=--admin-token-file")
		if log := c.log.String(); strings.Contains(log, "flags=") {
			t.Errorf("c has the same flags, and logs:\n%s", log)
		}
	})
}

func TestOldestNodeWithoutSettingsLeavesTheQueueOn(t *testing.T) {
	inWorld(t, 9, func(w *world) {
		b := w.startReady("b", nil)
		time.Sleep(time.Second)
		a := w.startReady("a", settings{"backend": w.engines("e1"), "max_active": 2})
		time.Sleep(time.Minute)
		for _, g := range []*gateway{a, b} {
			w.wantIn("the settings of "+g.name, g.inForce().Settings, "max_active: 2 ")
			if log := g.log.String(); strings.Contains(log, "max_active=0") {
				t.Errorf("the queue of %s was off for a moment:\n%s", g.name, log)
			}
		}
	})
}

// fullKeysFile returns a file of nearly 1 MiB with the tenants t<first> to t4999, of two keys each.
func fullKeysFile(first int) string {
	var file strings.Builder
	file.WriteString("tenants:\n")
	for i := first; i < 5000; i++ {
		name := fmt.Sprint("t", i)
		fmt.Fprintf(&file, "- name: %s\n  cache_salt: %020d\n  keys:\n  - %s\n  - %s\n", name, i%10, nodetest.KeyHash(name), nodetest.KeyHash("second-"+name))
	}
	return file.String()
}

var joinedCount = flag.Int("nodes", 7, "how many nodes join in TestStudyOfAFullKeysFile; a cluster has room for 63")

func TestStudyOfAFullKeysFile(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	joined := *joinedCount
	inWorld(t, 10, func(w *world) {
		w.seeds = []string{"a"}
		file := fullKeysFile(0)
		if len(file) > 1<<20 || len(file) < 1<<20*98/100 {
			t.Fatalf("the file has %d bytes, want nearly 1 MiB", len(file))
		}
		a := w.startReady("a", settings{"backend": w.engines("e1"), "keys_file": w.write("keys.yaml", file)})
		allAnswer := func(tenant string, status int) func() bool {
			waiting := w.running()
			return func() bool {
				for len(waiting) > 0 && waiting[0].chat(tenant, "m") == status {
					waiting = waiting[1:]
				}
				return len(waiting) == 0
			}
		}
		began := time.Now()
		for i := range joined {
			w.start(fmt.Sprint("n", i), nil)
		}
		w.await("all know the last key", 10*time.Second, allAnswer("second-t4999", 200))
		reached := time.Since(began)

		w.write("keys.yaml", fullKeysFile(1))
		w.await("the source has revoked the key", editTime, func() bool { return a.chat("t0", "m") == 401 })
		revoked := w.await("all have revoked it", 5*time.Second, allAnswer("t0", 401))
		t.Logf("%d bytes reached %d nodes in %v; a revoked key was refused by all %v after its source", len(file), joined, reached, revoked)
		if reached > 10*time.Second || revoked > 5*time.Second {
			t.Error("want at most 10s and 5s")
		}
	})
}

func TestFilesThatAJobRewritesOftenAreStillRead(t *testing.T) {
	inWorld(t, 12, func(w *world) {
		engines := w.engines("e1", "e2")
		file := settings{"discover": []string{"file:" + w.write("found.yaml", engines[:1])}, "keys_file": w.keys("acme", "leaked")}
		a := w.startReady("a", file)
		file["alias"] = settings{"gpt": "m"}
		for range 50 {
			w.keys("acme")
			w.configure("a", file)
			w.write("found.yaml", engines)
			time.Sleep(editTime / 50)
		}
		a.wantChat("leaked", "m", 401)
		a.wantChat("acme", "gpt", 200)
		a.wantBackends("beside the job", "e1 e2")
	})
}

func TestInvalidKeysFileStillRevokesRemovedKeysOnAllNodes(t *testing.T) {
	inWorld(t, 16, func(w *world) {
		file := func(models string, tenants ...string) string {
			text := "tenants:\n"
			for _, name := range tenants {
				text += fmt.Sprintf("- name: %s\n  models: %s\n  keys: [%s]\n", name, models, nodetest.KeyHash(name))
			}
			return w.write("keys.yaml", text)
		}
		a := w.startReady("a", settings{"backend": w.engines("e1"), "keys_file": file("[m]", "acme", "leaked")})
		b := w.startReady("b", nil)
		file("[m", "acme", "new")
		time.Sleep(editTime)
		for _, g := range []*gateway{a, b} {
			g.wantChat("acme", "m", 200)
			g.wantChat("leaked", "m", 401)
			g.wantChat("new", "m", 401)
		}
		w.wantIn("the finding", a.finding("refused_file"), "--keys-file")
		file("[m]", "acme", "leaked", "new")
		time.Sleep(editTime)
		b.wantChat("leaked", "m", 200)
		b.wantChat("new", "m", 200)
	})
}
