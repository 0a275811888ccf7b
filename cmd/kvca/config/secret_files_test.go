package config

import (
	"os"
	"strings"
	"testing"

	"kvca/bench/simtest"
)

func TestSecretsThatEveryoneCanReadAreWarnedOf(t *testing.T) {
	token := simtest.WriteFile(t, "admin.token", strings.Repeat("t", 32))
	hash, engine, headers := simtest.WriteFile(t, "hash.key", strings.Repeat("0", 32)), simtest.WriteFile(t, "engine.key", "sk-1"), simtest.WriteFile(t, "headers", "a: b\n")
	file := simtest.WriteFile(t, "kvca.yaml", "backend: [{url: 'http://a:1', api_key_file: "+engine+"}]\n")
	flags := map[string][]string{"admin-token-file": {token}, "hash-key-file": {hash}, "trace-headers-file": {headers}}
	for mode, open := range map[os.FileMode]bool{0o600: false, 0o440: false, 0o644: true} {
		for _, f := range []string{token, hash, engine, headers} {
			if err := os.Chmod(f, mode); err != nil {
				t.Fatal(err)
			}
		}
		found, err := Load(Sources{File: file, Flags: flags})
		if err != nil {
			t.Fatal(err)
		}
		for _, f := range []string{token, hash, engine, headers} {
			if warned := strings.Contains(strings.Join(found.Warnings, "\n"), "chmod 600 "+f); warned != open {
				t.Errorf("%s with mode %v: warned %v, want %v", f, mode, warned, open)
			}
		}
	}
}
