package main

import (
	"net"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"kvca/cmd/kvca/node/config"
	"kvca/cmd/kvca/test/simtest"
)

// invalidFiles returns a configuration in which each setting that takes a file points to an invalid
// one, and the keys of those settings.
func invalidFiles(t *testing.T) (config string, keys []string) {
	t.Helper()
	bad := simtest.WriteFile(t, "bad", "no\n")
	lines := []struct{ key, value string }{
		{"keys_file", bad},
		{"admin_token_file", bad},
		{"tls_cert", bad},
		{"tls_key", bad},
		{"admin_tls_cert", bad + ".missing"},
		{"admin_tls_key", bad},
		{"access_log", filepath.Join(filepath.Dir(bad), "none", "access.log")},
		{"trace_endpoint", "http://127.0.0.1:1"},
		{"trace_headers_file", bad},
		{"tokenizer", "[" + filepath.Dir(simtest.WriteFile(t, "tokenizer.json", "{")) + "]"},
		{"backend", "[{url: https://127.0.0.1:1, ca_file: " + bad + "}]"},
	}
	var text strings.Builder
	for _, l := range lines {
		text.WriteString(l.key + ": " + l.value + "\n")
	}
	return simtest.WriteFile(t, "kvca.yaml", text.String()), []string{
		":1: keys_file:", ":2: admin_token_file:", ":3: tls_cert:", ":5: admin_tls_cert:", ":7: access_log:", ":8: trace_endpoint:", ":10: tokenizer:", ":11: backend:",
	}
}

func TestCheckFindsEveryFileThatServeRefuses(t *testing.T) {
	file, places := invalidFiles(t)
	for _, args := range [][]string{{"config", "check", file}, {"serve", "--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0", "--config", file}} {
		_, errs, code := kvca(t, "", args...)
		if code != 1 {
			t.Errorf("%v: code %d", args, code)
		}
		for _, place := range places {
			if !strings.Contains(errs, file+place) {
				t.Errorf("%v: no fault at %s in\n%s", args, place, errs)
			}
		}
	}
}

func TestCheckPassesGoodFilesAndLeavesNothingBehind(t *testing.T) {
	dir := t.TempDir()
	cert, key, _ := simtest.CertificateFiles(t)
	keys := simtest.WriteFile(t, "keys.yaml", "anonymous: {}\n")
	file := simtest.WriteFile(t, "kvca.yaml", "listen: 127.0.0.1:0\nadmin: 127.0.0.1:0\nbackend: [http://127.0.0.1:1]\nkeys_file: "+keys+"\ntls_cert: "+cert+"\ntls_key: "+key+"\naccess_log: "+dir+"/access.log\n")
	if out, errs, code := kvca(t, "", "config", "check", "--strict", file); code != 0 || errs != "" || !strings.Contains(out, "no faults") {
		t.Errorf("code %d, output %q, errors %q", code, out, errs)
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
		t.Errorf("%v are left in the log's folder, %v", left, err)
	}
}

func TestCheckWarnsOfProblemsThatDoNotPreventAStart(t *testing.T) {
	keys := simtest.WriteFile(t, "keys.yaml", "anonymous: {}\ntenants:\n- name: acme\n  wieght: 2\n")
	reserving := simtest.WriteFile(t, "keys.yaml", "anonymous: {reserved_percent: 10}\n")
	for want, args := range map[string][]string{
		"no effect under --max-active 0": {"--keys-file", reserving, "--max-active", "0"},
		"wieght":                         {"--keys-file", keys},
		"no backends come":               {"--discover", "file:" + keys + ".missing"},
	} {
		if _, errs, code := kvca(t, "", append([]string{"config", "check"}, args...)...); code != 0 || !strings.Contains(errs, want) {
			t.Errorf("%v: code %d, errors %q; want a warning with %q", args, code, errs, want)
		}
		if _, _, code := kvca(t, "", append([]string{"config", "check", "--strict"}, args...)...); code != 1 {
			t.Errorf("%v with --strict: code %d, want 1", args, code)
		}
	}
}

