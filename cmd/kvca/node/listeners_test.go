package node

import (
	"bufio"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"io"
	"log/slog"
	"math/big"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"kvca/cmd/kvca/node/config"
	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/tenant"
)

// secured has the files of a protected node, and the credentials and the client to call it.
type secured struct {
	cert, key, token, keys string
	tenantKey              string
	http                   *http.Client
}

const adminSecret = "an admin's token of some length"

func newSecured(t *testing.T) *secured {
	t.Helper()
	private, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	self := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "gw"}, NotAfter: time.Now().Add(90 * 24 * time.Hour),
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}, IsCA: true, BasicConstraintsValid: true,
	}
	der, err := x509.CreateCertificate(rand.Reader, self, self, &private.PublicKey, private)
	if err != nil {
		t.Fatal(err)
	}
	keyDER, err := x509.MarshalPKCS8PrivateKey(private)
	if err != nil {
		t.Fatal(err)
	}
	cert := string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))
	key, hash := tenant.NewKey()
	s := &secured{
		cert:  simtest.WriteFile(t, "tls.crt", cert),
		key:   simtest.WriteFile(t, "tls.key", string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER}))),
		token: simtest.WriteFile(t, "admin.token", adminSecret+"\n"), tenantKey: key,
		keys: simtest.WriteFile(t, "keys.yaml", "tenants:\n- name: acme\n  keys: [\""+hash+"\"]\n  models: [sim]\n  cache_salt: acme's salt is long enough\n  limits: {requests_per_second: 1, burst: 2s}\n"),
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(cert))
	s.http = &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}, ForceAttemptHTTP2: true}, Timeout: waitLimit}
	t.Cleanup(s.http.CloseIdleConnections)
	return s
}

