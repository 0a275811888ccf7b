package main

import (
	"net"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
)

// unusable are files that a node can't start with, one for each setting that names some.
func unusable(t *testing.T) (config string, keys []string) {
	t.Helper()
	bad := writeFile(t, "bad", "no\n")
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
		{"tokenizer", "[" + filepath.Dir(writeFile(t, "tokenizer.json", "{")) + "]"},
		{"backend", "[{url: https://127.0.0.1:1, ca_file: " + bad + "}]"},
	}
	var text strings.Builder
	for _, l := range lines {
		text.WriteString(l.key + ": " + l.value + "\n")
	}
	return writeFile(t, "kvca.yaml", text.String()), []string{
		":1: keys_file:", ":2: admin_token_file:", ":3: tls_cert:", ":5: admin_tls_cert:", ":7: access_log:", ":8: trace_endpoint:", ":10: tokenizer:", ":11: backend:",
	}
}

func TestCheckFindsEveryFileThatServeRefuses(t *testing.T) {
	file, places := unusable(t)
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
	cert, key, _ := certificateFiles(t)
	keys := writeFile(t, "keys.yaml", "anonymous: {}\n")
	file := writeFile(t, "kvca.yaml", "listen: 127.0.0.1:0\nadmin: 127.0.0.1:0\nbackend: [http://127.0.0.1:1]\nkeys_file: "+keys+"\ntls_cert: "+cert+"\ntls_key: "+key+"\naccess_log: "+dir+"/access.log\n")
	if out, errs, code := kvca(t, "", "config", "check", "--strict", file); code != 0 || errs != "" || !strings.Contains(out, "no faults") {
		t.Errorf("code %d, output %q, errors %q", code, out, errs)
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
		t.Errorf("%v are left in the log's folder, %v", left, err)
	}
}

func TestCheckWarnsOfWhatANodeStartsWithAllTheSame(t *testing.T) {
	keys := writeFile(t, "keys.yaml", "anonymous: {}\ntenants:\n- name: acme\n  wieght: 2\n")
	for want, args := range map[string][]string{
		"wieght":           {"--keys-file", keys},
		"no backends come": {"--discover", "file:" + keys + ".missing"},
	} {
		if _, errs, code := kvca(t, "", append([]string{"config", "check"}, args...)...); code != 0 || !strings.Contains(errs, want) {
			t.Errorf("%v: code %d, errors %q; want a warning with %q", args, code, errs, want)
		}
		if _, _, code := kvca(t, "", append([]string{"config", "check", "--strict"}, args...)...); code != 1 {
			t.Errorf("%v with --strict: code %d, want 1", args, code)
		}
	}
}

func TestCheckFindsWhatThisHostCannotListenAt(t *testing.T) {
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

func TestOneAddressForTwoListenersIsAFault(t *testing.T) {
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
		_, err := resolve(sources{flag: flagsAre(map[string][]string{"listen": {c.listen}, "admin": {c.admin}})})
		if (err != nil) != c.fault || c.fault && !strings.Contains(err.Error(), "address of listen") {
			t.Errorf("listen %s, admin %s: %v", c.listen, c.admin, err)
		}
	}
}

func TestWhatConfigShowPrintsMeansTheSame(t *testing.T) {
	t.Setenv("KVCA_TTL", "5m")
	file := writeFile(t, "kvca.yaml", `backend: [gpu-1=http://10.0.0.11:8000, {id: gpu-2, url: "http://[::1]:8000", models: ["a, b", "null"]}]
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
	first, err := resolve(sources{file: file, env: os.LookupEnv, flag: flagsAre(map[string][]string{"queue-size": {"7"}})})
	if err != nil {
		t.Fatal(err)
	}
	again, err := resolve(sources{file: writeFile(t, "shown.yaml", out)})
	if err != nil {
		t.Fatalf("%v in\n%s", err, out)
	}
	if !reflect.DeepEqual(first.backends, again.backends) || !reflect.DeepEqual(first.proxy.Aliases, again.proxy.Aliases) || first.blocks != again.blocks || first.cluster.gossip != again.cluster.gossip {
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
