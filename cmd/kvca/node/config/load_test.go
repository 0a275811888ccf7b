package config

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend"
	"kvca/state"
)

// envIs returns a fake environment with the given variables.
func envIs(m map[string]string) func(string) (string, bool) {
	return func(name string) (string, bool) { v, ok := m[name]; return v, ok }
}

func TestFlagBeatsEnvironmentBeatsFileBeatsDefault(t *testing.T) {
	file := simtest.WriteFile(t, "kvca.yaml", "ttl: 3m\nbackend: [http://file:1]\ndebug_headers: true\nnode_name: filed\n")
	flags := map[string][]string{"ttl": {"1m"}, "backend": {"http://flag:1", "http://flag:2"}, "debug-headers": {"false"}}
	env := map[string]string{"KVCA_TTL": "2m", "KVCA_BACKEND": "http://env:1, http://env:2", "KVCA_DEBUG_HEADERS": "true", "KVCA_NODE_NAME": ""}
	for _, c := range []struct {
		name     string
		src      Sources
		ttl      time.Duration
		backends string
		debug    bool
		node     string
	}{
		{"all", Sources{Flags: flags, Env: envIs(env), File: file}, time.Minute, "flag:1 flag:2", false, "filed"},
		{"no flags", Sources{Flags: nil, Env: envIs(env), File: file}, 2 * time.Minute, "env:1 env:2", true, "filed"},
		{"file", Sources{Flags: nil, Env: nil, File: file}, 3 * time.Minute, "file:1", true, "filed"},
		{"nothing", Sources{}, 24 * time.Hour, "", false, hostName()},
	} {
		t.Run(c.name, func(t *testing.T) {
			s, err := Load(c.src)
			if err != nil {
				t.Fatal(err)
			}
			var ids []string
			for _, b := range s.Backends {
				ids = append(ids, b.ID)
			}
			if got := strings.Join(ids, " "); s.BlockMap.TTL != c.ttl || got != c.backends || s.Proxy.DebugHeaders != c.debug || s.Proxy.Node != c.node {
				t.Errorf("got ttl %v, backends %q, debug headers %v, node %s", s.BlockMap.TTL, got, s.Proxy.DebugHeaders, s.Proxy.Node)
			}
		})
	}
}

func TestAllErrorsAreReportedTogetherWithTheirLocations(t *testing.T) {
	file := simtest.WriteFile(t, "kvca.yaml", `listen: 8080
lisen: ":1"
block-size: 512
ttl: soon

backend:
  - gpu-1=http://a:1
  - gpu-1=http://b:1
  - ftp://c:1
  - id: gpu-2
    url: http://d:1
    wieght: 2
    weight: -1
  - url: http://e:1
    id: gpu-3
    weight: 2000
  - url: http://f:1
    models: {one: 1}
  - [nested]
policy: best
max_index_bytes: 96 MBit
debug_headers: maybe
alias: {a: {b: c}}
ttl: 5m
simulate:
drain_timeout: [1s]
body_budget: 1MiB
`)
	_, err := Load(Sources{Flags: map[string][]string{"health-interval": {"two"}}, Env: envIs(map[string]string{"KVCA_PATH": "v1/audio"}), File: file})
	var got Faults
	if !errors.As(err, &got) {
		t.Fatalf("error is %v", err)
	}
	var text []string
	for _, f := range got {
		text = append(text, strings.TrimPrefix(f.String(), file+":"))
	}
	golden(t, "testdata/faults.txt", strings.Join(text, "\n")+"\n")
}

func TestFileValueIsValidatedEvenIfAFlagOverridesIt(t *testing.T) {
	file := simtest.WriteFile(t, "kvca.yaml", "ttl: soon\n")
	_, err := Load(Sources{Flags: map[string][]string{"ttl": {"1m"}}, Env: nil, File: file})
	if err == nil || !strings.Contains(err.Error(), file+`:1: ttl: "soon"`) {
		t.Errorf("error is %v", err)
	}
}

