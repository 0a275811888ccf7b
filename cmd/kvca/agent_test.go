package main

import (
	"bytes"
	"context"
	"io"
	"log/slog"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/urfave/cli/v2"

	"kvca/cmd/kvca/node"
	"kvca/cmd/kvca/node/config"
	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
)

func post(t *testing.T, url string) {
	t.Helper()
	resp, err := http.Post(url, "application/json", strings.NewReader("{}"))
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	if resp.StatusCode/100 != 2 {
		text, _ := io.ReadAll(resp.Body)
		t.Fatalf("POST %s: %s %s", url, resp.Status, text)
	}
}

// agentOf parses an agent's command line.
func agentOf(t *testing.T, args ...string) (s *config.Agent, err error) {
	t.Helper()
	command := agentCommand()
	command.Action = func(c *cli.Context) error {
		s, err = config.ReadAgent(c)
		return nil
	}
	app := &cli.App{Commands: []*cli.Command{command}, ErrWriter: io.Discard, Writer: io.Discard, ExitErrHandler: func(*cli.Context, error) {}}
	if runErr := app.Run(append([]string{"kvca", "agent"}, args...)); runErr != nil {
		t.Fatal(runErr)
	}
	return s, err
}

const agentToken = "a-token-of-more-than-16-bytes"

func TestAgentsBlocksReachTheClusterAndAreDroppedWhenItStops(t *testing.T) {
	longtest.SkipIfShort(t)
	t.Parallel()
	agents := simtest.WriteFile(t, "agents", "host "+agentToken+" sim-0,sim-1\n")
	engines := runMember(t, "engines", nil, map[string][]string{"simulate-events": {"true"}, "gossip": {config.Off}, "link": nil})
	var nodes []*running
	for _, name := range []string{"gw-0", "gw-1"} {
		flags := map[string][]string{"agents-file": {agents}, "simulate": nil}
		for _, e := range engines.SimulatedBackends() {
			flags["backend"] = append(flags["backend"], e.ID+"="+e.URL)
		}
		nodes = append(nodes, runMember(t, name, nodes, flags))
	}
	args := []string{"--name", "host", "--token-file", simtest.WriteFile(t, "token", agentToken+"\n"), "--node", nodes[0].LinkAddress()}
	for _, e := range engines.SimulatedBackends() {
		args = append(args, "--events", e.ID+"="+e.Events)
	}
	s, err := agentOf(t, args...)
	if err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- runAgent(ctx, s, slog.New(slog.DiscardHandler), io.Discard, io.Discard) }()
	body := conversation(4000, false)
	for _, r := range nodes {
		r.eventually(t, "told by the agent", func() bool { return r.live(t) == 2 })
	}
	nodes[0].Chat(t, body)
	for _, r := range nodes {
		r.predicts(t, body)
	}
	stop()
	if err := simtest.Receive(t, ended); err != nil {
		t.Error(err)
	}
	for _, r := range nodes {
		r.eventually(t, "rid of what the agent told", func() bool { return len(r.status(t).Index.Sources) == 0 })
	}
}

func TestAgentSaysWhatIsMissing(t *testing.T) {
	for _, c := range []struct {
		args []string
		want []string
	}{
		{nil, []string{"--node: missing", "--token-file: missing", "--events: missing"}},
		{[]string{"--node", "foo"}, []string{`--node: "foo" is not a node address: want the HOST:PORT of its --link`}},
		{[]string{"--log-level", "loud"}, []string{`--log-level: "loud": want one of debug, info, warn, error`}},
		{[]string{"--grace", "soon", "--ranks", "0"}, []string{`--grace: "soon" is not a duration: want`, `--ranks: "0" is out of range: want 1 to`}},
		{[]string{"--backend", "a"}, []string{"want -- followed by a command"}},
		{[]string{"--", "sleep", "1"}, []string{"--backend"}},
		{[]string{"--events", "a=auto"}, []string{"want a=URL"}},
		{[]string{"--events", "*=auto"}, []string{"instead of *"}},
		{[]string{"--events", "a=tcp://h:1", "--backend", "a", "--", "sleep", "1"}, []string{"leave it out"}},
		{[]string{"--engine", "nonsense", "--max-bytes", "lots"}, []string{"--engine: \"nonsense\": want ID=URL", "--max-bytes: \"lots\" is not a size"}},
	} {
		_, err := agentOf(t, c.args...)
		for _, want := range c.want {
			if err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("%q: %v, want %q in it", c.args, err, want)
			}
		}
	}
}

func TestEnginesAreStartedWithTheirEvents(t *testing.T) {
	events, replay := netip.MustParseAddrPort("127.0.0.1:5001"), netip.MustParseAddrPort("127.0.0.1:6001")
	for _, c := range []struct {
		command string
		want    []string // each must occur once in the command
		not     string
	}{
		{"vllm serve m", []string{"--enable-prefix-caching", `"enable_kv_cache_events":true`, `"endpoint":"tcp://127.0.0.1:5001"`, `"replay_endpoint":"tcp://127.0.0.1:6001"`}, "hash"},
		{"vllm serve m --enable_prefix_caching", []string{"prefix", "--kv-events-config"}, "--enable-prefix-caching"},
		{"vllm serve m --no-enable-prefix-caching", []string{"prefix-caching"}, " --enable-prefix-caching"},
		{"vllm serve m --data-parallel-rank 3", []string{"tcp://127.0.0.1:4998", "tcp://127.0.0.1:5998"}, "5001"},
		{"vllm serve m --data_parallel_rank=3", []string{"tcp://127.0.0.1:4998"}, "5001"},
		{"vllm serve m --kv_events_config={}", []string{"events"}, "--kv-events-config"},
		{"python -m sglang.launch_server", []string{`"publisher":"zmq"`, "tcp://127.0.0.1:5001"}, "prefix-caching"},
	} {
		line := strings.Join(withEvents(strings.Fields(c.command), events, replay), " ")
		for _, want := range c.want {
			if strings.Count(line, want) != 1 {
				t.Errorf("%s: started as %q, want %q in it once", c.command, line, want)
			}
		}
		if strings.Contains(line, c.not) {
			t.Errorf("%s: started as %q, with %q", c.command, line, c.not)
		}
	}
}

