package config

import (
	"bytes"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"testing"
	"time"

	"kvca/cluster/secret"
	"kvca/cmd/kvca/test/simtest"
)

func TestCheckWarnsOfVariablesInAllSourcesAndAcceptsThem(t *testing.T) {
	keys := simtest.WriteFile(t, "keys.yaml", "anonymous:\n  models: [\"${ALLOWED}\"]\n")
	list := simtest.WriteFile(t, "backends.yaml", "- url: http://gpu-1\n  models: [\"${LISTED}\"]\n")
	file := simtest.WriteFile(t, "kvca.yaml", "listen: 127.0.0.1:0\nadmin: 127.0.0.1:0\nalias:\n  gpt: ${MODEL}\n")
	s, err := Check(Sources{File: file, Flags: map[string][]string{"keys-file": {keys}, "discover": {"file:" + list}, "fallback": {"m=${SPARE}"}}})
	if err != nil {
		t.Fatal(err)
	}
	got := strings.Join(s.Warnings, "\n")
	for _, want := range []string{
		"keys.yaml:2: models: ${ALLOWED}", "backends.yaml:2: models: ${LISTED}", "kvca.yaml:4: alias: ${MODEL}", "or set KVCA_ALIAS",
		"--fallback: fallback: ${SPARE}",
	} {
		if !strings.Contains(got, want) {
			t.Errorf("the warnings lack %q:\n%s", want, got)
		}
	}
	var log strings.Builder
	s.LogVariables(slog.New(slog.NewTextHandler(&log, nil)))
	if !strings.Contains(log.String(), "${MODEL}") {
		t.Errorf("logged %q", &log)
	}
}

func TestCheckRefusesAVariableAsAnySecret(t *testing.T) {
	file := func(text string) string { return simtest.WriteFile(t, "file", text) }
	variable, real := file("${KVCA_HASH_KEY}"), strings.Repeat("x", 32)+"\n"
	for name, flags := range map[string]map[string][]string{
		"admin token":       {"admin-token-file": {variable}},
		"token for reading": {"admin-token-file": {file(real)}, "admin-read-token-file": {variable}},
		"hash key":          {"hash-key-file": {variable}},
		"cluster secret":    {"cluster-secret-file": {variable}},
		"second secret":     {"cluster-secret-file": {file(real + "${OLD_CLUSTER_SECRET}\n")}},
		"agent's token":     {"agents-file": {file("gpu-host $AGENT_TOKEN_OF_HOST gpu-1\n")}},
		"trace header":      {"trace-endpoint": {"http://127.0.0.1:1"}, "trace-headers-file": {file("Authorization: Bearer ${TOKEN}\n")}},
		"salt":              {"keys-file": {file("anonymous: {cache_salt: '${SALT}'}\n")}},
		"salt's file":       {"keys-file": {file("anonymous: {cache_salt_file: " + variable + "}\n")}},
	} {
		flags["listen"], flags["admin"] = []string{"127.0.0.1:0"}, []string{"127.0.0.1:0"}
		s, err := Check(Sources{Flags: flags})
		// A keys file with a rejected entry is still loaded.
		if got := fmt.Sprint(err, s.Warnings); !strings.Contains(got, "contains the name of a variable") || err == nil && flags["keys-file"] == nil {
			t.Errorf("%s: got %s", name, got)
		}
	}
}

func TestCheckRefusesAVariableAsAnEnginesKey(t *testing.T) {
	for _, keys := range []string{"os.environ/VLLM_KEY\n", "new-key\n${OLD_KEY}\n"} {
		file := simtest.WriteFile(t, "kvca.yaml", "backend: [{url: 'http://gpu-1', api_key_file: "+simtest.WriteFile(t, "key", keys)+"}]\n")
		if _, err := Check(Sources{File: file}); !strings.Contains(fmt.Sprint(err), "contains the name of a variable") {
			t.Errorf("%q: got %v", keys, err)
		}
	}
}

func TestClusterSecretStaysWhenItsFileBecomesAVariable(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		path := simtest.WriteFile(t, "secret", "# $OLD_SECRET\n"+strings.Repeat("x", 32)+"\n")
		file := NewClusterSecretFile(path)
		source, err := secret.Open(file, nil)
		if err != nil {
			t.Fatal(err)
		}
		go source.Run(t.Context())
		before, _ := source.GossipKeys()
		if err := os.WriteFile(path, []byte("${KVCA_CLUSTER_SECRET}\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute)
		if after, _ := source.GossipKeys(); !bytes.Equal(after, before) || !file.Refused() {
			t.Errorf("the key has changed: %t; refused: %v", !bytes.Equal(after, before), file.Refused())
		}
	})
}
