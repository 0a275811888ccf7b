package main

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/urfave/cli/v2"

	"kvca/cmd/kvca/test/simtest"
)

func TestAddressesOfTheAdminAPI(t *testing.T) {
	for _, c := range []struct{ given, caFile, want string }{
		{"127.9.0.2", "", "http://127.9.0.2:8081"},
		{"gw-1", "ca.pem", "https://gw-1:8081"},
		{"gw-1:9000", "", "http://gw-1:9000"},
		{"::1", "", "http://[::1]:8081"},
		{"[::1]", "", "http://[::1]:8081"},
		{"[::1]:9000", "", "http://[::1]:9000"},
		{"https://gw.example/", "", "https://gw.example"},
	} {
		if got := (adminClient{base: c.given, caFile: c.caFile}).url(); got != c.want {
			t.Errorf("%s: got %s, want %s", c.given, got, c.want)
		}
	}
}

func TestErrorForAnUnreachableNodeMentionsTheFlag(t *testing.T) {
	_, errs, code := kvca(t, "", "status", "--admin", "127.0.0.1:1")
	if code != 1 || !strings.Contains(errs, "nothing is listening at 127.0.0.1:1") || !strings.Contains(errs, "--admin HOST:PORT") {
		t.Errorf("code %d, errors %q", code, errs)
	}
}

// runGuardedNode runs a node whose admin API has TLS and a token, and returns their files.
func runGuardedNode(t *testing.T) (r *running, cert, ca, token string) {
	cert, key, ca := simtest.CertificateFiles(t)
	token = simtest.WriteFile(t, "admin.token", strings.Repeat("t", 32))
	trust, err := adminClient{caFile: ca}.tls("")
	if err != nil {
		t.Fatal(err)
	}
	r = runWith(t, map[string][]string{"admin-tls-cert": {cert}, "admin-tls-key": {key}, "admin-token-file": {token}},
		&http.Client{Transport: &http.Transport{TLSClientConfig: trust}, Timeout: waitLimit})
	return r, cert, ca, token
}

func TestStatusReachesAGuardedNodeOrNamesTheMissingFlag(t *testing.T) {
	r, cert, ca, token := runGuardedNode(t)
	address := strings.TrimPrefix(r.AdminURL(), "https://")
	_, port, _ := net.SplitHostPort(address)
	otherCert, _, _ := simtest.CertificateFiles(t)
	file := func(admin, cert, more string) string {
		return simtest.WriteFile(t, "kvca.yaml", fmt.Sprintf("admin: %s\nadmin_tls_cert: %s\nadmin_token_file: %s\n%s", admin, cert, token, more))
	}
	for name, c := range map[string]struct {
		args []string
		want string // expected in the error; empty for no error
	}{
		"three flags":             {[]string{"--admin", r.AdminURL(), "--ca-file", ca, "--token-file", token}, ""},
		"file":                    {[]string{"--config", file(address, cert, "")}, ""},
		"file with a wildcard":    {[]string{"--config", file("0.0.0.0:"+port, cert, "")}, ""},
		"file with other faults":  {[]string{"--config", file(address, cert, "hash_key_file: /missing/key\npolcy: x\n")}, ""},
		"flag overrides address":  {[]string{"--config", file("127.0.0.1:1", cert, ""), "--admin", address}, ""},
		"flag overrides the cert": {[]string{"--config", file(address, otherCert, ""), "--ca-file", ca}, ""},
		"another certificate":     {[]string{"--config", file(address, otherCert, "")}, "is not that of admin_tls_cert"},
		"missing file":            {[]string{"--config", "missing.yaml"}, "missing.yaml"},
		"wrong address in file":   {[]string{"--config", file("8081", cert, "")}, "kvca.yaml:1: admin"},
		"no token":                {[]string{"--admin", r.AdminURL(), "--ca-file", ca}, "--token-file FILE, or KVCA_TOKEN_FILE"},
		"no authority":            {[]string{"--admin", r.AdminURL()}, "want --ca-file FILE"},
		"no TLS":                  {[]string{"--admin", address}, "--config FILE with the node's configuration, or --admin https://"},
	} {
		_, errs, code := kvca(t, "", append([]string{"status"}, c.args...)...)
		if (code == 0) != (c.want == "") || !strings.Contains(errs, c.want) {
			t.Errorf("%s: code %d, errors %q: want %q", name, code, errs, c.want)
		}
	}

	t.Setenv("KVCA_CONFIG", file(address, cert, ""))
	if _, errs, code := kvca(t, "", "status"); code != 0 {
		t.Errorf("with KVCA_CONFIG: %s", errs)
	}
	if _, errs, _ := kvca(t, "", "status", "--admin", r.AdminURL(), "--ca-file", ca); !strings.Contains(errs, "requires a token") {
		t.Errorf("KVCA_CONFIG has sent its token to the node of --admin: errors %q", errs)
	}
}

func TestStatusSaysThatANodeHasNoTLS(t *testing.T) {
	plain := run(t, map[string][]string{}).AdminURL()
	if _, errs, _ := kvca(t, "", "status", "--admin", strings.Replace(plain, "http:", "https:", 1)); !strings.Contains(errs, "want --admin "+plain) {
		t.Errorf("errors %q", errs)
	}
}

func TestEachCommandThatCallsANodeTakesConfig(t *testing.T) {
	for name, c := range leafCommands("kvca", newApp(nil, io.Discard, io.Discard).Commands) {
		has := func(flag string) bool {
			return slices.ContainsFunc(c.Flags, func(f cli.Flag) bool { return f.Names()[0] == flag })
		}
		if has("token-file") && has("admin") && !has("config") {
			t.Errorf("%s has no --config", name)
		}
	}
}
