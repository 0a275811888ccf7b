package main

import (
	"context"
	"flag"
	"io"
	"log/slog"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"kvca/bench/simtest"
	"kvca/cmd/kvca/config"
	"kvca/cmd/kvca/node"
)

// waitLimit bounds every wait of these tests; none comes near it.
const waitLimit = 20 * time.Second

// running is a node that runs in a test, and ends with it.
type running struct {
	*node.Node
	stop  context.CancelFunc
	ended chan error
	http  *http.Client
}

// onItsOwn are settings of a node that has ports of its own and no peers, unless
// flags say otherwise.
func onItsOwn(t *testing.T, flags map[string][]string) *config.Settings {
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

// run starts a node on ports of its own.
func run(t *testing.T, flags map[string][]string) *running {
	t.Helper()
	return runWith(t, flags, &http.Client{Transport: &http.Transport{}, Timeout: waitLimit})
}

// runWith starts a node that client can ask.
func runWith(t *testing.T, flags map[string][]string, client *http.Client) *running {
	t.Helper()
	s := onItsOwn(t, flags)
	n, err := node.New(s, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	return begun(t, n, client)
}

// begun runs a node until the test ends, and returns when it is ready.
func begun(t *testing.T, n *node.Node, client *http.Client) *running {
	t.Helper()
	ctx, stop := context.WithCancel(context.Background())
	r := &running{Node: n, stop: stop, ended: make(chan error, 1), http: client}
	go func() { r.ended <- n.Run(ctx); close(r.ended) }()
	t.Cleanup(func() {
		stop()
		simtest.Receive(t, r.ended)
		r.http.CloseIdleConnections()
	})
	r.until(t, "/readyz", http.StatusOK)
	return r
}

// until waits for a status of the admin API.
func (r *running) until(t *testing.T, path string, status int) {
	t.Helper()
	for end := time.Now().Add(waitLimit); time.Now().Before(end); {
		answer, err := r.http.Get(r.AdminURL() + path)
		if err != nil {
			t.Fatal(err)
		}
		answer.Body.Close()
		if answer.StatusCode == status {
			return
		}
	}
	t.Fatalf("%s is not %d", path, status)
}

// ends waits for the node's end and returns what it ended with.
func (r *running) ends(t *testing.T) error {
	t.Helper()
	select {
	case err := <-r.ended:
		return err
	case <-time.After(waitLimit):
		t.Fatal("the node does not end")
		return nil
	}
}

func (r *running) chat(t *testing.T, body string) (*http.Response, string) {
	t.Helper()
	answer, err := r.http.Post(r.ClientURL()+"/v1/chat/completions", "application/json", strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	defer answer.Body.Close()
	text, err := io.ReadAll(answer.Body)
	if err != nil {
		t.Fatal(err)
	}
	return answer, string(text)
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
