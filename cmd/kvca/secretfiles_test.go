package main

import (
	"os"
	"strings"
	"testing"
)

// A variable that holds the token where its file was to be named must not end in the log.
func TestErrorsNeverShowASecretThatCameForItsFile(t *testing.T) {
	const secret = "kX0/3pTz1v+Yw2b7m9Qf5sD8hJ4nL6rC0uE1iO3aA7s="
	for _, flag := range []string{
		"admin-token-file", "admin-read-token-file", "keys-file", "tls-key", "admin-tls-key", "cluster-secret-file", "cluster-key", "hash-key-file", "agents-file", "trace-headers-file",
	} {
		_, err := resolve(sources{flag: flagsAre(map[string][]string{flag: {secret}})})
		if err == nil || strings.Contains(err.Error(), secret) || !strings.Contains(err.Error(), "--"+flag+": there is no such file") {
			t.Errorf("--%s: %v", flag, err)
		}
	}
	for _, text := range []string{
		"backend: [{url: 'http://a:1', api_key_file: '" + secret + "'}]\n", "discover: ['dns://a:1?api_key_file=" + secret + "']\n",
	} {
		_, err := resolve(sources{file: writeFile(t, "kvca.yaml", text)})
		if err == nil || strings.Contains(err.Error(), secret[4:20]) || !strings.Contains(err.Error(), "there is no such file") {
			t.Errorf("%s: %v", text, err)
		}
	}
	for _, args := range [][]string{
		{"status", "--token-file", secret}, {"agent", "--node", "127.0.0.1:1", "--name", "a", "--token-file", secret, "--events", "a=tcp://127.0.0.1:1"},
	} {
		out, errs, code := kvca(t, "", args...)
		if all := out + errs; code == 0 || strings.Contains(all, secret) || !strings.Contains(all, "--token-file: there is no such file") {
			t.Errorf("%s: code %d, %q", args[0], code, all)
		}
	}
	// The name of a file that is not there is worth knowing.
	_, err := resolve(sources{flag: flagsAre(map[string][]string{"hash-key-file": {"/etc/no-such-folder/hash.key"}})})
	if err == nil || !strings.Contains(err.Error(), "/etc/no-such-folder/hash.key") {
		t.Errorf("a path that leads nowhere: %v", err)
	}
}

func TestSecretsThatEveryoneCanReadAreWarnedOf(t *testing.T) {
	s := newSecured(t)
	hash, engine, headers := writeFile(t, "hash.key", strings.Repeat("0", 32)), writeFile(t, "engine.key", "sk-1"), writeFile(t, "headers", "a: b\n")
	file := writeFile(t, "kvca.yaml", "backend: [{url: 'http://a:1', api_key_file: "+engine+"}]\n")
	flags := map[string][]string{"admin-token-file": {s.token}, "hash-key-file": {hash}, "trace-headers-file": {headers}}
	for mode, open := range map[os.FileMode]bool{0o600: false, 0o440: false, 0o644: true} {
		for _, f := range []string{s.token, hash, engine, headers} {
			if err := os.Chmod(f, mode); err != nil {
				t.Fatal(err)
			}
		}
		found, err := resolve(sources{file: file, flag: flagsAre(flags)})
		if err != nil {
			t.Fatal(err)
		}
		for _, f := range []string{s.token, hash, engine, headers} {
			if warned := strings.Contains(strings.Join(found.warnings, "\n"), "chmod 600 "+f); warned != open {
				t.Errorf("%s with mode %v: warned %v, want %v", f, mode, warned, open)
			}
		}
	}
}
