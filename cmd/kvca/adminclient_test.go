package main

import (
	"strings"
	"testing"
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
		if got := (adminAPI{base: c.given, caFile: c.caFile}).url(); got != c.want {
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
