package node

import (
	"encoding/json"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"kvca/cmd/kvca/node/config"
	"kvca/cmd/kvca/test/simtest"
	"kvca/proxy/backend"
)

func (f *operatedFleet) expectStatus(key string, want int) {
	f.Helper()
	if got := f.ask(clientGroup{key: key}, 0, 0); got != want {
		f.Errorf("the key %q gets %d, want %d", key, got, want)
	}
}

// expectRefusals sends one request for each group at once, and checks that each gets a 429 after
// the given time.
func (f *operatedFleet) expectRefusals(after map[clientGroup]time.Duration) {
	var waiting sync.WaitGroup
	began := time.Now()
	for g, want := range after {
		waiting.Go(func() {
			if status := f.ask(g, 0, 0); status != http.StatusTooManyRequests || time.Since(began).Round(time.Second) != want {
				f.Errorf("%+v got %d after %v, want 429 after %v", g, status, time.Since(began), want)
			}
		})
	}
	waiting.Wait()
}

// command calls a node's admin API.
func (f *operatedFleet) command(n *configured, method, path, body string) {
	f.Helper()
	w := httptest.NewRecorder()
	n.health.ServeHTTP(w, httptest.NewRequest(method, path, strings.NewReader(f.expand(body))))
	if w.Code/100 != 2 {
		f.Fatalf("%s %s: %d %s", method, path, w.Code, w.Body)
	}
	time.Sleep(2 * time.Second)
}

func TestQueueTimeoutComesFromTenantThenSettingThenPriority(t *testing.T) {
	inOperatedFleet(t, func(f *operatedFleet) {
		const oneSlot = oneEngine + withKeys + "max_active: 1\n"
		f.addEngines(slowProfile, "e1")
		f.writeKeys("elsewhere, class: 0, models: [other]", "chat, class: 1", "agents", "batch, class: 9", "own, class: 9, queue_wait: 50s")
		n := f.start(oneSlot)
		f.keepSending(clientGroup{key: "chat", clients: 1, answer: 5000})
		time.Sleep(3 * time.Second)
		chat, flex, batch, own := clientGroup{key: "chat"}, clientGroup{key: "chat", flex: true}, clientGroup{key: "batch"}, clientGroup{key: "own"}
		f.expectRefusals(map[clientGroup]time.Duration{
			chat: 30 * time.Second, flex: 5 * time.Minute, {key: "agents"}: 5 * time.Minute, batch: 5 * time.Minute, own: 50 * time.Second,
		})
		f.expectWords(fmt.Sprint(f.statusOf(n).Summary.Problems), "raise queue_wait")
		f.edit(oneSlot + "queue_wait: 30s")
		f.expectRefusals(map[clientGroup]time.Duration{flex: 30 * time.Second, batch: 30 * time.Second, own: 50 * time.Second})
		f.edit(oneSlot + "queue_wait: 2s\nqueue_size: 1")
		f.expectRefusals(map[clientGroup]time.Duration{chat: 2 * time.Second, batch: 0})
	})
}

func TestReloadSwitchesKeysOnButNeverOff(t *testing.T) {
	inOperatedFleet(t, func(f *operatedFleet) {
		f.addEngines(fewSlots(1), "e1")
		f.start(oneEngine + withAuto)
		f.keepSending(fewChats)
		f.edit(oneEngine + withAuto + withKeys) // the keys file is still empty
		f.expectWords(f.finding("refused_file"), "line 11 (keys_file)")
		f.expectStatus("stranger", http.StatusOK)

		f.writeKeys("chat", "old")
		time.Sleep(reloadTime)
		f.expectStatus("stranger", http.StatusUnauthorized)

		f.variables["keys"] += ".new"
		f.writeKeys("chat")
		f.edit(oneEngine + withAuto + withKeys)
		f.expectStatus("old", http.StatusUnauthorized)

		f.writeKeys("chat", "new", "faulty, priority: 1")
		time.Sleep(reloadTime)
		f.expectStatus("new", http.StatusOK)
		f.expectWords(f.finding("refused_file"), "--keys-file", "line 4")

		for _, withoutKeys := range []string{"", "keys_file:", "keys_file: ''"} {
			f.edit(oneEngine + withAuto + withoutKeys)
			f.expectStatus("stranger", http.StatusUnauthorized)
		}
		if f.failed.Load() > 0 {
			f.Errorf("%d requests with a valid key have failed", f.failed.Load())
		}
	})
}

