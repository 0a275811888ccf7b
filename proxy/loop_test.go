package proxy

import (
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend"
)

// addGateway makes another gateway, or the same one, a backend.
func (g *rig) addGateway(id string, other *rig) {
	g.Helper()
	if err := g.pool.Add(backend.Config{ID: id, URL: other.client.URL}); err != nil {
		g.Fatal(err)
	}
}

func (g *rig) statusOf(id string) backend.Status {
	for _, s := range g.pool.Status() {
		if s.ID == id {
			return s
		}
	}
	g.Fatalf("no backend %s", id)
	return backend.Status{}
}

func TestAGatewayIsNoBackendOfItself(t *testing.T) {
	g := newRig(t, 1)
	g.addGateway("self", g)
	g.await("the gateway finds itself out", func() bool { return g.statusOf("self").Health == "unhealthy" })
	if s := g.statusOf("self"); !strings.Contains(s.LastError, "leads to the gateway itself") || len(s.Models) != 0 {
		g.Errorf("last error %q, models %q", s.LastError, s.Models)
	}
	if s := g.statusOf("e0"); s.Health != "healthy" {
		g.Errorf("the engine beside it is %s", s.Health)
	}
	g.expect(http.StatusOK, "/v1/chat/completions", chat("hi"))
}

// Each of two gateways has the other one as a backend: what one can't serve goes to the
// other, and not back.
func TestARequestDoesNotComeBackThroughAnotherGateway(t *testing.T) {
	longtest.SkipIfShort(t)
	first, second := newRig(t, 0), newRig(t, 1)
	var passed atomic.Pointer[[]string]
	second.engines[0].answer(func(w http.ResponseWriter, r *http.Request) {
		names := r.Header["Cdn-Loop"]
		passed.Store(&names)
		chatAnswer(w, r)
	})
	first.addGateway("second", second)
	first.await("the second gateway is a backend of the first", func() bool { return len(first.statusOf("second").Models) == 1 })
	second.addGateway("first", first)
	second.await("and the other way round", func() bool { return len(second.statusOf("first").Models) == 1 })
	for range 10 { // some of them go to the first gateway again, which refuses them
		first.expect(http.StatusOK, "/v1/chat/completions", chat("hi"), "CDN-Loop", `elsewhere; a="b"`)
	}
	names := strings.Split(strings.Join(*passed.Load(), ","), ", ")
	if len(names) != 3 || names[0] != `elsewhere; a="b"` || names[1] == names[2] {
		t.Errorf("the engine was told of the gateways %q, want the client's and two more", names)
	}

	second.engines[0].answer(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusServiceUnavailable) })
	for range 10 {
		if resp := first.post("/v1/chat/completions", chat("hi")); resp.StatusCode < 500 {
			t.Errorf("without an engine: %d", resp.StatusCode)
		} else {
			resp.Body.Close()
		}
	}
	if text := second.log.String(); !strings.Contains(text, "leads back") || !strings.Contains(text, "backend=first") {
		t.Error("the second gateway does not say which backend leads back")
	}
}

func TestRequestsThatComeBackAreRefused(t *testing.T) {
	g := newRig(t, 1)
	var own atomic.Value
	g.engines[0].answer(func(w http.ResponseWriter, r *http.Request) {
		own.Store(r.Header.Get("Cdn-Loop"))
		chatAnswer(w, r)
	})
	g.expect(http.StatusOK, "/v1/chat/completions", chat("hi"))
	name := own.Load().(string)
	for _, c := range []struct {
		path, names string
		status      int
	}{
		{"/v1/chat/completions", name, http.StatusLoopDetected},
		{"/v1/messages", "elsewhere, " + name + ";a=b", http.StatusLoopDetected},
		{"/health", name, http.StatusLoopDetected},
		{"/v1/realtime", name, http.StatusLoopDetected},
		{"/v1/chat/completions", name + "0, elsewhere", http.StatusOK},
	} {
		text := g.expect(c.status, c.path, chat("hi"), "CDN-Loop", c.names)
		if (c.status != http.StatusOK) != strings.Contains(text, `"code":"loop_detected"`) {
			t.Errorf("%s with %q: %s", c.path, c.names, text)
		}
	}
}
