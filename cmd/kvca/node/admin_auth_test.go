package node

import (
	"crypto/tls"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"kvca/bench/simtest"
	"kvca/cmd/kvca/config"
)

// letsIn answers requests that a guard has let through.
var letsIn = http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "let in") })

// serveAdminRequest sends a request through a guard and returns what it says.
func serveAdminRequest(h http.Handler, request, from, host, token string) (int, string) {
	method, path, _ := strings.Cut(request, " ")
	r, w := httptest.NewRequest(method, path, nil), httptest.NewRecorder()
	r.RemoteAddr, r.Host = from+":50000", host
	if token != "" {
		r.Header.Set("Authorization", "Bearer "+token)
	}
	h.ServeHTTP(w, r)
	return w.Code, w.Body.String()
}

func TestAdminAPIWithoutATokenIsChangedFromItsHostOnly(t *testing.T) {
	flags := map[string][]string{"node-name": {"gw-1"}, "advertise": {"gw-1.lan"}, "admin-name": {"kvca-admin"}}
	s := standaloneSettings(t, flags)
	network, loopback := guardByAddress(letsIn, s, "0.0.0.0:8081"), guardByAddress(letsIn, s, "127.0.0.1:8081")
	for _, c := range []struct {
		at                  http.Handler
		request, from, host string
		want                int
		names               string // what a refusal names
	}{
		// Another host may read, and change nothing.
		{network, "POST /backends", "10.0.0.9", "10.0.0.1:8081", 403, "--admin-token-file"},
		{network, "DELETE /backends/a", "10.0.0.9", "10.0.0.1:8081", 403, "--admin-token-file"},
		{network, "POST /backends/a/drain", "172.17.0.1", "localhost:8081", 403, "--admin-token-file"},
		{network, "GET /debug/pprof/profile", "10.0.0.9", "10.0.0.1:8081", 403, "--admin-token-file"},
		{network, "GET /cluster/status", "10.0.0.9", "10.0.0.1:8081", 200, ""},
		{network, "GET /cluster/status", "172.17.0.1", "localhost:8081", 200, ""},
		{network, "POST /explain", "10.0.0.9", "10.0.0.1:8081", 200, ""},
		{network, "POST /backends", "127.0.0.1", "localhost:8081", 200, ""},
		{network, "GET /debug/pprof/profile", "127.0.0.1", "127.0.0.1:8081", 200, ""},
		// A page that gives its own name this node's address is refused, also here.
		{network, "POST /backends", "127.0.0.1", "rebound.example:8081", 403, "--admin-name"},
		{network, "GET /cluster/status", "10.0.0.9", "rebound.example:8081", 403, "--admin-name"},
		{network, "GET /cluster/status", "10.0.0.9", "gw-1.rebound.example", 403, "--admin-name"},
		{loopback, "POST /backends", "127.0.0.1", "rebound.example:8081", 403, "--admin-name"},
		{loopback, "GET /cluster/status", "127.0.0.1", "10.0.0.1:8081", 403, "--admin-name"},
		// Names of the node, and those that it was told.
		{network, "GET /cluster/status", "10.0.0.9", "gw-1:8081", 200, ""},
		{network, "GET /cluster/status", "10.0.0.9", "GW-1.lan.:8081", 200, ""},
		{network, "GET /cluster/status", "10.0.0.9", "kvca-admin", 200, ""},
		{loopback, "POST /backends", "127.0.0.1", "localhost", 200, ""},
		{loopback, "POST /backends", "127.0.0.1", "[::1]:8081", 200, ""},
		{loopback, "GET /cluster/status", "127.0.0.1", "", 200, ""},
		// Prometheus asks by whatever name its targets have.
		{network, "GET /metrics", "10.0.0.9", "kvca.monitoring.example", 200, ""},
		{network, "POST /metrics", "10.0.0.9", "kvca.monitoring.example", 403, "--admin-token-file"},
	} {
		status, text := serveAdminRequest(c.at, c.request, c.from, c.host, "")
		if status != c.want || !strings.Contains(text, c.names) {
			t.Errorf("%s from %s as %q: %d %s, want %d that names %q", c.request, c.from, c.host, status, text, c.want, c.names)
		}
	}
}