// ask sends a request with a bearer token, or without one if bearer is "". It returns the status
// and the body of the response.
func (s *secured) ask(t *testing.T, method, url, bearer, body string) (int, string) {
	t.Helper()
	r, err := http.NewRequestWithContext(t.Context(), method, url, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	if bearer != "" {
		r.Header.Set("Authorization", "Bearer "+bearer)
	}
	answer, err := s.http.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	defer answer.Body.Close()
	text, err := io.ReadAll(answer.Body)
	if err != nil {
		t.Fatal(err)
	}
	return answer.StatusCode, string(text)
}

// runSecured starts a node with all its protections turned on.
func runSecured(t *testing.T, more map[string][]string) (*running, *secured) {
	t.Helper()
	s := newSecured(t)
	flags := map[string][]string{
		"simulate": {"1"}, "simulate-speed": {"100"}, "tls-cert": {s.cert}, "tls-key": {s.key}, "admin-tls-cert": {s.cert}, "admin-tls-key": {s.key},
		"admin-token-file": {s.token}, "keys-file": {s.keys}, "trusted-listen": {"127.0.0.1:0"}, "steering": {"refuse"},
	}
	for name, values := range more {
		flags[name] = values
	}
	return runWith(t, flags, s.http), s
}

const aChat = `{"model":"sim","max_tokens":1,"messages":[{"role":"user","content":"hi"}]}`

func TestRequestsWithoutAKeyAreRejected(t *testing.T) {
	longtest.SkipIfShort(t)
	r, s := runSecured(t, nil)
	chat := r.ClientURL() + "/v1/chat/completions"
	for _, c := range []struct {
		name, key, body string
		status          int
		code            string
	}{
		{"no key", "", aChat, 401, "invalid_api_key"},
		{"a wrong key", "kvca-wrong", aChat, 401, "invalid_api_key"},
		{"the admin's token", adminSecret, aChat, 401, "invalid_api_key"},
		{"a field that steers", s.tenantKey, strings.Replace(aChat, "{", `{"kv_transfer_params":{"a":1},`, 1), 403, "field_not_allowed"},
		{"the tenant's key", s.tenantKey, aChat, 200, ""},
	} {
		status, text := s.ask(t, http.MethodPost, chat, c.key, c.body)
		if status != c.status || !strings.Contains(text, c.code) {
			t.Errorf("%s: %d %s", c.name, status, text)
		}
	}
	if status, text := s.ask(t, http.MethodGet, r.ClientURL()+"/v1/models", "", ""); status != 401 {
		t.Errorf("models without a key: %d %s", status, text)
	}
	for path, want := range map[string]int{"/readyz": 200, "/healthz": 200, "/metrics": 404, "/cluster/status": 404} {
		if status, text := s.ask(t, http.MethodGet, r.ClientURL()+path, "", ""); status != want {
			t.Errorf("%s where clients are served: %d %s", path, status, text)
		}
	}
	trusted := r.listeners.byFlag("trusted-listen").url() + "/v1/chat/completions"
	if status, text := s.ask(t, http.MethodPost, trusted, "", strings.Replace(aChat, "{", `{"kv_transfer_params":{"a":1},`, 1)); status != 200 {
		t.Errorf("a trusted client that steers: %d %s", status, text)
	}
}

func TestATenantIsHeldToItsLimits(t *testing.T) {
	longtest.SkipIfShort(t)
	r, s := runSecured(t, nil)
	refused := 0
	for range 6 { // more than the limit and its burst allow
		status, text := s.ask(t, http.MethodPost, r.ClientURL()+"/v1/chat/completions", s.tenantKey, aChat)
		if status == 429 && strings.Contains(text, "rate_limit_exceeded") {
			refused++
		} else if status != 200 {
			t.Errorf("%d %s", status, text)
		}
	}
	if refused == 0 || refused == 6 {
		t.Errorf("%d of 6 requests were refused", refused)
	}
}

func TestTheAdminAPIAsksForItsToken(t *testing.T) {
	longtest.SkipIfShort(t)
	r, s := runSecured(t, nil)
	for _, c := range []struct {
		path, token string
		status      int
	}{
		{"/healthz", "", 200},
		{"/readyz", "", 200},
		{"/", "", 200},
		{"/metrics", "", 401},
		{"/cluster/status", "", 401},
		{"/live", "", 401},
		{"/debug/pprof/cmdline", "", 401},
		{"/cluster/status", s.tenantKey, 401},
		{"/cluster/status", adminSecret + "x", 401},
		{"/cluster/status", adminSecret, 200},
		{"/metrics", adminSecret, 200},
	} {
		if status, text := s.ask(t, http.MethodGet, r.AdminURL()+c.path, c.token, ""); status != c.status {
			t.Errorf("%s: %d, want %d: %.100s", c.path, status, c.status, text)
		}
	}
	refused, err := s.http.Get(r.AdminURL() + "/cluster/status")
	if err != nil {
		t.Fatal(err)
	}
	if refused.Body.Close(); refused.Header.Get("Content-Type") != "application/json" {
		t.Errorf("who has no token is answered with %v", refused.Header)
	}
}

// Neither the clients' prompts nor the operator's secrets may appear in any log, even at the most
// verbose level, or in the admin API's output.
func TestSecretsAndPromptsAreNotLogged(t *testing.T) {
	longtest.SkipIfShort(t)
	accessLog := filepath.Join(t.TempDir(), "access.log")
	s := newSecured(t)
	log := new(lockedBuffer)
	settings := standaloneSettings(t, map[string][]string{
		"simulate": {"1"}, "simulate-speed": {"100"}, "tls-cert": {s.cert}, "tls-key": {s.key}, "admin-token-file": {s.token},
		"keys-file": {s.keys}, "access-log": {accessLog}, "access-log-client": {"full"},
	})
	n, err := New(settings, config.NewLogger(log, "json", slog.LevelDebug))
	if err != nil {
		t.Fatal(err)
	}
	r := startUntilReady(t, n, s.http)
	const prompt = "a prompt that nobody else may read"
	body := strings.Replace(aChat, "hi", prompt, 1)
	url := r.ClientURL() + "/v1/chat/completions?secret=in-a-query"
	for _, key := range []string{s.tenantKey, "kvca-a-wrong-key-of-a-client"} {
		s.ask(t, http.MethodPost, url, key, body)
	}
	s.ask(t, http.MethodPost, url, s.tenantKey, strings.Replace(body, `"sim"`, `"no-such-model"`, 1))
	s.ask(t, http.MethodPost, url, s.tenantKey, body[:len(body)-4])
	var seen strings.Builder
	for _, path := range []string{"/metrics", "/cluster/status", "/decisions?details=true", "/requests", "/live", "/backends"} {
		status, text := s.ask(t, http.MethodGet, r.AdminURL()+path, adminSecret, "")
		if status != http.StatusOK {
			t.Errorf("%s: %d %s", path, status, text)
		}
		seen.WriteString(text)
	}
	r.Stop()
	if err := r.WaitForEnd(t); err != nil {
		t.Error(err)
	}
	lines, err := os.ReadFile(accessLog)
	if err != nil {
		t.Fatal(err)
	}
	if got := strings.Count(string(lines), "\n"); got != 4 {
		t.Errorf("%d lines in the access log:\n%s", got, lines)
	}
	seen.WriteString(log.String() + string(lines))
	for _, secret := range []string{prompt, s.tenantKey, "kvca-a-wrong-key", adminSecret, "acme's salt", "in-a-query", "Bearer"} {
		if strings.Contains(seen.String(), secret) {
			t.Errorf("%q is shown or logged", secret)
		}
	}
}

func TestAdminAPIOnLoopbackAcceptsOnlyLocalHostNames(t *testing.T) {
	r := run(t, nil)
	for host, want := range map[string]int{
		"127.0.0.1:8081": 200, "localhost": 200, "[::1]:8081": 200, "127.8.8.8:1": 200,
		"evil.example": 403, "evil.example:8081": 403, "10.0.0.1:8081": 403, "localhost.evil.example": 403,
	} {
		request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, r.AdminURL()+"/cluster/status", nil)
		if err != nil {
			t.Fatal(err)
		}
		request.Host = host
		answer, err := r.Client.Do(request)
		if err != nil {
			t.Fatal(err)
		}
		answer.Body.Close()
		if answer.StatusCode != want {
			t.Errorf("asked as %s: %s, want %d", host, answer.Status, want)
		}
	}
}