// An engine that exits is restarted. Stopping an engine also stops its child processes.
func TestEngineIsRestartedAndStoppedWithItsChildren(t *testing.T) {
	longtest.SkipIfShort(t)
	dir := t.TempDir()
	script := simtest.WriteFile(t, "engine.sh", `echo run >> "$1/runs"
if [ "$(wc -l < "$1/runs")" -lt 2 ]; then exit 3; fi
sleep 1000 & echo $! > "$1/child"; wait
`)
	p := &supervisor{argv: []string{"sh", script, dir}, env: os.Environ(), grace: 5 * time.Second, log: slog.New(slog.DiscardHandler), out: io.Discard, errs: io.Discard}
	ctx, stop := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- p.run(ctx) }()
	child := filepath.Join(dir, "child")
	waitFor(t, "an engine that is started a second time", func() bool {
		text, err := os.ReadFile(child)
		return err == nil && bytes.HasSuffix(text, []byte("\n"))
	})
	pid, err := os.ReadFile(child)
	if err != nil {
		t.Fatal(err)
	}
	stop()
	if err := simtest.Receive(t, ended); err != nil {
		t.Error(err)
	}
	proc := filepath.Join("/proc", strings.TrimSpace(string(pid)), "stat")
	waitFor(t, "an engine's child that ends", func() bool {
		stat, err := os.ReadFile(proc)
		return err != nil || bytes.Contains(stat, []byte(") Z "))
	})
}

// waitFor polls until done returns true. It is for conditions that depend on other processes.
func waitFor(t *testing.T, what string, done func() bool) {
	t.Helper()
	for end := time.Now().Add(waitLimit); !done(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("waited in vain for %s", what)
		}
	}
}

// A node whose cluster ports are open only for agents accepts an agent's data, but no peer.
func TestAgentOnlyNodeRejectsPeers(t *testing.T) {
	longtest.SkipIfShort(t)
	engine := runMember(t, "engines", nil, map[string][]string{"simulate": {"1"}, "simulate-events": {"true"}, "gossip": {config.Off}, "link": nil}).SimulatedBackends()[0]
	s, err := config.Load(config.Sources{Flags: map[string][]string{
		"listen": {"127.0.0.1:0"}, "admin": {"127.0.0.1:0"}, "backend": {engine.ID + "=" + engine.URL}, "agents-file": {simtest.WriteFile(t, "agents", "host "+agentToken+" sim-0\n")},
	}})
	if err != nil {
		t.Fatal(err)
	}
	if !s.Cluster.AgentsOnly {
		t.Fatal("an agents' file alone lets peers in")
	}
	s.Cluster.Gossip, s.Cluster.Link = "127.0.0.1:0", "127.0.0.1:0"
	n, err := node.New(s, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	guarded := startUntilReady(t, n, &http.Client{Transport: &http.Transport{}, Timeout: waitLimit})
	stranger := runMember(t, "stranger", nil, map[string][]string{"join": {guarded.GossipAddress()}, "simulate": {"1"}})
	stranger.eventually(t, "kept out", func() bool {
		text, err := adminClient{base: stranger.AdminURL()}.call(t.Context(), http.MethodGet, "/metrics", nil)
		if err != nil {
			t.Fatal(err)
		}
		return regexp.MustCompile(`(?m)^kvca_cluster_joins_total\{result="failed"\} [1-9]`).Match(text)
	})
	if members := guarded.status(t).Members; len(members) != 1 {
		t.Errorf("members are %+v, want the node alone", members)
	}
	told, err := agentOf(t, "--name", "host", "--token-file", simtest.WriteFile(t, "token", agentToken+"\n"), "--node", guarded.LinkAddress(), "--events", engine.ID+"="+engine.Events)
	if err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- runAgent(ctx, told, slog.New(slog.DiscardHandler), io.Discard, io.Discard) }()
	guarded.eventually(t, "told by the agent", func() bool { return guarded.live(t) == 1 })
	stop()
	if err := <-ended; err != nil {
		t.Error(err)
	}
}

func TestAgentsVariablesAreKnown(t *testing.T) {
	s := new(config.Settings)
	var environ []string
	for _, command := range newApp(nil, nil, nil).Commands {
		for _, f := range command.Flags {
			if f, ok := f.(interface{ GetEnvVars() []string }); ok {
				environ = append(environ, f.GetEnvVars()...)
			}
		}
	}
	if err := s.CheckUnknownVariables(environ); err != nil || len(environ) == 0 || len(s.Warnings) > 0 {
		t.Errorf("of %q these are unknown: %q", environ, s.Warnings)
	}
}
