package config

import (
	"errors"
	"os"
	"strings"
	"testing"

	"kvca/bench/simtest"
)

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
