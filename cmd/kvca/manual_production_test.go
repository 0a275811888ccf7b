package main

import (
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"kvca/bench/simtest"
)

func TestManualFileForProductionPassesStrictCheck(t *testing.T) {
	_, text, _ := strings.Cut(readPage(t, repository+"docs/production.md"), "```yaml\n")
	text, _, found := strings.Cut(text, "```")
	if !found {
		t.Fatal("docs/production.md has no configuration file")
	}
	cert, key, _ := simtest.CertificateFiles(t)
	text = strings.NewReplacer(
		"/etc/kvca/tls.crt", cert,
		"/etc/kvca/tls.key", key,
		"/etc/kvca/admin.token", simtest.WriteFile(t, "admin.token", strings.Repeat("a", 44)),
		"/etc/kvca/read.token", simtest.WriteFile(t, "read.token", strings.Repeat("r", 44)),
		"/etc/kvca/cluster.secret", simtest.WriteFile(t, "cluster.secret", strings.Repeat("c", 43)+"="),
		"/etc/kvca/hash.key", simtest.WriteFile(t, "hash.key", "0123456789abcdef"),
		"/etc/kvca/keys.yaml", simtest.WriteFile(t, "keys.yaml", "tenants:\n- name: acme\n  keys: [\"sha256:"+strings.Repeat("1", 64)+"\"]\n"),
		"/var/log/kvca/access.log", filepath.Join(t.TempDir(), "access.log"),
		"vllm.example.com", "localhost",
	).Replace(text)
	// This host lacks the example's address, and on loopback the check would ask for no protection.
	text = regexp.MustCompile(`(?m)^(listen|admin|gossip|link): .*$`).ReplaceAllString(text, "$1: 0.0.0.0:0")
	text = strings.ReplaceAll(text, "10.0.0.", "127.0.0.") + "advertise: 127.0.0.1\n"

	out, errs, code := kvca(t, "", "config", "check", "--strict", simtest.WriteFile(t, "kvca.yaml", text))
	if code != 0 {
		t.Errorf("code %d, output %q, errors %q, for\n%s", code, out, errs, text)
	}
}