func TestCheckRejectsAListenAddressOfAnotherHost(t *testing.T) {
	_, errs, code := kvca(t, "", "config", "check", "--listen", "192.0.2.1:0")
	if code != 1 || !strings.Contains(errs, "this host can't listen at 192.0.2.1:0") {
		t.Errorf("code %d, errors %q", code, errs)
	}
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()
	if _, errs, code := kvca(t, "", "config", "check", "--listen", taken.Addr().String(), "--admin", "127.0.0.1:0"); code != 0 {
		t.Errorf("an address that is taken: code %d, errors %q", code, errs)
	}
}

func TestTwoListenersOnOneAddressAreRejected(t *testing.T) {
	for _, c := range []struct {
		listen, admin string
		fault         bool
	}{
		{"127.0.0.1:8080", "127.0.0.1:8080", true},
		{":8080", "127.0.0.1:8080", true},
		{"localhost:8080", "127.0.0.1:8080", true},
		{"127.0.0.1:8080", "127.0.0.2:8080", false},
		{"127.0.0.1:0", "127.0.0.1:0", false},
	} {
		_, err := config.Load(config.Sources{Flags: map[string][]string{"listen": {c.listen}, "admin": {c.admin}}})
		if (err != nil) != c.fault || c.fault && !strings.Contains(err.Error(), "address of listen") {
			t.Errorf("listen %s, admin %s: %v", c.listen, c.admin, err)
		}
	}
}

func TestConfigShowOutputLoadsToTheSameSettings(t *testing.T) {
	t.Setenv("KVCA_TTL", "5m")
	file := simtest.WriteFile(t, "kvca.yaml", `backend: [gpu-1=http://10.0.0.11:8000, {id: gpu-2, url: "http://[::1]:8000", models: ["a, b", "null"]}]
alias: ["x: y=z #1"]
debug_headers: true
`)
	args := []string{"config", "show", "--config", file, "--queue-size", "7"}
	out, errs, code := kvca(t, "", args...)
	if code != 0 {
		t.Fatal(errs)
	}
	for _, line := range []string{"queue_size: 7  # --queue-size", "ttl: 5m  # KVCA_TTL", "debug_headers: true  # " + file + ":3", "policy: cost  # default"} {
		if !strings.Contains(out, line+"\n") {
			t.Errorf("no line %q in\n%s", line, out)
		}
	}
	first, err := config.Load(config.Sources{File: file, Env: os.LookupEnv, Flags: map[string][]string{"queue-size": {"7"}}})
	if err != nil {
		t.Fatal(err)
	}
	again, err := config.Load(config.Sources{File: simtest.WriteFile(t, "shown.yaml", out)})
	if err != nil {
		t.Fatalf("%v in\n%s", err, out)
	}
	if !reflect.DeepEqual(first.Backends, again.Backends) || !reflect.DeepEqual(first.Proxy.Aliases, again.Proxy.Aliases) || first.BlockMap != again.BlockMap || first.Cluster.Gossip != again.Cluster.Gossip {
		t.Errorf("%s\nmeans something else than the settings it is of", out)
	}
	short, _, _ := kvca(t, "", append(args, "--changed")...)
	if strings.Contains(short, "# default") || strings.Count(short, "\n") != 5 {
		t.Errorf("--changed prints\n%s", short)
	}
}

func TestConfigShowMasksPasswords(t *testing.T) {
	out, errs, code := kvca(t, "", "config", "show", "--trace-endpoint", "http://me:geheim@127.0.0.1:4318")
	if code != 0 || strings.Contains(out, "geheim") || !strings.Contains(out, "http://xxxxx@127.0.0.1:4318") {
		t.Errorf("code %d, errors %q, output\n%s", code, errs, out)
	}
}

func TestConfigCheck(t *testing.T) {
	good := simtest.WriteFile(t, "kvca.yaml", "listen: 127.0.0.1:0\nbackend:\n  - http://a:1\n")
	if out, errs, code := kvca(t, "", "config", "check", good); code != 0 || out != good+": no faults\n" || errs != "" {
		t.Errorf("code %d, output %q, errors %q", code, out, errs)
	}
	if out, _, code := kvca(t, "", "config", "check", good, "--group-share", "next=10"); code != 0 || out != good+": a node would start, with 1 warning\n" {
		t.Errorf("with a warning: code %d, output %q", code, out)
	}
	bad := simtest.WriteFile(t, "kvca.yaml", "listen: 1\nadmin: 2\n")
	_, errs, code := kvca(t, "", "config", "check", bad)
	if code != 1 || strings.Count(errs, "\n") != 2 || !strings.Contains(errs, bad+`:1: listen: "1"`) || !strings.Contains(errs, bad+`:2: admin: "2"`) {
		t.Errorf("code %d, errors %q", code, errs)
	}
	if _, _, code := kvca(t, "", "config", "check"); code != 1 {
		t.Errorf("code %d without a file", code)
	}
}

