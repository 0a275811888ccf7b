package config

import (
	"strings"
	"testing"

	"kvca/bench/simtest"
)

// A plain node has no port that a stranger could join it through. Each way in which the
// documentation starts a cluster opens them.
func TestClusterPortsAreOpenOnlyWherePeersAreAskedFor(t *testing.T) {
	secret := simtest.WriteFile(t, "secret", strings.Repeat("x", 32)+"\n")
	for _, c := range []struct {
		name string
		src  Sources
		open bool
	}{
		{"nothing set", Sources{}, false},
		{"backends, keys and a hash key", Sources{Flags: map[string][]string{"backend": {"http://a:1"}, "admin": {"10.0.0.1:8081"}}}, false},
		{"a list of peers that is empty", Sources{File: simtest.WriteFile(t, "kvca.yaml", "join: []\n")}, false},
		{"off", Sources{Flags: map[string][]string{"gossip": {"off"}, "link": {"127.0.0.1:1"}}}, false},
		{"--gossip", Sources{Flags: map[string][]string{"gossip": {"127.0.0.1:7946"}}}, true},
		{"--link", Sources{Flags: map[string][]string{"link": {"127.0.0.1:7947"}}}, true},
		{"--join", Sources{Flags: map[string][]string{"join": {"127.0.0.1:7956"}}}, true},
		{"--cluster-secret-file", Sources{Flags: map[string][]string{"cluster-secret-file": {secret}}}, true},
		{"file", Sources{File: simtest.WriteFile(t, "kvca.yaml", "join: [\"localhost:7946\"]\n")}, true},
		{"variables", Sources{Env: func(name string) (string, bool) {
			v, ok := map[string]string{"KVCA_GOSSIP": ":7946", "KVCA_LINK": ":7947", "KVCA_ADVERTISE": "10.0.0.5"}[name]
			return v, ok
		}}, true},
	} {
		s, err := Load(c.src)
		if err != nil {
			t.Errorf("%s: %v", c.name, err)
		} else if open := s.Cluster.Gossip != ""; open != c.open {
			t.Errorf("%s: ports open: %v, want %v", c.name, open, c.open)
		}
	}
}

// Cluster ports without a secret lead past the admin token and the API keys.
func TestClusterPortsThatLeadPastOtherGuardsAreWarnedOf(t *testing.T) {
	token := simtest.WriteFile(t, "admin.token", strings.Repeat("x", 32)+"\n")
	keys := simtest.WriteFile(t, "keys.yaml", "tenants: [{name: acme, keys: [\"sha256:"+strings.Repeat("0", 64)+"\"]}]\n")
	secret := simtest.WriteFile(t, "secret", strings.Repeat("x", 32)+"\n")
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
		s, err := Load(Sources{Flags: c.flags})
		if err != nil {
			t.Fatal(err)
		}
		if got := strings.Join(s.Warnings, "\n"); !strings.Contains(got, c.want) || c.want == "" && got != "" {
			t.Errorf("%v: warnings %q, want %q", c.flags, got, c.want)
		}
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
		bind, told, err := (&Cluster{Gossip: c.gossip, Advertise: c.advertise}).GossipAddresses(t.Context())
		if err != nil || bind != c.bind || told != c.told {
			t.Errorf("%q that advertises %q: bound at %q, told %q, error %v; want %q and %q", c.gossip, c.advertise, bind, told, err, c.bind, c.told)
		}
	}
}
