package node

import (
	"bufio"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"kvca/bench/simtest/longtest"
)

// rawStatus sends the lines of a request as they are and returns the answer's status, 0
// for none.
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

// Load balancers send the address that they know as Host, or none in HTTP/1.0.
func TestHealthChecksAreAnsweredByAnyName(t *testing.T) {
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
		if r.URL.RawQuery != "" { // the gateway's own checks have none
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

// The node is assembled and not run yet, as while it reads large files and adds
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