func TestAccessLogIsSwitchedOnChangedAndSwitchedOff(t *testing.T) {
	inOperatedFleet(t, func(f *operatedFleet) {
		f.variables["log"] = filepath.Join(f.TempDir(), "access.log")
		f.addEngines(slowProfile, "e1")
		f.start(oneEngine)
		for _, settings := range []string{"access_log: $log", "access_log: $log/impossible", "access_log: $log\naccess_log_format: text", ""} {
			f.edit(oneEngine + settings)
			f.expectStatus("", http.StatusOK)
		}
		time.Sleep(time.Second)
		var isJSON []bool
		for line := range strings.Lines(contentOf(f.T, f.variables["log"])) {
			isJSON = append(isJSON, json.Valid([]byte(line)))
		}
		f.expectWords(fmt.Sprint(isJSON), "[true true false]")
	})
}

func TestFileAdoptsABackendThatWasAddedByCommand(t *testing.T) {
	inOperatedFleet(t, func(f *operatedFleet) {
		const adopting = "backend: ['e1=$e1', {id: e2, url: '$e2', weight: 2}]"
		f.addEngines(slowProfile, "e1", "e2")
		a := f.start(oneEngine)
		f.command(a, http.MethodPost, "/backends", `{"id":"e2","url":"$e2"}`)
		f.command(a, http.MethodPost, "/backends/e2/drain", "")
		added := a.pool.Get("e2")
		f.edit(adopting)
		b := f.start(adopting)
		time.Sleep(2 * time.Second)
		for _, e := range []*backend.Backend{added, b.pool.Get("e2")} {
			if e.Config().Weight != 2 || e.Health() != "draining" {
				f.Errorf("got %+v, %s: want the file's weight, and the drain", e.Config(), e.Health())
			}
		}
		f.edit(oneEngine)
		f.start(oneEngine)
		for _, n := range f.nodes {
			f.expectWords(fmt.Sprint(n.backendIDs()), "[e1]")
		}
	})
}

func TestPeersDistinguishAPendingRestartFromAnInvalidFile(t *testing.T) {
	inOperatedFleet(t, func(f *operatedFleet) {
		a := f.start("")
		f.start("")
		f.edit("ttl: 1m\npolicy: p2c", a)
		f.expectWords(f.finding("refused_file"), "a has valid changes", "need a restart: ttl", "are postponed too: policy", "!Correct the file")
		f.edit("policy: s3cret\ns3cret: 1", a)
		f.expectWords(f.finding("refused_file"), "line 9 (policy), line 10.", "Correct the file", "!s3cret")
	})
}

func TestAnEditThatNeedsARestartBlocksNoLaterEdit(t *testing.T) {
	inOperatedFleet(t, func(f *operatedFleet) {
		a := f.start("queue_size: 5")
		running := func() string { return getAdmin(a.Node, "/config?changed=true").Body.String() }
		f.edit("queue_size: 6\nttl: 1m\npolicy: p2c", a)
		f.edit("queue_size: 6\nttl: 1m\npolicy: p2c\nsteering: strip", a)
		f.expectWords(running(), "steering: strip", "queue_size: 5", "!ttl:", "!policy:")
		f.expectWords(f.finding("refused_file"), "need a restart: ttl", "policy", "queue_size", "!steering")
		f.edit("queue_size: 7\nttl: 1m\npolicy: p2c\nsteering: strip", a)
		f.expectWords(running(), "queue_size: 7", "!policy:")
		f.edit("queue_size: 8\nttl: 2m\npolicy: p2c\nsteering: strip", a)
		f.expectWords(running(), "queue_size: 7", "!policy:")
		f.edit("queue_size: 8\npolicy: p2c\nsteering: strip", a)
		f.expectWords(running(), "queue_size: 8", "policy: p2c", "!rejected")
	})
}