// rawStatus sends the lines of a request verbatim, and returns the response's status, or 0 if there
// is no response.
func rawStatus(t *testing.T, address string, lines ...string) int {
	t.Helper()
	c, err := net.Dial("tcp", address)
	if err != nil {
		t.Error(err)
		return 0
	}
	defer c.Close()
	if err := c.SetDeadline(time.Now().Add(waitLimit)); err != nil {
		t.Error(err)
	}
	fmt.Fprint(c, strings.Join(append(lines, "", ""), "\r\n"))
	answer, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil {
		t.Errorf("%q: %v", lines, err)
		return 0
	}
	answer.Body.Close()
	return answer.StatusCode
}

// Load balancers send whatever address they know as Host, or no Host at all in HTTP/1.0.
func TestHealthChecksAcceptAnyHostHeader(t *testing.T) {
	r := run(t, map[string][]string{"trusted-listen": {"127.0.0.1:0"}})
	for _, l := range r.listeners.all {
		for _, path := range []string{"/readyz", "/healthz"} {
			for _, lines := range [][]string{
				{"GET " + path + " HTTP/1.1", "Host: 10.0.0.1:8080"},
				{"GET " + path + " HTTP/1.1", "Host: gateway.example"},
				{"GET " + path + " HTTP/1.1", "Host:"},
				{"GET " + path + " HTTP/1.0"},
				{"HEAD " + path + " HTTP/1.0"},
				{"GET " + path + " HTTP/1.1", "Host: gateway.example", "Origin: https://page.example"},
			} {
				if status := rawStatus(t, l.Addr().String(), lines...); status != http.StatusOK {
					t.Errorf("--%s, %q: %d", l.flag, lines, status)
				}
			}
		}
	}
	if status := rawStatus(t, r.listeners.byFlag("admin").Addr().String(), "GET /cluster/status HTTP/1.1", "Host: 10.0.0.1:8080"); status != http.StatusForbidden {
		t.Errorf("the admin API by another name: %d", status)
	}
}

func TestHealthPathThatIsOpenedGoesToAnEngine(t *testing.T) {
	engine := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.RawQuery != "" { // the gateway's own health checks have no query
			w.WriteHeader(http.StatusTeapot)
		}
		fmt.Fprint(w, `{"data":[{"id":"m"}]}`)
	}))
	t.Cleanup(engine.Close)
	r := run(t, map[string][]string{
		"trusted-listen": {"127.0.0.1:0"}, "simulate": {"0"}, "backend": {engine.URL}, "path": {"/health", "/health_generate"},
	})
	for _, l := range r.listeners.all {
		for path, opened := range map[string]bool{"/health": true, "/health_generate": true, "/readiness": false, "/readyz": false} {
			want := http.StatusOK
			if opened && l.flag != "admin" {
				want = http.StatusTeapot
			}
			if status := rawStatus(t, l.Addr().String(), "GET "+path+"?client HTTP/1.1", "Host: localhost"); status != want {
				t.Errorf("--%s, %s: status %d, want %d", l.flag, path, status, want)
			}
		}
	}
}

