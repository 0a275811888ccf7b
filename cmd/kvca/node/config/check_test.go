package config

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"kvca/cmd/kvca/test/simtest"
)

func TestCheckWarnsOfLikelyMistakesInSettings(t *testing.T) {
	for _, c := range []struct{ tenant, node, want string }{
		{"class: 1", "max_active: 0", "class or weight of chat has no effect"},
		{"class: 1", "max_active: 4", ""},
		{"class: 1", "max_active: 0\nsession_wait: 1m", ""},
		{"class: 1", "max_active: 0\nclient_timeout: 10m", ""},
		{"class: 1, client_timeout: 10m", "max_active: 0", ""},
		{"class: 1, client_timeout: 1m", "max_active: 0", "has no effect"},
		{"class: 1, client_timeout: 10m", "max_active: 0\nsession_wait: 0", "has no effect"},
		{"client_timeout: 10", "", "client_timeout of chat has no unit"},
		{"client_timeout: 10s", "", ""},
		{"client_timeout: 600", "", ""},
		{"class: 5", "client_timeout: 10", "client_timeout has no unit"},
		{"class: 5", "client_timeout: 10s", ""},
		{"class: 5", "client_timeout: 600", ""},
		{"priority: 100", "", "set class"},
		{"priority: 1", "", "set class"},
		{"priority: 100", "engine_priority: true", ""},
		{"time_per_token: 5", "max_active: auto", "has no unit"},
		{"time_per_token: 5s", "max_active: auto", ""},
		{"time_per_token: 5s", "max_active: 4", "--max-active is a number"},
		{"class: 5", "max_active: auto\ntime_per_token: 5", "has no unit"},
		{"class: 5", "max_active: 0\ntime_per_token: 80ms", "--max-active is a number"},
		{"class: 1, time_per_token: 5s, reserved_percent: 10", "time_per_token: 80ms", ""},
		{"class: 5", "trace_ratio: -0.5", "no effect: want 0 to 1"},
		{"class: 5", "trace_ratio: 0.5", ""},
	} {
		keys := simtest.WriteFile(t, "keys.yaml", "anonymous: {}\ntenants: [{name: chat, "+c.tenant+"}]")
		s, err := Check(Sources{File: simtest.WriteFile(t, "kvca.yaml", "listen: 127.0.0.1:0\nadmin: 127.0.0.1:0\nkeys_file: "+keys+"\n"+c.node)})
		if got := strings.Join(s.Warnings, "; "); err != nil || !strings.Contains(got, c.want) || (got == "") != (c.want == "") {
			t.Errorf("%+v: got %q and %v", c, got, err)
		}
	}
}