func TestRunningConfigurationShowsWhatOverrulesTheFile(t *testing.T) {
	inOperatedFleet(t, func(f *operatedFleet) {
		f.addEngines(slowProfile, "e1", "e2", "e3")
		a := f.start(twoEngines + withAuto)
		b := f.start(twoEngines + "max_active: 8")
		f.command(a, http.MethodDelete, "/backends/e1", "")
		f.command(a, http.MethodPost, "/backends", `{"id":"e3","url":"$e3"}`)
		f.expectWords(getAdmin(b.Node, "/config?changed=true").Body.String(),
			"max_active: auto  # the cluster's, from a; it overrides 8", `"removed":["e1"]`, `"added":["e3"]`, `"id":"e3"`, "[e2=", "!e1=", `!"id":"e1"`)
	})
}

func TestNodeThatCannotJoinHasAFaultAndRaisesNoneElsewhere(t *testing.T) {
	file := func(key, digit string) string {
		return key + ": " + simtest.WriteFile(t, key, strings.Repeat(digit, 32))
	}
	secret := file("cluster_secret_file", "1")
	for _, c := range []struct{ seed, joiner, flag, seedSays string }{
		{"", file("hash_key_file", "1"), "--hash-key-file", "Warning: "},
		{"", "cluster_name: other", "--cluster-name", "All is well"},
		{secret, file("cluster_secret_file", "2"), "--cluster-secret-file", "All is well"},
		{secret, "", "--cluster-secret-file", "All is well"},
		{"", secret, "--cluster-secret-file", "All is well"},
	} {
		inOperatedFleet(t, func(f *operatedFleet) {
			f.addEngines(slowProfile, "e1")
			seed, joiner := f.start(oneEngine+c.seed), f.start(oneEngine+c.joiner)
			time.Sleep(20 * time.Second)
			f.expectWords(f.statusOf(joiner).Summary.Text, "Fault: b can't join", c.flag)
			f.expectWords(fmt.Sprint(f.statusOf(seed).Summary), c.seedSays, c.flag, "!Fault")
		})
	}
}

func TestRejectedNodeJoinsOnceItsSecretIsCorrected(t *testing.T) {
	inOperatedFleet(t, func(f *operatedFleet) {
		right, wrong := simtest.WriteFile(t, "right", strings.Repeat("1", 32)), simtest.WriteFile(t, "wrong", strings.Repeat("2", 40))
		f.addEngines(slowProfile, "e1")
		f.start(oneEngine + "cluster_secret_file: " + right)
		f.start(oneEngine + "cluster_secret_file: " + wrong)
		overwrite(f.T, wrong, contentOf(f.T, right))
		time.Sleep(30 * time.Second)
		for _, n := range f.nodes {
			f.expectWords(fmt.Sprint(f.statusOf(n).Summary), "All is well: 1 backend, 2 nodes. []")
		}
	})
}

func TestAliasOfAnUnservedModelDoesNotBlameTheClient(t *testing.T) {
	inOperatedFleet(t, func(f *operatedFleet) {
		f.addEngines(slowProfile, "e1")
		_, text := f.start(oneEngine+"alias: [best=smoll]").Chat(f.T, `{"model":"best"}`)
		f.expectWords(string(text), "model_not_found", "correct the alias")
	})
}

func TestCleanRestartLogsNoWarning(t *testing.T) {
	inOperatedFleet(t, func(f *operatedFleet) {
		f.addEngines(slowProfile, "e1")
		first := f.start(oneEngine)
		f.start(oneEngine).Stop()
		time.Sleep(5 * time.Second)
		restarted := f.cluster.run(f.T, "b", f.expand(oneEngine))
		time.Sleep(5 * time.Second)
		f.expectWords(restarted.log.String(), "in the cluster", "!WARN")
		f.expectWords(first.log.String(), "!is full")
	})
}

func TestDuplicateNodeNameMakesStatusUnhealthy(t *testing.T) {
	inOperatedFleet(t, func(f *operatedFleet) {
		f.addEngines(slowProfile, "e1")
		first := f.start(oneEngine)
		network := simtest.NodeNetwork{Host: f.cluster.network.Host("b")}
		newNode := func(s *config.Settings, log *slog.Logger) (*Node, error) {
			s.Proxy.Node = first.Name()
			return NewOn(network, s, log)
		}
		twin := runFileWith(f.T, f.cluster.file("b", f.expand(oneEngine)), newNode, &http.Transport{DialContext: network.Dial})
		time.Sleep(40 * time.Second)
		for _, n := range []*configured{first, twin} {
			f.expectWords(f.statusOf(n).Summary.Text, "--node-name")
		}
	})
}
