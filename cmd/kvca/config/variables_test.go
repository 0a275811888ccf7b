package config

import (
	"log/slog"
	"strings"
	"testing"

	"kvca/bench/simtest"
)

func TestCheckWarnsOfVariablesInAllSourcesAndAcceptsThem(t *testing.T) {
	keys := simtest.WriteFile(t, "keys.yaml", "anonymous:\n  cache_salt: ${SALT}\n")
	list := simtest.WriteFile(t, "backends.yaml", "- url: http://gpu-1\n  models: [\"${LISTED}\"]\n")
	file := simtest.WriteFile(t, "kvca.yaml", "listen: 127.0.0.1:0\nadmin: 127.0.0.1:0\nalias:\n  gpt: ${MODEL}\n")
	s, err := Check(Sources{File: file, Flags: map[string][]string{"keys-file": {keys}, "discover": {"file:" + list}, "fallback": {"m=${SPARE}"}}})
	if err != nil {
		t.Fatal(err)
	}
	got := strings.Join(s.Warnings, "\n")
	for _, want := range []string{
		"keys.yaml:2: cache_salt: ${SALT}", "cache_salt_file", "backends.yaml:2: models: ${LISTED}", "kvca.yaml:4: alias: ${MODEL}", "or set KVCA_ALIAS",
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
