package node

import (
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"kvca/cmd/kvca/node/config"
	"kvca/proxy/tenant"
)

// BenchmarkKeyCommands measures a node with 10,000 keys and 30,000 revoked ones. Its time includes the disk's.
func BenchmarkKeyCommands(b *testing.B) {
	const keys, versions = tenant.MaxKeys - 1, 4
	path := filepath.Join(b.TempDir(), "keys.yaml")
	write := func(version int) {
		var text strings.Builder
		text.WriteString("tenants:\n- name: devs\n  keys:\n")
		for i := range keys {
			fmt.Fprintf(&text, "  - %q\n", tenant.Hash(fmt.Sprint(version, "-", i)))
		}
		if err := os.WriteFile(path, []byte(text.String()), 0o600); err != nil {
			b.Fatal(err)
		}
	}
	write(1)
	s, err := config.Load(config.Sources{Flags: map[string][]string{
		"listen": {"127.0.0.1:0"}, "admin": {"127.0.0.1:0"}, "gossip": {config.Off}, "keys-file": {path}, "state-dir": {b.TempDir()},
	}})
	if err != nil {
		b.Fatal(err)
	}
	n, err := New(s, slog.New(slog.DiscardHandler))
	if err != nil {
		b.Fatal(err)
	}
	defer n.Close()
	for version := 2; version <= versions; version++ {
		write(version)
		n.keys.directory.Reload()
	}
	key := "/keys/" + tenant.FingerprintOf(tenant.Hash(fmt.Sprint(versions, "-0")), n.reporter.digestSecret())
	commands := [][2]string{{http.MethodDelete, key}, {http.MethodPost, key + "/restore"}}
	for i := 0; b.Loop(); i++ {
		response := httptest.NewRecorder()
		if n.health.ServeHTTP(response, httptest.NewRequest(commands[i%2][0], commands[i%2][1], nil)); response.Code != http.StatusOK {
			b.Fatal(response.Body)
		}
	}
}