// If an operator passes a secret where the path of its file was expected, the secret must not end
// up in the log.
func TestErrorsNeverShowASecretPassedInPlaceOfAPath(t *testing.T) {
	const secret = "kX0/3pTz1v+Yw2b7m9Qf5sD8hJ4nL6rC0uE1iO3aA7s="
	for _, flag := range []string{
		"admin-token-file", "admin-read-token-file", "keys-file", "tls-key", "admin-tls-key", "cluster-secret-file", "cluster-key", "hash-key-file", "agents-file", "trace-headers-file",
	} {
		_, err := config.Load(config.Sources{Flags: map[string][]string{flag: {secret}}})
		if err == nil || strings.Contains(err.Error(), secret) || !strings.Contains(err.Error(), "--"+flag+": no such file (the value is not shown") {
			t.Errorf("--%s: %v", flag, err)
		}
	}
	for _, text := range []string{
		"backend: [{url: 'http://a:1', api_key_file: '" + secret + "'}]\n", "discover: ['dns://a:1?api_key_file=" + secret + "']\n",
	} {
		_, err := config.Load(config.Sources{File: simtest.WriteFile(t, "kvca.yaml", text)})
		if err == nil || strings.Contains(err.Error(), secret[4:20]) || !strings.Contains(err.Error(), "no such file (the value is not shown") {
			t.Errorf("%s: %v", text, err)
		}
	}
	for _, args := range [][]string{
		{"status", "--token-file", secret}, {"agent", "--node", "127.0.0.1:1", "--name", "a", "--token-file", secret, "--events", "a=tcp://127.0.0.1:1"},
	} {
		out, errs, code := kvca(t, "", args...)
		if all := out + errs; code == 0 || strings.Contains(all, secret) || !strings.Contains(all, "--token-file: no such file (the value is not shown") {
			t.Errorf("%s: code %d, %q", args[0], code, all)
		}
	}
	// The path of a missing file is still shown.
	_, err := config.Load(config.Sources{Flags: map[string][]string{"hash-key-file": {"/etc/no-such-folder/hash.key"}}})
	if err == nil || !strings.Contains(err.Error(), "/etc/no-such-folder/hash.key") {
		t.Errorf("a path that leads nowhere: %v", err)
	}
}

// The systemd unit reads variables from a file, and its configuration check must see the same
// settings as the node.
func TestCheckReadsVariablesOnlyOnRequest(t *testing.T) {
	file := simtest.WriteFile(t, "kvca.yaml", "listen: 127.0.0.1:0\nadmin: 127.0.0.1:0\nsimulate_events: true\n")
	t.Setenv("KVCA_SIMULATE", "1")
	if _, _, code := kvca(t, "", "config", "check", file); code != 1 {
		t.Error("the variable counted without --env")
	}
	if _, errs, code := kvca(t, "", "config", "check", "--env", file); code != 0 {
		t.Errorf("with --env: %s", errs)
	}
	t.Setenv("KVCA_TTL", "soon")
	if _, errs, code := kvca(t, "", "config", "check", "--env", file); code != 1 || !strings.Contains(errs, "KVCA_TTL") {
		t.Errorf("an invalid variable: code %d, errors %q", code, errs)
	}
}

func TestIncompleteTLSSettingsAreAllReported(t *testing.T) {
	_, errs, code := kvca(t, "", "config", "check", simtest.WriteFile(t, "kvca.yaml", "tls_key: k\ntls_client_ca: ca\n"))
	if code != 1 || !strings.Contains(errs, "want both or neither") || !strings.Contains(errs, "client certificates need TLS") {
		t.Errorf("code %d: %s", code, errs)
	}
}