// The node is created but not running yet. That is its state while it reads large files and adds
// thousands of backends.
func TestHealthChecksAreAnsweredWhileTheNodeStarts(t *testing.T) {
	longtest.SkipIfShort(t)
	n, err := New(standaloneSettings(t, simulated), slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	clients := n.listeners.byFlag("listen").Addr().String()
	for _, address := range []string{clients, n.listeners.byFlag("admin").Addr().String()} {
		if status := rawStatus(t, address, "GET /healthz HTTP/1.0"); status != http.StatusOK {
			t.Errorf("/healthz at %s: %d", address, status)
		}
		if status := rawStatus(t, address, "GET /readyz HTTP/1.0"); status != http.StatusServiceUnavailable {
			t.Errorf("/readyz at %s: %d", address, status)
		}
	}
	early := make(chan int)
	go func() { early <- rawStatus(t, clients, "GET /v1/models HTTP/1.0") }()
	select {
	case status := <-early:
		t.Errorf("a client was answered before the node runs: %d", status)
	case <-time.After(50 * time.Millisecond):
	}
	startUntilReady(t, n, &http.Client{Transport: &http.Transport{}, Timeout: waitLimit})
	select {
	case status := <-early:
		if status != http.StatusOK {
			t.Errorf("a client that waited: %d", status)
		}
	case <-time.After(waitLimit):
		t.Error("a client that waited is not served")
	}
}

// letsIn handles the requests that a guard has let through.
var letsIn = http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "let in") })

// serveAdminRequest sends a request through a guard, and returns the response's status and body.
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
		names               string // what the error must mention
	}{
		// Another host may read status, but can't change anything.
		{network, "POST /backends", "10.0.0.9", "10.0.0.1:8081", 403, "--admin-token-file"},
		{network, "DELETE /backends/a", "10.0.0.9", "10.0.0.1:8081", 403, "--admin-token-file"},
		{network, "POST /backends/a/drain", "172.17.0.1", "localhost:8081", 403, "--admin-token-file"},
		{network, "GET /debug/pprof/profile", "10.0.0.9", "10.0.0.1:8081", 403, "--admin-token-file"},
		{network, "GET /cluster/status", "10.0.0.9", "10.0.0.1:8081", 200, ""},
		{network, "GET /cluster/status", "172.17.0.1", "localhost:8081", 200, ""},
		{network, "POST /backends", "127.0.0.1", "localhost:8081", 200, ""},
		{network, "GET /debug/pprof/profile", "127.0.0.1", "127.0.0.1:8081", 200, ""},
		// DNS rebinding: a web page whose own name resolves to this node is rejected, even from
		// loopback.
		{network, "POST /backends", "127.0.0.1", "rebound.example:8081", 403, "--admin-name"},
		{network, "GET /cluster/status", "10.0.0.9", "rebound.example:8081", 403, "--admin-name"},
		{network, "GET /cluster/status", "10.0.0.9", "gw-1.rebound.example", 403, "--admin-name"},
		{loopback, "POST /backends", "127.0.0.1", "rebound.example:8081", 403, "--admin-name"},
		{loopback, "GET /cluster/status", "127.0.0.1", "10.0.0.1:8081", 403, "--admin-name"},
		// The node's own names and the configured names are accepted.
		{network, "GET /cluster/status", "10.0.0.9", "gw-1:8081", 200, ""},
		{network, "GET /cluster/status", "10.0.0.9", "GW-1.lan.:8081", 200, ""},
		{network, "GET /cluster/status", "10.0.0.9", "kvca-admin", 200, ""},
		{loopback, "POST /backends", "127.0.0.1", "localhost", 200, ""},
		{loopback, "POST /backends", "127.0.0.1", "[::1]:8081", 200, ""},
		{loopback, "GET /cluster/status", "127.0.0.1", "", 200, ""},
		// Prometheus may scrape under any host name.
		{network, "GET /metrics", "10.0.0.9", "kvca.monitoring.example", 200, ""},
		{network, "POST /metrics", "10.0.0.9", "kvca.monitoring.example", 403, "--admin-token-file"},
	} {
		status, text := serveAdminRequest(c.at, c.request, c.from, c.host, "")
		if status != c.want || !strings.Contains(text, c.names) {
			t.Errorf("%s from %s as %q: %d %s, want %d that names %q", c.request, c.from, c.host, status, text, c.want, c.names)
		}
	}
}

