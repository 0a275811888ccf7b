package tenant

import (
	"bytes"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestSaltsThatEveryoneCanReadAreWarnedOf(t *testing.T) {
	dir := t.TempDir()
	salt, keys := filepath.Join(dir, "acme.salt"), filepath.Join(dir, "keys.yaml")
	for file, text := range map[string]string{
		salt: "a salt of some length\n", keys: "tenants: [{name: acme, cache_salt_file: acme.salt, keys: ['sha256:" + strings.Repeat("0", 64) + "']}]\n",
	} {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for mode, want := range map[os.FileMode]bool{0o600: false, 0o644: true} {
		if err := os.Chmod(salt, mode); err != nil {
			t.Fatal(err)
		}
		var log bytes.Buffer
		if _, err := Open(keys, slog.New(slog.NewTextHandler(&log, nil))); err != nil {
			t.Fatal(err)
		}
		if warned := strings.Contains(log.String(), "file="+salt); warned != want {
			t.Errorf("mode %v: warned %v, want %v: %s", mode, warned, want, log.String())
		}
	}
}

func TestSaltGivenAsAFileNameIsNotShown(t *testing.T) {
	const salt = "5f1d7a84db00d2fce00b31a7fc73224f"
	r := readText("keys.yaml", []byte("tenants: [{name: acme, cache_salt_file: "+salt+"}]\n"))
	if err := r.err(); err == nil || strings.Contains(err.Error(), salt) || !strings.Contains(err.Error(), "cache_salt_file: no such file") {
		t.Errorf("error is %v", err)
	}
}
