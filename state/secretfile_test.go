package state

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestMaybeSecretDistinguishesPathsFromSecrets(t *testing.T) {
	dir := t.TempDir()
	t.Chdir(dir)
	if err := os.WriteFile("token", nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for given, want := range map[string]bool{
		"token":                            false,
		filepath.Join(dir, "token"):        false,
		filepath.Join(dir, "no", "such"):   false,
		"/nonexistent":                     false,
		"./other":                          false,
		"none":                             false,
		"a-token-of-32-bytes-aaaaaaaaaaaa": true,
		"kX0/3pTz1v+Yw2b7m9Qf5sD8hJ4nL6rC0uE1iO3aA7s=":          true,
		"/X013pTz1v+Yw2b7m9Qf5sD8hJ4nL6rC0uE1iO3aA7s=":          true,
		"//013pTz1v+Yw2b/m9Qf5sD8hJ4nL6rC0uE1iO3aA7s=":          true,
		"eyJhbGciOiJI.eyJzdWIiOiIx." + strings.Repeat("x", 300): true,
		"-----BEGIN PRIVATE KEY-----\nMIGHAgEAMBMG\x00\n":       true,
	} {
		if got := MaybeSecret(os.Stat, given); got != want {
			t.Errorf("%q may be a secret: %v, want %v", given, got, want)
		}
	}
}

func TestOpenToChecksTheGivenPermissionBits(t *testing.T) {
	file := filepath.Join(t.TempDir(), "key")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for mode, want := range map[os.FileMode][2]bool{0o600: {}, 0o640: {false, true}, 0o644: {true, true}} {
		if err := os.Chmod(file, mode); err != nil {
			t.Fatal(err)
		}
		if got := [2]bool{OpenTo(os.Stat, file, 0o004), OpenTo(os.Stat, file, 0o077)}; got != want {
			t.Errorf("mode %v: open to everyone and to others %v, want %v", mode, got, want)
		}
	}
	if OpenTo(os.Stat, file+"-not-there", 0o777) {
		t.Error("a file that is not there is open")
	}
}