// By default, a node has no port through which a stranger could join it. Every documented way to
// start a cluster opens those ports.
func TestClusterPortsOpenOnlyIfAClusterIsConfigured(t *testing.T) {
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
			v, ok := map[string]string{"KVCA_GOSSIP": ":7946", "KVCA_LINK": ":7947", "KVCA_INSECURE_CLUSTER": "true", "KVCA_ADVERTISE": "10.0.0.5"}[name]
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

// Cluster ports without a secret would let anyone bypass the admin token and the API keys.
func TestClusterPortsThatBypassAuthenticationCauseAWarning(t *testing.T) {
	token := simtest.WriteFile(t, "admin.token", strings.Repeat("x", 32)+"\n")
	keys := simtest.WriteFile(t, "keys.yaml", "tenants: [{name: acme, keys: [\"sha256:"+strings.Repeat("0", 64)+"\"]}]\n")
	secret := simtest.WriteFile(t, "secret", strings.Repeat("x", 32)+"\n")
	for _, c := range []struct {
		flags map[string][]string
		want  string
	}{
		{map[string][]string{"admin-token-file": {token}, "join": {"127.0.0.1:7956"}}, "any program on this host that connects to 127.0.0.1:7946 and 127.0.0.1:7947 can pose as a node, change backends and read prompts without the admin API's token; set --cluster-secret-file"},
		{map[string][]string{"keys-file": {keys}, "gossip": {"10.0.0.5:7946"}, "insecure-cluster": {"true"}}, ""},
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

func TestSecretsThatEveryoneCanReadAreWarnedOf(t *testing.T) {
	token := simtest.WriteFile(t, "admin.token", strings.Repeat("t", 32))
	hash, engine, headers := simtest.WriteFile(t, "hash.key", strings.Repeat("0", 32)), simtest.WriteFile(t, "engine.key", "sk-1"), simtest.WriteFile(t, "headers", "a: b\n")
	admin := simtest.WriteFile(t, "admin.key", "sk-2")
	file := simtest.WriteFile(t, "kvca.yaml", "backend: [{url: 'http://a:1', api_key_file: "+engine+", admin_key_file: "+admin+"}]\n")
	flags := map[string][]string{"admin-token-file": {token}, "hash-key-file": {hash}, "trace-headers-file": {headers}}
	for mode, open := range map[os.FileMode]bool{0o600: false, 0o440: false, 0o644: true} {
		for _, f := range []string{token, hash, engine, admin, headers} {
			if err := os.Chmod(f, mode); err != nil {
				t.Fatal(err)
			}
		}
		found, err := Load(Sources{File: file, Flags: flags})
		if err != nil {
			t.Fatal(err)
		}
		for _, f := range []string{token, hash, engine, admin, headers} {
			if warned := strings.Contains(strings.Join(found.Warnings, "\n"), "chmod o-rwx "+f); warned != open {
				t.Errorf("%s with mode %v: warned %v, want %v", f, mode, warned, open)
			}
		}
	}
}

func TestCheckWarnsOfWorldReadableKeysAsANodeDoes(t *testing.T) {
	cert, key, _ := simtest.CertificateFiles(t)
	secret, free := simtest.WriteFile(t, "secret", strings.Repeat("s", 32)), []string{"127.0.0.1:0"}
	for mode, warnings := range map[os.FileMode]int{0o640: 0, 0o644: 2} {
		if err := errors.Join(os.Chmod(key, mode), os.Chmod(secret, mode)); err != nil {
			t.Fatal(err)
		}
		s, err := Check(Sources{Flags: map[string][]string{
			"listen": free, "admin": free, "gossip": free, "link": free, "tls-cert": {cert}, "tls-key": {key}, "cluster-secret-file": {secret},
		}})
		if err != nil || len(s.Warnings) != warnings {
			t.Errorf("mode %v: %v, warnings %q, want %d", mode, err, s.Warnings, warnings)
		}
	}
}

func TestCheckWarnsOfGroupsAndSizesInDiscoveryFiles(t *testing.T) {
	source := func(backends int, group string) string {
		var list strings.Builder
		for i := range backends {
			fmt.Fprintf(&list, "- {url: \"http://e%d\", group: %s}\n", i, group)
		}
		file := filepath.Join(t.TempDir(), "backends.yaml")
		if err := os.WriteFile(file, []byte(list.String()), 0o600); err != nil {
			t.Fatal(err)
		}
		return "file:" + file
	}
	full := func() string { return source(4096, "next") }
	for name, c := range map[string]struct{ sources, want []string }{
		"right":             {[]string{source(2, "next")}, nil},
		"misspelled":        {[]string{source(2, "nxet")}, []string{"lists the group next", "the group nxet has no share"}},
		"beside DNS":        {[]string{source(2, "nxet"), "dns://engines:8000"}, []string{"the group nxet has no share"}},
		"too long":          {[]string{source(4100, "next")}, []string{"lists 4100 backends"}},
		"too long together": {[]string{full(), full(), full(), full(), source(1, "next")}, []string{"backends to 16385"}},
	} {
		s, err := Check(Sources{Flags: map[string][]string{
			"discover": c.sources, "group-share": {"next=10"}, "listen": {"127.0.0.1:0"}, "admin": {"127.0.0.1:0"},
		}})
		if err != nil || len(s.Warnings) != len(c.want) {
			t.Fatalf("%s: error %v, warnings %q, want %q", name, err, s.Warnings, c.want)
		}
		for i, want := range c.want {
			if !strings.Contains(s.Warnings[i], want) {
				t.Errorf("%s: %q lacks %q", name, s.Warnings[i], want)
			}
		}
	}
}
