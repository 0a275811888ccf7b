package joiningtest

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"kvca/cmd/kvca/test/nodetest"
)

const trustedPort = ":8082"

// refusesConnections reports whether the port refuses connections. That tells a load balancer that
// the node has read nothing of its request.
func (g *gateway) refusesConnections(port string) bool {
	status, text := g.call(http.MethodGet, port+"/v1/models", "", nil)
	return status == 0 && strings.Contains(text, "refused")
}

func (g *gateway) wantRefusalsFor(span time.Duration) {
	g.w.t.Helper()
	for end := time.Now().Add(span); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
		if !g.refusesConnections(nodetest.ClientPort) {
			g.w.t.Fatalf("%s takes connections; its log:\n%s", g.name, g.log.String())
		}
	}
}

func (g *gateway) awaitService() {
	g.w.t.Helper()
	g.w.await(g.name+" serves", 10*time.Second, func() bool { return g.chat("", "m") == http.StatusOK })
}

// missingEngine is a list of backends at whose address nothing listens.
func (w *world) missingEngine() []settings {
	return []settings{{"id": "e1", "url": "http://" + w.network.Host("missing").IP().String()}}
}

func TestNodeWithAWrongBackendRefusesConnectionsUntilItIsCorrected(t *testing.T) {
	inWorld(t, 1, func(w *world) {
		w.common["listen_when_ready"] = true
		engines := w.engines("e1")
		w.start("a", settings{"backend": engines}).awaitService()

		b := w.start("b", settings{"backend": w.missingEngine(), "trusted_listen": w.network.Host("b").IP().String() + trustedPort})
		b.wantRefusalsFor(20 * time.Second)
		if !b.refusesConnections(trustedPort) {
			t.Error("the trusted port is open")
		}
		if status, _ := b.call(http.MethodGet, nodetest.AdminPort+"/healthz", "", nil); status != http.StatusOK || b.isReady() {
			t.Errorf("the admin port says: /healthz %d, ready %t", status, b.isReady())
		}

		b.reconfigure(settings{"backend": engines})
		b.awaitService()
		if b.refusesConnections(trustedPort) {
			t.Error("the trusted port stays closed")
		}
	})
}

func TestJoinedNodeWithAWrongSecretRefusesConnections(t *testing.T) {
	inWorld(t, 1, func(w *world) {
		w.common["listen_when_ready"] = true
		w.start("a", settings{"backend": w.engines("e1")}).awaitService()
		w.start("b", settings{"cluster_secret_file": w.write("wrong", strings.Repeat("w", 32))}).wantRefusalsFor(20 * time.Second)
	})
}

func TestLoneNodeWithoutEnginesAnswersUntilAPeerCanServe(t *testing.T) {
	inWorld(t, 1, func(w *world) {
		w.common["listen_when_ready"] = true
		b := w.startReady("b", settings{"backend": w.missingEngine()})
		time.Sleep(time.Second)
		b.wantChat("", "m", http.StatusServiceUnavailable)

		a := w.start("a", settings{"backend": w.engines("e1")})
		w.await("b closes its port", 10*time.Second, func() bool { return b.refusesConnections(nodetest.ClientPort) })
		b.wantRefusalsFor(10 * time.Second)

		a.leave()
		w.await("b answers again", 10*time.Second, func() bool { return b.chat("", "m") == http.StatusServiceUnavailable })
	})
}

func TestNodeThatListensWhenReadyServesDuringItsDrainDelay(t *testing.T) {
	inWorld(t, 1, func(w *world) {
		a := w.start("a", settings{"backend": w.engines("e1"), "listen_when_ready": true, "drain_delay": "10s"})
		a.awaitService()
		a.stop()
		time.Sleep(9 * time.Second)
		a.wantChat("", "m", http.StatusOK)
	})
}

func TestNodeThatIsNotReadyAnswersProbesAtItsClientPortByDefault(t *testing.T) {
	inWorld(t, 1, func(w *world) {
		w.startReady("a", settings{"backend": w.engines("e1")})
		b := w.start("b", settings{"backend": w.missingEngine()})
		time.Sleep(20 * time.Second)
		for path, want := range map[string]int{"/healthz": http.StatusOK, "/readyz": http.StatusServiceUnavailable} {
			if got, _ := b.call(http.MethodGet, nodetest.ClientPort+path, "", nil); got != want {
				t.Errorf("%s: got %d, want %d", path, got, want)
			}
		}
	})
}

// An operator stops the next node as soon as this one is ready.
func TestNodeIsReadyOnlyOnceItsPortIsOpen(t *testing.T) {
	inWorld(t, 1, func(w *world) {
		w.common["listen_when_ready"] = true
		engines := w.engines("e1")
		for _, name := range []string{"a", "b"} {
			g := w.start(name, settings{"backend": engines})
			for end := time.Now().Add(10 * time.Second); !g.isReady() && time.Now().Before(end); {
				time.Sleep(time.Millisecond)
			}
			g.wantChat("", "m", http.StatusOK)
		}
	})
}
