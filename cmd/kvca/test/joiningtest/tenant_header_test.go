package joiningtest

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"kvca/cmd/kvca/test/nodetest"
)

// behindSignOn starts a source and a joined node that trust the proxy's host. The tenant "staff"
// has no key, and "acme" has one.
func (w *world) behindSignOn(proxy string) (source, joined *gateway) {
	keys := settings{"tenants": []settings{
		{"name": "staff", "cache_salt": "salt-of-staff"},
		{"name": "acme", "keys": []string{nodetest.KeyHash("acme")}, "cache_salt": "salt-of-acme"},
	}}
	source = w.startReady("a", settings{
		"backend": w.engines("e1"), "keys_file": w.write("keys.yaml", keys), "max_active": 1, "queue_wait": "1m",
		"trusted_proxy": []string{w.network.Host(proxy).IP().String()}, "tenant_header": "x-tenant",
	})
	return source, w.startReady("b", nil)
}

func (g *gateway) chatWith(text string, header ...string) (status int, answer string) {
	return g.call(http.MethodPost, nodetest.ClientPort+chatPath, "", strings.NewReader(chatBody("m", text)), header...)
}

func TestOnlyATrustedProxyNamesTheTenant(t *testing.T) {
	acme := "Bearer " + nodetest.Key("acme")
	for name, c := range map[string]struct {
		proxy  string
		header []string
		status int
		tenant string
	}{
		"a name":                       {"client", []string{"X-Tenant", "staff", "Authorization", "Bearer jwt", "Cookie", "session=1"}, 200, "staff"},
		"a name beside a key":          {"client", []string{"X-Tenant", "staff", "Authorization", acme}, 200, "staff"},
		"an empty name and a key":      {"client", []string{"X-Tenant", "", "Authorization", acme}, 200, "acme"},
		"nothing":                      {"client", nil, 401, ""},
		"an unknown name":              {"client", []string{"X-Tenant", "guests", "Authorization", acme}, 403, ""},
		"two names":                    {"client", []string{"X-Tenant", "acme", "X-Tenant", "staff"}, 403, ""},
		"a foreign page":               {"client", []string{"X-Tenant", "staff", "Origin", "https://other.example.com"}, 403, ""},
		"a stranger's name":            {"proxy", []string{"X-Tenant", "staff"}, 401, ""},
		"a stranger's name with a key": {"proxy", []string{"X-Tenant", "staff", "Authorization", acme}, 200, "acme"},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, 1, func(w *world) {
				_, joined := w.behindSignOn(c.proxy)
				if status, answer := joined.chatWith("hi", c.header...); status != c.status {
					w.t.Fatalf("%d %s, want %d", status, answer, c.status)
				}
				for _, v := range w.takeVisits() {
					if !strings.Contains(v.body, "salt-of-"+c.tenant) || v.identity != "" {
						w.t.Errorf("the engine got %q and %s", v.identity, v.body)
					}
				}
			})
		})
	}
}

func TestAWaiterIsRefusedOnceItsNamedTenantIsRemoved(t *testing.T) {
	inWorld(t, 1, func(w *world) {
		source, _ := w.behindSignOn("client")
		go source.chatWith(slowly, "X-Tenant", "acme")
		time.Sleep(time.Second)
		status := make(chan int, 1)
		go func() {
			got, _ := source.chatWith("hi", "X-Tenant", "staff")
			status <- got
		}()
		time.Sleep(time.Second)
		w.keys("acme")
		if got := <-status; got != http.StatusUnauthorized {
			t.Errorf("status %d, want 401", got)
		}
	})
}
