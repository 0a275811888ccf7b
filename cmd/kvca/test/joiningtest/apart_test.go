package joiningtest

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"kvca/cmd/kvca/test/nodetest"
	"kvca/cmd/kvca/test/simtest"
)

func TestJoinedNodeIsolatesTenantsAsItsSourceDoes(t *testing.T) {
	inWorld(t, 1, func(w *world) {
		var tenants []settings
		for _, name := range []string{"acme", "beta"} {
			tenants = append(tenants, settings{"name": name, "keys": []string{nodetest.KeyHash(name)}})
		}
		source := w.startReady("a", settings{"backend": w.engines("e1"), "keys_file": w.write("keys.yaml", settings{"tenants": tenants})})
		joined := w.startReady("b", nil)
		post := func(g *gateway, tenant, members string) int {
			status, _ := g.call(http.MethodPost, nodetest.ClientPort+chatPath, nodetest.Key(tenant), strings.NewReader(`{"model":"m",`+members+`}`))
			return status
		}
		sent := func(g *gateway, tenant, members string) string {
			if status := post(g, tenant, members); status != http.StatusOK {
				t.Fatalf("%s has answered %d", g.name, status)
			}
			return w.takeVisits()[0].body
		}
		const plain = `"messages":[]`
		for _, members := range []string{plain, `"cache_salt":"user"`, `"rid":"1"`, `"messages":[{"content":[{"uuid":"image-1"}]}]`} {
			own, again, other := sent(source, "acme", members), sent(joined, "acme", members), sent(joined, "beta", members)
			if own != again || own == other || members != plain && strings.Contains(own, members) {
				t.Errorf("the engine got %s and %s for one tenant, and %s for the other", own, again, other)
			}
		}
		if status := post(joined, "acme", `"session_params":{"id":"s"}`); status != http.StatusForbidden {
			t.Errorf("a tenant that names an engine's session got %d", status)
		}

		source.reconfigure(settings{"share_caches": true})
		time.Sleep(editTime)
		if got := sent(joined, "acme", plain); strings.Contains(got, "cache_salt") {
			t.Errorf("under the source's share_caches the engine got %s", got)
		}
	})
}

func TestJoinedNodeWithoutItsSourcesClientCAServesNoClient(t *testing.T) {
	cert, key, ca := simtest.CertificateFiles(t)
	inWorld(t, 1, func(w *world) {
		w.startReady("a", settings{"backend": w.engines("e1"), "tls_cert": cert, "tls_key": key, "tls_client_ca": ca})
		joined := w.start("b", nil)
		for range 50 {
			joined.wantChat("", "m", http.StatusServiceUnavailable)
			time.Sleep(100 * time.Millisecond)
		}
		status, text := joined.call(http.MethodGet, nodetest.AdminPort+"/cluster/status", adminToken, nil)
		if joined.isReady() || !strings.Contains(text, "give this node --tls-client-ca") {
			t.Errorf("it is ready, or its status does not say why not: %d %s", status, text)
		}
	})
}
