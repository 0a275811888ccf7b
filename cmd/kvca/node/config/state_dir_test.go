package config

import (
	"path/filepath"
	"strings"
	"testing"

	"kvca/cmd/kvca/test/simtest"
)

func TestEachSetupHasItsOwnDefaultStateDir(t *testing.T) {
	home := t.TempDir()
	dirOf := func(file string, env map[string]string) string {
		t.Helper()
		lookup := func(name string) (string, bool) {
			value, isSet := env[name]
			return value, isSet
		}
		if _, isSet := env["HOME"]; !isSet {
			env["HOME"] = home
		}
		s, err := Load(Sources{File: file, Env: lookup})
		if err != nil {
			t.Fatal(err)
		}
		s.FindDefaultStateDir(lookup)
		return s.Access.DefaultStateDir
	}
	type env = map[string]string
	const tenants = "anonymous: {}\n"
	keys, otherKeys := simtest.WriteFile(t, "keys.yaml", tenants), simtest.WriteFile(t, "other.yaml", tenants)
	first := dirOf("", env{"KVCA_KEYS_FILE": keys})
	if !strings.HasPrefix(first, filepath.Join(home, ".local/state/kvca/keys.yaml-")) {
		t.Errorf("the directory is %q", first)
	}
	if moved := dirOf("", env{"KVCA_KEYS_FILE": keys, "KVCA_NODE_NAME": "other", "KVCA_LISTEN": "127.0.0.1:9"}); moved != first {
		t.Errorf("under another name and port the directory is %q, want %q", moved, first)
	}
	file := simtest.WriteFile(t, "kvca.yaml", "keys_file: "+keys+"\n")
	seen := map[string]bool{first: true, "": true}
	for _, dir := range []string{
		dirOf("", env{"KVCA_KEYS_FILE": otherKeys}),
		dirOf("", env{"KVCA_KEYS_FILE": keys, "KVCA_CLUSTER_NAME": "staging"}),
		dirOf("", env{"KVCA_KEYS_FILE": keys, "XDG_STATE_HOME": "/state"}),
		dirOf("", env{"KVCA_KEYS_FILE": keys, "STATE_DIRECTORY": "/var/lib/kvca:/other"}),
		dirOf("", env{"KVCA_CLUSTER_SECRET_FILE": simtest.WriteFile(t, "secret", strings.Repeat("s", 32))}),
		dirOf(file, env{}),
	} {
		if seen[dir] {
			t.Errorf("the directory %q is empty or shared", dir)
		}
		seen[dir] = true
	}
	if got := dirOf("", env{}) + dirOf("", env{"KVCA_KEYS_FILE": keys, "HOME": "/missing"}); got != "" {
		t.Errorf("without a file or a home the directory is %q", got)
	}
}