func TestMalformedConfigurationFilesAreRejected(t *testing.T) {
	for text, want := range map[string]string{
		"listen: [":                  ":1: invalid YAML",
		"- listen":                   ":1: the file contains a list",
		"just text":                  "the file contains a single value",
		"ttl: 1m\n---\nttl: 2m":      ":3: a second document",
		"ttl: &x 1m\n":               ":1: ttl: is YAML's Anchor, which is not supported",
		"ttl: !!str 1m\n":            ":1: ttl: is YAML's Tag, which is not supported",
		"\n\nlisten:\n  a: 1\n":      "listen: is a mapping: want HOST:PORT",
		"ttl: 1m\n\tadmin: \":1\"\n": ":2: ",
	} {
		_, err := Load(Sources{File: simtest.WriteFile(t, "kvca.yaml", text)})
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: error is %v, want %q in it", text, err, want)
		}
	}
	for _, text := range []string{"", "# nothing\n", "---\n", "backend:\n  # - http://a:1\n"} {
		if _, err := Load(Sources{File: simtest.WriteFile(t, "kvca.yaml", text)}); err != nil {
			t.Errorf("%q: %v", text, err)
		}
	}
	if _, err := Load(Sources{File: "/nonexistent.yaml"}); err == nil || !strings.Contains(err.Error(), "/nonexistent.yaml: can't be read") {
		t.Errorf("error is %v", err)
	}
}

func TestInvalidBackendIDsAreRejected(t *testing.T) {
	const want = "want 1 to 128 letters"
	for name, src := range map[string]Sources{
		"flag":     {Flags: map[string][]string{"backend": {"*=http://a:1"}}},
		"variable": {Env: envIs(map[string]string{"KVCA_BACKEND": "gpu\u202e1=http://a:1"})},
		"file":     {File: simtest.WriteFile(t, "kvca.yaml", "backend:\n  - a b=http://a:1\n")},
		"mapping":  {File: simtest.WriteFile(t, "kvca.yaml", "backend:\n  - id: a/b\n    url: http://a:1\n")},
	} {
		if _, err := Load(src); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: error is %v, want %q in it", name, err, want)
		}
	}
}

func TestBackendsAsMappings(t *testing.T) {
	key := simtest.WriteFile(t, "key", "sk-1\n")
	s, err := Load(Sources{File: simtest.WriteFile(t, "kvca.yaml", `
backend:
  - id: a
    url: https://gpu:8443
    weight: 2.5
    models: [llama, qwen]
    cache_tokens: 400000
    insecure_skip_verify: true
    api_key_file: `+key)})
	if err != nil {
		t.Fatal(err)
	}
	b := s.Backends[0]
	if b.ID != "a" || b.URL != "https://gpu:8443" || b.Weight != 2.5 || !slices.Equal(b.Models, []string{"llama", "qwen"}) ||
		b.CacheTokens != 400000 || b.APIKey != "sk-1" || !b.InsecureSkipVerify {
		t.Errorf("got %+v", b)
	}
}

func TestPairsAndFieldsByModel(t *testing.T) {
	s, err := Load(Sources{Flags: map[string][]string{
		"model-policy": {"org/m=p2c", "a=b=random"},
		"alias":        {"gpt-4o=llama"},
		"cbr-out":      {"trace_id", "llama=user_*"},
		"cbr-in":       {"llama=user", "llama=think_hard"},
		"cbr-behind":   {"verbosity"},
		"cbr-order":    {"llama=system-first", "tools-first"},
	}})
	if err != nil {
		t.Fatal(err)
	}
	if s.Router.Policies["org/m"] != "p2c" || s.Router.Policies["a=b"] != "random" || s.Proxy.Aliases["gpt-4o"] != "llama" {
		t.Errorf("policies %v, aliases %v", s.Router.Policies, s.Proxy.Aliases)
	}
	if s.Proxy.Rules["llama"] == nil || s.Proxy.Rules[""] == nil {
		t.Errorf("rules %v", s.Proxy.Rules)
	}
}

func TestInvalidPairsAreRejected(t *testing.T) {
	for name, values := range map[string][]string{
		"alias":        {"a"},
		"model-policy": {"=cost"},
		"cbr-out":      {"messages"},
		"cbr-in":       {"messages"},
		"cbr-behind":   {"model"},
		"cbr-order":    {"llama=backwards"},
		"path":         {"v1/x"},
	} {
		if _, err := Load(Sources{Flags: map[string][]string{name: values}}); err == nil {
			t.Errorf("--%s %v was taken", name, values)
		}
	}
	if _, err := Load(Sources{Flags: map[string][]string{"alias": {"a=b", "a=c"}}}); err == nil || !strings.Contains(err.Error(), "given twice") {
		t.Errorf("error is %v", err)
	}
}

