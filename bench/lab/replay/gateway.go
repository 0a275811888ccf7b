package main

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"sync"
	"time"

	"kvca/bench/lab/testbed"
)

// tenancy is the number of tenants in a gateway's keys file. With 0 it has no such file.
type tenancy int

const (
	noTenants tenancy = iota
	oneTenant
	severalTenants
)

func (t tenancy) String() string {
	return [...]string{"no tenants", "one tenant", "several tenants"}[t]
}

func (t tenancy) names() []string { return []string{"acme", "globex"}[:t] }

// pick returns the tenant of the nth request.
func (t tenancy) pick(n int) string {
	if t == noTenants {
		return ""
	}
	return t.names()[n%int(t)]
}

func keyOf(tenant string) string { return "key-of-" + tenant }

// setup is one configuration of a gateway, with the kind of its engines.
type setup struct {
	dialect *dialect
	tenancy tenancy
	// queues sets --max-active auto.
	queues bool
}

func (s setup) String() string {
	text := s.dialect.name + ", " + s.tenancy.String()
	if s.queues {
		text += ", --max-active auto"
	}
	return text
}

// downModel is the model whose fallback is the provider.
const downModel = "local"

// startTimeout bounds a gateway's start on a busy machine.
const startTimeout = 30 * time.Second

// gateway is a running kvca.
type gateway struct {
	url   string
	dir   string
	child *testbed.Child
	// down is the engine of downModel, which fails its health checks. Only a setup with a provider uses it.
	down *httptest.Server
}

// starting is held from the choice of a gateway's ports until it listens, so that no other gateway chooses the same ones.
var starting sync.Mutex

// startGateway runs the program in front of the engines, and waits until it is ready. The caller must call close.
func startGateway(ctx context.Context, program string, s setup, engines ...*server) (*gateway, error) {
	dir, err := os.MkdirTemp("", "kvca-replay")
	if err != nil {
		return nil, err
	}
	g := &gateway{dir: dir, down: httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusServiceUnavailable)
	}))}
	if err := errors.Join(g.writeFiles(s, engines), g.start(ctx, program)); err != nil {
		g.close()
		return nil, fmt.Errorf("start %s: %w", program, err)
	}
	return g, nil
}

func (g *gateway) path(name string) string { return filepath.Join(g.dir, name) }

func (g *gateway) accessLog() string { return g.path("access.log") }

func (g *gateway) writeFiles(s setup, engines []*server) error {
	config := object{"access_log": g.accessLog(), "drain_delay": "0s", "node_name": "replay"}
	var backends, tenants []object
	for i, engine := range engines {
		backend := object{"id": fmt.Sprint("engine-", i), "url": engine.URL}
		maps.Copy(backend, s.dialect.backend)
		if s.dialect.isProvider {
			backend["api_key_file"] = g.path("provider.key")
		}
		backends = append(backends, backend)
	}
	if s.dialect.isProvider {
		backends = append(backends, object{"id": "down", "url": g.down.URL, "models": []string{downModel}})
		config["fallback"] = []string{downModel + "=" + s.dialect.model}
	}
	config["backend"] = backends
	for _, name := range s.tenancy.names() {
		tenants = append(tenants, object{"name": name, "keys": []string{fmt.Sprintf("sha256:%x", sha256.Sum256([]byte(keyOf(name))))}})
		config["keys_file"] = g.path("keys.yaml")
	}
	if s.queues {
		config["max_active"] = "auto"
	}
	return errors.Join(
		os.WriteFile(g.path("provider.key"), []byte("key-of-the-operator"), 0o600),
		os.WriteFile(g.path("keys.yaml"), encode(object{"tenants": tenants}), 0o600),
		os.WriteFile(g.path("kvca.yaml"), encode(config), 0o600))
}

func (g *gateway) start(ctx context.Context, program string) error {
	starting.Lock()
	defer starting.Unlock()
	ports, err := testbed.FreePorts(2)
	if err != nil {
		return err
	}
	listen := fmt.Sprint("127.0.0.1:", ports[0])
	g.url = "http://" + listen
	args := []string{program, "serve", "--config", g.path("kvca.yaml"), "--listen", listen, "--admin", fmt.Sprint("127.0.0.1:", ports[1])}
	g.child, err = testbed.StartChild(ctx, testbed.ChildSpec{Name: "kvca", Args: args, Dir: g.dir})
	if err != nil {
		return err
	}
	probe := &http.Client{Timeout: startTimeout, Transport: &http.Transport{DisableKeepAlives: true}}
	return g.child.Await(ctx, startTimeout, func() error {
		got, err := probe.Get(g.url + "/readyz")
		if err != nil {
			return err
		}
		got.Body.Close()
		if got.StatusCode != http.StatusOK {
			return fmt.Errorf("/readyz has the status %d", got.StatusCode)
		}
		return nil
	})
}

// stop ends the program, which completes its access log.
func (g *gateway) stop() {
	if g.child != nil {
		g.child.Close()
		g.child = nil
	}
}

func (g *gateway) close() {
	g.stop()
	g.down.Close()
	_ = os.RemoveAll(g.dir) // a directory that is left over changes no result
}