// A browser holds the name against the certificate, so a page can't take it over.
func TestAdminAPIAnswersToTheNameOfItsCertificate(t *testing.T) {
	h := guardByAddress(letsIn, standaloneSettings(t, nil), "0.0.0.0:8081")
	for server, want := range map[string]int{"kvca.example.com": 200, "": 403, "other.example.com": 403} {
		r, w := httptest.NewRequest(http.MethodGet, "/cluster/status", nil), httptest.NewRecorder()
		r.Host, r.TLS = "kvca.example.com:8081", &tls.ConnectionState{ServerName: server}
		if h.ServeHTTP(w, r); w.Code != want {
			t.Errorf("handshake for %q: %d, want %d", server, w.Code, want)
		}
	}
}

func TestTokenForReadingChangesNothing(t *testing.T) {
	const reading = "a token for Prometheus only"
	n := &Node{log: slog.New(slog.DiscardHandler), settings: standaloneSettings(t, map[string][]string{
		"admin-token-file": {simtest.WriteFile(t, "admin.token", adminSecret+"\n")}, "admin-read-token-file": {simtest.WriteFile(t, "read.token", reading+"\n")},
	})}
	h, err := n.protectAdmin(letsIn)
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		request, token string
		want           int
	}{
		{"GET /metrics", reading, 200},
		{"GET /cluster/status", reading, 200},
		{"POST /backends", reading, 403},
		{"DELETE /backends/a", reading, 403},
		{"GET /debug/pprof/heap", reading, 403},
		{"POST /backends", adminSecret, 200},
		{"GET /debug/pprof/heap", adminSecret, 200},
		{"GET /metrics", "", 401},
		{"GET /metrics", reading + "x", 401},
	} {
		if status, text := serveAdminRequest(h, c.request, "10.0.0.9", "any.example", c.token); status != c.want {
			t.Errorf("%s with %q: %d %s, want %d", c.request, c.token, status, text, c.want)
		}
	}
	_, err = config.Load(config.Sources{Flags: map[string][]string{"admin-read-token-file": {simtest.WriteFile(t, "read.token", reading)}}})
	if err == nil || !strings.Contains(err.Error(), "want both") {
		t.Errorf("a token for reading alone: %v", err)
	}
}

func TestAddressesThatAreOpenToTheNetworkAreWarnedOf(t *testing.T) {
	s := newSecured(t)
	for _, c := range []struct {
		flags map[string][]string
		want  string
	}{
		{map[string][]string{"admin": {":8081"}}, "the admin API has no token"},
		{map[string][]string{"admin": {"10.0.0.1:8081"}, "admin-token-file": {s.token}}, "set --admin-tls-cert and --admin-tls-key"},
		{map[string][]string{"trusted-listen": {"10.0.0.1:8082"}}, "without a key"},
		{map[string][]string{"admin": {"10.0.0.1:8081"}, "admin-token-file": {s.token}, "admin-tls-cert": {s.cert}, "admin-tls-key": {s.key}}, ""},
		{map[string][]string{"admin": {"10.0.0.1:8081"}, "admin-tls-client-ca": {s.cert}, "admin-tls-cert": {s.cert}, "admin-tls-key": {s.key}}, ""},
		{map[string][]string{"admin": {"127.0.0.1:8081"}, "admin-token-file": {s.token}, "trusted-listen": {"127.0.0.1:8082"}}, ""},
	} {
		s, err := config.Load(config.Sources{Flags: c.flags})
		if err != nil {
			t.Fatal(err)
		}
		if got := strings.Join(s.Warnings, "\n"); !strings.Contains(got, c.want) || c.want == "" && got != "" {
			t.Errorf("%v: warnings %q, want %q", c.flags, got, c.want)
		}
	}
}