func TestAdminAPIWithoutATokenGivesOtherHostsOnlyStatus(t *testing.T) {
	closed := guardByAddress(letsIn, standaloneSettings(t, nil), "0.0.0.0:8081")
	open := guardByAddress(letsIn, standaloneSettings(t, map[string][]string{"admin-open": {"true"}}), "0.0.0.0:8081")
	const served, withOptOut, never = "", "--admin-token-file or --admin-open", "admin_read_only"
	for request, want := range map[string]string{
		"GET /metrics": served, "HEAD /cluster/status": served, "GET /backends": served, "GET /cache": served, "GET /live?scope=cluster": served,
		"GET /readiness": served, "GET /workers": served, "GET /": served, "GET /page/app.js": served,
		"POST /explain?tenant=legal": withOptOut, "GET /requests": withOptOut, "HEAD /requests": withOptOut, "GET /decisions": withOptOut,
		"GET /internal/kv-index": withOptOut, "GET /get_server_info": withOptOut, "GET /a-new-route": withOptOut, "GET /metrics/../requests": withOptOut,
		"GET /config": never, "POST /record": never, "GET /debug/pprof/heap": never, "POST /workers": never,
	} {
		if status, text := serveAdminRequest(closed, request, "10.0.0.9", "10.0.0.1:8081", ""); (status == 200) != (want == served) || !strings.Contains(text, want) {
			t.Errorf("%s: %d %s, want %q", request, status, text, want)
		}
		if status, text := serveAdminRequest(open, request, "10.0.0.9", "10.0.0.1:8081", ""); (status == 200) == (want == never) {
			t.Errorf("%s under --admin-open: %d %s", request, status, text)
		}
		if status, text := serveAdminRequest(closed, request, "127.0.0.1", "localhost:8081", ""); status != 200 {
			t.Errorf("%s from the node's host: %d %s", request, status, text)
		}
	}
}

func TestAdminAPIWithoutATokenTreatsForwardedRequestsAsRemote(t *testing.T) {
	h := guardByAddress(letsIn, standaloneSettings(t, nil), "0.0.0.0:8081")
	header := func(name string) func(*http.Request) { return func(r *http.Request) { r.Header.Set(name, "x") } }
	for sign, forward := range map[string]func(*http.Request){
		"X-Forwarded-For": header("x-forwarded-for"), "X-Forwarded-Proto": header("X-Forwarded-Proto"), "Forwarded": header("Forwarded"),
		"X-Real-Ip": header("X-Real-IP"), "Via": header("Via"), "X-Envoy-Internal": header("x-envoy-internal"), "Cf-Ray": header("CF-Ray"),
		"HTTP/1.0":        func(r *http.Request) { r.ProtoMinor = 0 },
		"127.0.0.6":       func(r *http.Request) { r.RemoteAddr = "127.0.0.6:50000" },
		"network address": func(r *http.Request) { r.Host = "10.0.0.1:8081" },
	} {
		for request, want := range map[string]int{"POST /backends": 403, "GET /config": 403, "GET /requests": 403, "GET /cluster/status": 200} {
			method, path, _ := strings.Cut(request, " ")
			r, w := httptest.NewRequest(method, path, nil), httptest.NewRecorder()
			r.RemoteAddr, r.Host = "127.0.0.1:50000", "127.0.0.1:8081"
			forward(r)
			if h.ServeHTTP(w, r); w.Code != want || want == 403 && !strings.Contains(w.Body.String(), sign) {
				t.Errorf("%s with %s: %d %s, want %d", request, sign, w.Code, w.Body, want)
			}
		}
	}
}

// A browser checks the host name against the certificate, so a web page can't rebind that name.
func TestAdminAPIAcceptsTheHostNameOfItsCertificate(t *testing.T) {
	h := guardByAddress(letsIn, standaloneSettings(t, nil), "0.0.0.0:8081")
	for server, want := range map[string]int{"kvca.example.com": 200, "": 403, "other.example.com": 403} {
		r, w := httptest.NewRequest(http.MethodGet, "/cluster/status", nil), httptest.NewRecorder()
		r.Host, r.TLS = "kvca.example.com:8081", &tls.ConnectionState{ServerName: server}
		if h.ServeHTTP(w, r); w.Code != want {
			t.Errorf("handshake for %q: %d, want %d", server, w.Code, want)
		}
	}
}

func TestReadOnlyTokenCannotChangeAnything(t *testing.T) {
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
		{map[string][]string{"admin": {":8081"}}, ""},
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