func TestHashKeyFiles(t *testing.T) {
	text := simtest.WriteFile(t, "hex", "000102030405060708090a0b0c0d0e0f\n")
	raw := simtest.WriteFile(t, "raw", "\x00\x01\x02\x03\x04\x05\x06\x07\x08\x09\x0a\x0b\x0c\x0d\x0e\x0f")
	var keys []any
	for _, file := range []string{text, raw} {
		s, err := Load(Sources{Flags: map[string][]string{"hash-key-file": {file}}})
		if err != nil {
			t.Fatal(err)
		}
		keys = append(keys, s.Proxy.Key)
	}
	if keys[0] != keys[1] {
		t.Error("the same key in two notations gives two keys")
	}
	bad := simtest.WriteFile(t, "bad", "secret, but no key")
	_, err := Load(Sources{Flags: map[string][]string{"hash-key-file": {bad}}})
	if err == nil || strings.Contains(err.Error(), "secret") || !strings.Contains(err.Error(), "want 32 hex digits") {
		t.Errorf("error is %v", err)
	}
}

func TestShippedConfigurationIsValidAndNamesNoBackend(t *testing.T) {
	s, err := Load(Sources{File: "../../../../deploy/kvca.yaml"})
	if err != nil {
		t.Fatal(err)
	}
	if len(s.Backends) > 0 || len(s.Discover) > 0 {
		t.Errorf("an installed node would call %v and %v", s.Backends, s.Discover)
	}
}

func TestLongConfigurationIsWarnedOf(t *testing.T) {
	longtest.SkipIfShort(t)
	file := simtest.WriteFile(t, "kvca.yaml", "policy: p2c\n"+strings.Repeat("#", maxFileBytes-1000))
	s, err := Load(Sources{File: file})
	if err != nil || !strings.Contains(strings.Join(s.Warnings, "\n"), "bytes of at most 1048576") {
		t.Errorf("got %v, %q", err, s.Warnings)
	}
}

func TestTooManyBackendsAreRejected(t *testing.T) {
	for extra, refused := range []bool{false, true} {
		s := newSettings()
		s.Simulate, s.Backends = 1, make([]backend.Config, state.MaxBackends-1+extra)
		if err := errors.Join(s.finish()...); strings.Contains(fmt.Sprint(err), "want at most 16384") != refused {
			t.Errorf("%d backends and a simulated one: %.300v", len(s.Backends), err)
		}
	}
}

func TestVideoJobsAndTheirPatternAreWarnedOf(t *testing.T) {
	s, err := Load(Sources{Flags: map[string][]string{"path": {"/v1/videos"}}})
	if err != nil || !strings.Contains(strings.Join(s.Warnings, "\n"), "/v1/videos/sync") {
		t.Errorf("got %v, %q", err, s.Warnings)
	}
	s, err = Load(Sources{Flags: map[string][]string{"path": {"/v1/videos/*"}}})
	if err != nil || !strings.Contains(strings.Join(s.Warnings, "\n"), "is a pattern") {
		t.Errorf("a pattern: %v", err)
	}
}

func TestMisspeltVariablesAreWarnedOf(t *testing.T) {
	s := newSettings()
	err := s.CheckUnknownVariables([]string{
		"KVCA_BACKENDS=http://me:geheim@a:1", "KVCA_BACKEND=http://a:1", "KVCA_ANYTHING=x", "KVCA_CONFIG=x", "PATH=x",
		"KVCA_SERVICE_HOST=10.0.0.1", "KVCA_PORT=tcp://10.0.0.1:8080", "KVCA_ADMIN_PORT_8081_TCP_ADDR=10.0.0.1", "KVCA_SERVICE_PORT_HTTP=80",
	})
	if err != nil || len(s.Warnings) != 2 || !strings.Contains(s.Warnings[0], "KVCA_BACKENDS is not a setting and has no effect: want KVCA_BACKEND?") ||
		!strings.Contains(s.Warnings[1], "KVCA_ANYTHING") || strings.Contains(s.Warnings[0], "geheim") {
		t.Errorf("warnings %q", s.Warnings)
	}
}

func TestMisspeltVariableOfAProtectionIsRefused(t *testing.T) {
	s, err := Load(Sources{Flags: map[string][]string{"hash-key-file": {simtest.WriteFile(t, "hash.key", strings.Repeat("ab", 16))}}})
	if err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]string{
		"KVCA_KEY_FILE": "KVCA_KEYS_FILE", "KVCA_ADMIN_TOKEN": "KVCA_ADMIN_TOKEN_FILE", "KVCA_TLS_CLIENTCA": "KVCA_TLS_CLIENT_CA",
		"KVCA_HASH_KEY": "", // its file is set, and a template may have read it
		"KVCA_API_KEY":  "", // this variable is meant for clients
	} {
		err := s.CheckUnknownVariables([]string{name + "=geheim"})
		if (err == nil) != (want == "") || err != nil && (!strings.Contains(err.Error(), "want "+want) || strings.Contains(err.Error(), "geheim")) {
			t.Errorf("%s: got %v, want %q", name, err, want)
		}
	}
}
