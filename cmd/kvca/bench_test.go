package main

import (
	"encoding/json"
	"encoding/pem"
	"io"
	"log"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/urfave/cli/v2"

	"kvca/bench/sim/benchmark"
	"kvca/bench/sim/engine"
	"kvca/cmd/kvca/node"
	"kvca/cmd/kvca/node/config"
	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
)

const engineKey = "sk-of-the-engine"

// guardedEngine starts a simulated engine with TLS and a key. It returns its URL and the files for both.
func guardedEngine(t *testing.T) (url, keyFile, caFile string) {
	e := engine.NewServer(engine.ServerConfig{Speedup: 5})
	e.Start(t.Context())
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if key := r.Header.Get("Authorization"); strings.HasPrefix(r.URL.Path, "/v1/") && key != "Bearer "+engineKey {
			http.Error(w, "wrong key: "+key, http.StatusUnauthorized)
			return
		}
		e.ServeHTTP(w, r)
	}))
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.StartTLS()
	t.Cleanup(server.Close)
	t.Cleanup(e.Close)
	authority := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
	return server.URL, simtest.WriteFile(t, "key", engineKey+"\n"), simtest.WriteFile(t, "ca.pem", string(authority))
}

func TestBenchRunsWithAProductionConfigKeysAndTLS(t *testing.T) {
	longtest.SkipIfShort(t)
	t.Parallel()
	url, key, ca := guardedEngine(t)
	taken := strings.TrimPrefix(url, "https://")
	production := simtest.WriteFile(t, "kvca.yaml", "backend: ["+url+"]\nlisten: "+taken+"\njoin: ["+taken+"]\nkeys_file: /absent\naccess_log: /absent/log\n")
	// A trace works with any duration, even if a busy machine makes the engine seem slow.
	file := simtest.WriteFile(t, "trace.csv", "timestamp,prompt_tokens,completion_tokens\n2026-01-01T10:00:00Z,300,5\n2026-01-01T11:00:00Z,300,5\n")
	for name, other := range map[string][]string{"least-request": {"--nodes", "3"}, url + "/v1": {"--against", url + "/v1", "--against-key-file", key}} {
		out, errs, _ := kvca(t, "", append([]string{"bench", "--json", "--config", production, "--api-key-file", key, "--ca-file", ca, "--trace", file}, other...)...)
		var r benchmark.Report
		if err := json.Unmarshal([]byte(out), &r); err != nil {
			t.Fatalf("%v: %s", err, errs)
		}
		if r.Sides[1].Name != name || len(r.RoundRatios) != 10 || r.Sides[0].Failed+r.Sides[1].Failed > 0 || r.HitsFrom != "counters" ||
			!r.Engines[0].RepeatHits || r.Engines[0].Notes != nil || strings.Contains(out+errs, engineKey) {
			t.Error(errs, out)
		}
		if !strings.Contains(strings.Join(strings.Fields(r.Text()), " "), "kvca.yaml: listen, join, keys_file, access_log.") {
			t.Error(r.Text())
		}
	}
}

func TestBenchSaysWhatIsWrong(t *testing.T) {
	longtest.SkipIfShort(t)
	url, key, ca := guardedEngine(t)
	closed := httptest.NewServer(nil)
	closed.Close()
	wrongKey := simtest.WriteFile(t, "wrong", "sk-of-another")
	sound := "--backend " + url + " --ca-file " + ca + " --api-key-file " + key
	for flags, want := range map[string]string{
		"":                                      "want --backend",
		"--workload poems":                      "agents, chats, documents",
		"--prompt-tokens 3":                     "want 64 to",
		sound + " --api-key-file " + wrongKey:   "rejects the API key",
		"--trace /absent --time-unit days":      "want s, ms",
		"--from 1h":                             "want --trace",
		"--session-wait 2h":                     `"session_wait: 2h" in the file of --config`,
		"--simulate 2 --against " + url:         "kvca serve --simulate",
		"--nodes 0":                             "want 1 to 16",
		"--duration 0s":                         "want 5s",
		"--sessions 0":                          "want 1 to",
		"--duration 1s":                         "want 5s",
		"--against balancer":                    "http://",
		"--trace /absent":                       "open trace",
		"--backend " + closed.URL:               "check its address",
		"--backend " + url:                      "--ca-file",
		"--backend " + url + " --ca-file " + ca: "--api-key-file",
		sound + " --model other":                "want one of: sim",
		sound + " --against " + closed.URL:      "check its address",
		sound + " --against " + strings.Replace(url, "//", "//me:sk-of-mine@", 1): "--against",
		sound + " --against " + url + " --against-key-file " + wrongKey:           "Bearer [key]: want its API key in the file of --against-key-file",
	} {
		out, errs, code := kvca(t, "", strings.Fields("bench "+flags)...)
		if code != 1 || out != "" || !strings.Contains(errs, want) || strings.Contains(errs, "sk-of") {
			t.Errorf("%s: exit code %d, want %q in: %s", flags, code, want, errs)
		}
	}
}

func TestBenchNodesFormAClusterWithTheWorkloadsSettings(t *testing.T) {
	longtest.SkipIfShort(t)
	command := benchCommand()
	command.Action = func(c *cli.Context) error {
		var sides benchSides
		defer sides.close()
		src := sides.chooseSettings(c)
		if sides.setup.ServeFlags != "--max-active auto" || src.Flags["max-active"] == nil || src.Flags["queue-wait"] != nil || sides.setup.IgnoredConfig != nil {
			t.Errorf("want only what the file does not set: %+v, %v", sides.setup, src.Flags)
		}
		report := benchmark.Report{Setup: sides.setup}
		if !strings.Contains(strings.Join(strings.Fields(report.Text()), " "), "kvca.yaml replace the workload's --queue-wait 10m.") {
			t.Errorf("want a note on queue_wait: %s", report.Text())
		}
		nodes, err := sides.startCluster(t.Context(), c, src)
		engines := make(map[string]int)
		for _, n := range nodes {
			for _, b := range n.Pool().Backends() {
				engines[b.Config().URL] += node.CountLinked(n.ClusterStatus().Members)
			}
		}
		if !slices.Equal(slices.Collect(maps.Values(engines)), []int{9, 9}) {
			t.Errorf("want two engines, each behind three nodes that see three members: %v", engines)
		}
		return err
	}
	app := cli.App{Commands: []*cli.Command{command}}
	file := simtest.WriteFile(t, "kvca.yaml", "queue_wait: 5m\n")
	if err := app.Run([]string{"kvca", "bench", "--simulate=2", "--nodes=3", "--workload=chats-and-batch", "--config", file}); err != nil {
		t.Fatal(err)
	}
}

func TestBenchedGroupsOfOptionsExist(t *testing.T) {
	for _, title := range benchedGroups {
		if !slices.ContainsFunc(config.Groups(), func(g config.Group) bool { return g.Title == title }) {
			t.Errorf("there is no group %q", title)
		}
	}
}
