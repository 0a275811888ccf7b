package backend

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest"
	"kvca/proxy/backend/dialect"
	"kvca/router/fleet"
)

// probedEngine acts as a busy vLLM unless a test replaces its pages. It counts requests by path.
type probedEngine struct {
	mu       sync.Mutex
	pages    map[string]func() (status int, body string) // by path; the status 0 never answers
	key      string                                      // the API key that /v1/models requires
	hits     map[string]int
	began    time.Time
	running  int
	adapters []string
	further  string // extra lines for its metrics
}

func newProbedEngine() *probedEngine {
	e := &probedEngine{hits: map[string]int{}, began: time.Now(), running: 3}
	e.pages = map[string]func() (int, string){"/health": page(200, ""), "/metrics": e.metrics, "/v1/models": e.models, "/v1/chat/completions": page(200, "{}")}
	return e
}

func page(status int, body string) func() (int, string) {
	return func() (int, string) { return status, body }
}

func (e *probedEngine) metrics() (int, string) {
	tokens := time.Since(e.began).Milliseconds()
	return 200, fmt.Sprintf("vllm:num_requests_running{engine=\"0\"} %d\nvllm:generation_tokens_total %d\n%s", e.running, tokens, e.further)
}

func (e *probedEngine) models() (int, string) {
	cards := fmt.Sprintf(`{"id":"m","owned_by":"vllm","created":%d}`, time.Now().Unix())
	for _, name := range e.adapters {
		cards += fmt.Sprintf(`,{"id":%q,"owned_by":"vllm","parent":"m"}`, name)
	}
	return 200, `{"data":[` + cards + `]}`
}

func (e *probedEngine) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	e.mu.Lock()
	e.hits[r.URL.Path]++
	status, body := http.StatusNotFound, ""
	if page := e.pages[r.URL.Path]; page != nil {
		status, body = page()
	}
	if r.URL.Path == "/v1/models" && e.key != "" && r.Header.Get("Authorization") != "Bearer "+e.key {
		status = http.StatusUnauthorized
	}
	e.mu.Unlock()
	_, _ = io.Copy(io.Discard, r.Body)
	if status == 0 {
		<-r.Context().Done()
		return
	}
	time.Sleep(5 * time.Millisecond)
	w.WriteHeader(status)
	_, _ = io.WriteString(w, body)
}

func (e *probedEngine) set(change func()) {
	e.mu.Lock()
	defer e.mu.Unlock()
	change()
}

// rates waits 40 s, and returns the requests per second by path. The path "" has their sum.
func (e *probedEngine) rates() map[string]float64 {
	const seconds = 40
	e.set(func() { clear(e.hits) })
	time.Sleep(seconds * time.Second)
	rates := map[string]float64{}
	e.set(func() {
		for path, n := range e.hits {
			rates[path] = float64(n) / seconds
			rates[""] += rates[path]
		}
	})
	return rates
}

// probingNode is a pool with the one backend "e".
type probingNode struct {
	*Backend
	slots *fakeSlots
	// frozen stops the node from sending observations to its peers. cutOff drops all its requests
	// to the engine.
	frozen, cutOff atomic.Bool
}

func (n *probingNode) load() dialect.Load {
	return n.Reported().Load
}

// probingCluster is a cluster that probes one engine. Its nodes are in the order in which they take
// over the probing.
type probingCluster struct {
	t      *testing.T
	engine *probedEngine
	nodes  []*probingNode
}

// inProbingCluster runs a test in virtual time, once the nodes have settled. configure may be nil.
func inProbingCluster(t *testing.T, size int, configure func(e *probedEngine, node int, c *Config), test func(c *probingCluster)) {
	simtest.Test(t, func(t *testing.T) {
		c := &probingCluster{t: t, engine: newProbedEngine()}
		defer time.Sleep(time.Second) // lets responses in flight finish
		network := newNetwork()
		var pools []*Pool
		for i := range size {
			n := &probingNode{slots: newFakeSlots()}
			c.nodes = append(c.nodes, n)
			server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if !n.cutOff.Load() {
					c.engine.ServeHTTP(w, r)
					return
				}
				_, _ = io.Copy(io.Discard, r.Body)
				<-r.Context().Done()
			})}
			defer server.Close()
			path := fmt.Sprint("path-", i)
			go server.Serve(network.listen(path))
			pool, _ := NewPool(PoolConfig{
				Dial: func(ctx context.Context, _, _ string) (net.Conn, error) { return network.dial(ctx, "", path) },
				OnObservation: func(id string, body []byte) {
					for position, peer := range pools[i+1:] {
						if n.frozen.Load() {
							return
						}
						if err := peer.TakeObservation(id, PeerObservation{Body: body, Place: position + 1, Nodes: size - i}); err != nil {
							t.Error(err)
						}
					}
				},
			}, n.slots) // fails only with a Registerer
			defer pool.Close()
			pools = append(pools, pool)
			time.Sleep(7 * time.Millisecond) // staggers the nodes' timers
		}
		for i, pool := range pools {
			config := Config{ID: "e", URL: "http://e:80"}
			if configure != nil {
				c.engine.set(func() { configure(c.engine, i, &config) })
			}
			if err := pool.Add(config); err != nil {
				t.Fatal(err)
			}
			c.nodes[i].Backend = pool.Get("e")
		}
		time.Sleep(15 * time.Second)
		test(c)
	})
}

// await fails unless holds becomes true for all given nodes within limit.
func (c *probingCluster) await(what string, limit time.Duration, nodes []*probingNode, holds func(*probingNode) bool) {
	c.t.Helper()
	deadline := time.Now().Add(limit)
	for i, n := range nodes {
		for !holds(n) {
			if time.Now().After(deadline) {
				c.t.Fatalf("%s: not at node %d of %d within %v", what, i, len(nodes), limit)
			}
			time.Sleep(20 * time.Millisecond)
		}
	}
}

// wantRates fails if the engine gets more requests per second than most allows for a path. The path
// "" stands for all paths.
func (c *probingCluster) wantRates(most map[string]float64) {
	c.t.Helper()
	rates := c.engine.rates()
	c.t.Logf("%d nodes, a second: %v", len(c.nodes), rates)
	for path, limit := range most {
		if rates[path] > limit {
			c.t.Errorf("%q is asked %.2f times a second, want at most %v", path, rates[path], limit)
		}
	}
}

// wantGauge changes a gauge of the engine, and fails unless all nodes see the change within limit.
func (c *probingCluster) wantGauge(limit time.Duration) {
	c.t.Helper()
	c.engine.set(func() { c.engine.running++ })
	c.await("a new gauge", limit, c.nodes, func(n *probingNode) bool { return int(n.load().Running) == c.engine.running })
}

func (c *probingCluster) wantVoids(want int) {
	c.t.Helper()
	for i, n := range c.nodes {
		if got := n.slots.voided("e"); got != want {
			c.t.Fatalf("node %d has voided the cache %d times, want %d", i, got, want)
		}
	}
}

func isInService(n *probingNode) bool { return n.facts.Standing() == fleet.Available }

func isOutOfService(n *probingNode) bool { return n.facts.Standing() == fleet.Unhealthy }
