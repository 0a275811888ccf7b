package main

import (
	"net/http"
	"strings"
	"testing"

	"kvca/bench/simtest"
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

func TestNodeThatDoesNotRunIsNamedWithTheFlag(t *testing.T) {
	_, errs, code := kvca(t, "", "status", "--admin", "127.0.0.1:1")
	if code != 1 || !strings.Contains(errs, "nothing answers at 127.0.0.1:1") || !strings.Contains(errs, "--admin HOST:PORT") {
		t.Errorf("code %d, errors %q", code, errs)
	}
}

func TestStatusReachesAnAdminAPIWithTLSAndAToken(t *testing.T) {
	cert, key, ca := simtest.CertificateFiles(t)
	token := simtest.WriteFile(t, "admin.token", strings.Repeat("t", 32))
	trust, err := adminClient{caFile: ca}.tls()
	if err != nil {
		t.Fatal(err)
	}
	r := runWith(t, map[string][]string{"admin-tls-cert": {cert}, "admin-tls-key": {key}, "admin-token-file": {token}},
		&http.Client{Transport: &http.Transport{TLSClientConfig: trust}, Timeout: waitLimit})
	if _, errs, code := kvca(t, "", "status", "--admin", r.AdminURL(), "--ca-file", ca, "--token-file", token); code != 0 {
		t.Errorf("with the token: %s", errs)
	}
	_, errs, _ := kvca(t, "", "status", "--admin", r.AdminURL(), "--ca-file", ca)
	if !strings.Contains(errs, "requires a token") || !strings.Contains(errs, "--token-file FILE, or KVCA_TOKEN_FILE") {
		t.Errorf("without the token: %s", errs)
	}
}
