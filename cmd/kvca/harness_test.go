package main

import (
	"flag"
	"log/slog"
	"net/http"
	"os"
	"testing"
	"time"

	"kvca/cmd/kvca/node"
	"kvca/cmd/kvca/node/config"
	"kvca/cmd/kvca/test/simtest"
)

// waitLimit is the timeout of every wait in these tests. No wait should come near it.
const waitLimit = 20 * time.Second

// running is a node that runs in a test, and ends with it.
type running struct {
	*node.Node
	*simtest.RunningGateway
}

// standaloneSettings returns the settings of a node with free ports and no peers, unless flags
// override that.
func standaloneSettings(t *testing.T, flags map[string][]string) *config.Settings {
	t.Helper()
	given := map[string][]string{"listen": {"127.0.0.1:0"}, "admin": {"127.0.0.1:0"}, "gossip": {"off"}}
	for name, values := range flags {
		given[name] = values
	}
	s, err := config.Load(config.Sources{Flags: given})
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// run starts a node on free ports.
func run(t *testing.T, flags map[string][]string) *running {
	t.Helper()
	return runWith(t, flags, &http.Client{Transport: &http.Transport{}, Timeout: waitLimit})
}

// runWith is like run, but calls the node with the given client.
func runWith(t *testing.T, flags map[string][]string, client *http.Client) *running {
	t.Helper()
	s := standaloneSettings(t, flags)
	n, err := node.New(s, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	return startUntilReady(t, n, client)
}

// startUntilReady runs a node until the test ends, and returns when it is ready.
func startUntilReady(t *testing.T, n *node.Node, client *http.Client) *running {
	t.Helper()
	return &running{n, simtest.StartGateway(t, n, client)}
}

var simulated = map[string][]string{"simulate": {"2"}, "simulate-speed": {"100"}, "debug-headers": {"true"}}

const aChat = `{"model":"sim","max_tokens":1,"messages":[{"role":"user","content":"hi"}]}`

var update = flag.Bool("update", false, "rewrite the files of testdata that outputs are compared with")

// golden compares a text with a file of testdata.
func golden(t *testing.T, file, got string) {
	t.Helper()
	if *update {
		if err := os.WriteFile(file, []byte(got), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	if got != string(want) {
		t.Errorf("%s differs (go test ./cmd/kvca -update rewrites it); got:\n%s", file, got)
	}
}
