package main

import (
	"context"
	"io"
	"log/slog"
	"net/http"
	"regexp"
	"strings"
	"testing"
)

// A plain node has no port that a stranger could join it through. Each way in which the
// documentation starts a cluster opens them.
func TestClusterPortsAreOpenOnlyWherePeersAreAskedFor(t *testing.T) {
	secret := writeFile(t, "secret", strings.Repeat("x", 32)+"\n")
	for _, c := range []struct {
		name string
		src  sources
		open bool
	}{
		{"nothing set", sources{}, false},
		{"backends, keys and a hash key", sources{flag: flagsAre(map[string][]string{"backend": {"http://a:1"}, "admin": {"10.0.0.1:8081"}})}, false},
		{"a list of peers that is empty", sources{file: writeFile(t, "kvca.yaml", "join: []\n")}, false},
		{"off", sources{flag: flagsAre(map[string][]string{"gossip": {"off"}, "link": {"127.0.0.1:1"}})}, false},
		{"--gossip", sources{flag: flagsAre(map[string][]string{"gossip": {"127.0.0.1:7946"}})}, true},
		{"--link", sources{flag: flagsAre(map[string][]string{"link": {"127.0.0.1:7947"}})}, true},
		{"--join", sources{flag: flagsAre(map[string][]string{"join": {"127.0.0.1:7956"}})}, true},
		{"--cluster-secret-file", sources{flag: flagsAre(map[string][]string{"cluster-secret-file": {secret}})}, true},
		{"file", sources{file: writeFile(t, "kvca.yaml", "join: [\"localhost:7946\"]\n")}, true},
		{"variables", sources{env: func(name string) (string, bool) {
			v, ok := map[string]string{"KVCA_GOSSIP": ":7946", "KVCA_LINK": ":7947", "KVCA_ADVERTISE": "10.0.0.5"}[name]
			return v, ok
		}}, true},
	} {
		s, err := resolve(c.src)
		if err != nil {
			t.Errorf("%s: %v", c.name, err)
		} else if open := s.cluster.gossip != ""; open != c.open {
			t.Errorf("%s: ports open: %v, want %v", c.name, open, c.open)
		}
	}
}

// Cluster ports without a secret lead past the admin token and the API keys.
func TestClusterPortsThatLeadPastOtherGuardsAreWarnedOf(t *testing.T) {
	token := writeFile(t, "admin.token", strings.Repeat("x", 32)+"\n")
	keys := writeFile(t, "keys.yaml", "tenants: [{name: acme, keys: [\"sha256:"+strings.Repeat("0", 64)+"\"]}]\n")
	secret := writeFile(t, "secret", strings.Repeat("x", 32)+"\n")
	for _, c := range []struct {
		flags map[string][]string
		want  string
	}{
		{map[string][]string{"admin-token-file": {token}, "join": {"127.0.0.1:7956"}}, "any program of this host that connects to 127.0.0.1:7946 and 127.0.0.1:7947 can pose as a node, change backends and read prompts without the admin API's token; set --cluster-secret-file"},
		{map[string][]string{"keys-file": {keys}, "gossip": {"10.0.0.5:7946"}}, "whoever reaches 10.0.0.5:7946 and 127.0.0.1:7947 can pose as a node, change backends and read prompts without an API key; set --cluster-secret-file"},
		{map[string][]string{"admin-token-file": {token}, "keys-file": {keys}, "join": {"127.0.0.1:7956"}, "cluster-secret-file": {secret}}, ""},
		{map[string][]string{"admin-token-file": {token}, "keys-file": {keys}}, ""},
		{map[string][]string{"join": {"127.0.0.1:7956"}}, ""},
	} {
		s, err := resolve(sources{flag: flagsAre(c.flags)})
		if err != nil {
			t.Fatal(err)
		}
		if got := strings.Join(s.warnings, "\n"); !strings.Contains(got, c.want) || c.want == "" && got != "" {
			t.Errorf("%v: warnings %q, want %q", c.flags, got, c.want)
		}
	}
}

// A node that has ports for agents alone takes what an agent says, and no peer.
func TestNodeForAgentsTakesNoPeers(t *testing.T) {
	engine := runMember(t, "engines", nil, map[string][]string{"simulate": {"1"}, "simulate-events": {"true"}, "gossip": {off}, "link": nil}).engines[0]
	s, err := resolve(sources{flag: flagsAre(map[string][]string{
		"listen": {"127.0.0.1:0"}, "admin": {"127.0.0.1:0"}, "backend": {engine.id + "=" + engine.config().URL}, "agents-file": {write(t, "agents", "host "+agentToken+" sim-0\n")},
	})})
	if err != nil {
		t.Fatal(err)
	}
	if !s.cluster.agentsOnly {
		t.Fatal("an agents' file alone lets peers in")
	}
	s.cluster.gossip, s.cluster.link = "127.0.0.1:0", "127.0.0.1:0"
	n, err := newNode(s, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	guarded := begun(t, n, &http.Client{Transport: &http.Transport{}, Timeout: patience})
	stranger := runMember(t, "stranger", nil, map[string][]string{"join": {guarded.gossip()}, "simulate": nil})
	stranger.eventually(t, "kept out", func() bool {
		text, err := adminAPI{base: stranger.AdminURL()}.call(t.Context(), http.MethodGet, "/metrics", nil)
		if err != nil {
			t.Fatal(err)
		}
		return regexp.MustCompile(`(?m)^kvca_cluster_joins_total\{result="failed"\} [1-9]`).Match(text)
	})
	if members := guarded.status(t).Members; len(members) != 1 {
		t.Errorf("members are %+v, want the node alone", members)
	}
	told, err := agentOf(t, "--name", "host", "--token-file", write(t, "token", agentToken+"\n"), "--node", guarded.peers.link, "--events", engine.id+"="+engine.config().Events)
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

func TestGossipIsBoundWhereverItsAddressSays(t *testing.T) {
	for _, c := range []struct{ gossip, advertise, bind, told string }{
		{":7946", "10.0.0.5", "0.0.0.0:7946", "10.0.0.5"},
		{":7946", "fd00::5", "[::]:7946", "fd00::5"},
		{"[::]:7946", "10.0.0.5", "[::]:7946", "10.0.0.5"},
		{"10.0.0.5:7946", "", "10.0.0.5:7946", ""},
		{"localhost:7946", "localhost", "127.0.0.1:7946", "127.0.0.1"},
	} {
		bind, told, err := (&clusterSettings{gossip: c.gossip, advertise: c.advertise}).gossipAddresses(t.Context())
		if err != nil || bind != c.bind || told != c.told {
			t.Errorf("%q that advertises %q: bound at %q, told %q, error %v; want %q and %q", c.gossip, c.advertise, bind, told, err, c.bind, c.told)
		}
	}
}
