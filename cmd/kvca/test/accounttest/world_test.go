package accounttest

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"kvca/cmd/kvca/node"
	"kvca/cmd/kvca/test/nodetest"
	"kvca/cmd/kvca/test/simtest"
	"kvca/proxy/status/accounting"
	"kvca/proxy/status/clusterstatus"
)

func TestMain(m *testing.M) { simtest.RunAndCheckLeaks(m) }

// world is one fleet on a network in memory.
type world struct {
	t       *testing.T
	network *simtest.Network
	client  *http.Client
	nodes   []string // base URLs without a port
}

// outcome has the engines' ground truth for one run, and what a node reports about that run.
type outcome struct {
	truth
	told accounting.ModelCache
	// advice has the remedies from GET /cache, and the advice of the findings that status showed
	// during the run.
	advice []string
}

// play sends the traffic of a draw to a fleet.
func play(t *testing.T, d *draw, f fleet) (o outcome) {
	simtest.Test(t, func(t *testing.T) {
		w := &world{t: t, network: simtest.NewNetwork(d.seed)}
		w.network.SetStreams(time.Millisecond/4, 0)
		transport := nodetest.NewTransport(w.network.Host("client"))
		w.client = &http.Client{Transport: transport, Timeout: 5 * time.Minute}
		defer time.Sleep(time.Hour)
		defer w.network.Close()
		defer transport.CloseIdleConnections()
		engines := newEngines(f)
		backends, stopEngines := w.startEngines(engines)
		defer stopEngines()
		defer w.startNodes(f, backends)()
		time.Sleep(6 * time.Second)

		var clients sync.WaitGroup
		for i := range d.conversations {
			clients.Go(func() {
				if err := w.converse(&d.conversations[i]); err != nil {
					t.Errorf("seed %d: %v", d.seed, err)
				}
			})
		}
		time.Sleep(startsWithin)
		var status clusterstatus.Status
		w.ask("/cluster/status", &status)
		for _, finding := range status.Findings {
			o.advice = append(o.advice, finding.Advice)
		}
		clients.Wait()
		time.Sleep(time.Second)
		var overview accounting.CacheOverview
		w.ask("/cache?series=false", &overview)
		o.truth = engines.truth
		if len(overview.Models) != 1 || overview.Models[0].PromptTokens != o.prompt || *overview.Models[0].CachedTokens != o.cached {
			t.Fatalf("seed %d: the engines have counted %+v, and the nodes %+v", d.seed, o.truth, overview)
		}
		o.told = overview.Models[0]
		for _, r := range o.told.Remedies {
			o.advice = append(o.advice, r.Text)
		}
	})
	return o
}

func (w *world) startEngines(s *engines) (backends []nodetest.Config, stop func()) {
	var servers []*http.Server
	for i, e := range s.all {
		id := fmt.Sprint("engine-", i)
		servers = append(servers, &http.Server{Handler: e})
		url, err := nodetest.Serve(w.network.Host(id), 0, servers[i])
		if err != nil {
			w.t.Fatal(err)
		}
		backends = append(backends, nodetest.Config{"id": id, "url": url})
	}
	return backends, func() {
		for _, server := range servers {
			server.Close()
		}
	}
}

func (w *world) startNodes(f fleet, backends []nodetest.Config) (stop func()) {
	var hosts, join []*simtest.Host
	for i := range f.nodes {
		hosts = append(hosts, w.network.Host(fmt.Sprint("node-", i)))
	}
	if f.nodes > 1 {
		join = hosts
	}
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	for _, host := range hosts {
		time.Sleep(1234567 * time.Nanosecond) // stagger the nodes' timers
		c := nodetest.NewConfig(host, join...)
		c["backend"] = backends
		c["policy"] = f.policy
		c["ttl"] = f.ttl.String()
		c["session_wait"] = f.sessionWait.String()
		c["max_index_bytes"] = "8MiB"
		c["max_kv_index_bytes"] = "1MiB"
		c["cluster_secret_file"] = nodetest.WriteFile("secret", strings.Repeat("s", 32))
		c["admin_token_file"] = nodetest.WriteFile("token", adminToken)
		if f.dropsStamps {
			c["drop_system_line"] = []string{stampLine}
		}
		n, err := nodetest.Open(node.NewOn, host, nodetest.WriteFile(host.Name()+".yaml", c), nil, nil)
		if err != nil {
			w.t.Fatal(err)
		}
		running.Go(func() { _ = n.Run(ctx) }) // Run fails when the host is killed
		w.nodes = append(w.nodes, "http://"+host.IP().String())
	}
	return func() {
		for _, host := range hosts {
			host.Kill()
		}
		cancel()
		running.Wait()
	}
}

const adminToken = "the-token-of-the-admin-api-0123456789"

// ask decodes a response of the first node's admin API.
func (w *world) ask(path string, into any) {
	r, _ := http.NewRequest(http.MethodGet, w.nodes[0]+nodetest.AdminPort+path, nil) // the URL is valid
	r.Header.Set("Authorization", "Bearer "+adminToken)
	body, err := read(w.client.Do(r))
	if err == nil {
		err = json.Unmarshal(body, into)
	}
	if err != nil {
		w.t.Errorf("GET %s: %v", path, err)
	}
}

// read returns the body of a response, or an error unless the status is 200.
func read(answer *http.Response, err error) ([]byte, error) {
	if err != nil {
		return nil, err
	}
	defer answer.Body.Close()
	body, err := io.ReadAll(answer.Body)
	if err == nil && answer.StatusCode != http.StatusOK {
		err = fmt.Errorf("status %d: %s", answer.StatusCode, body)
	}
	return body, err
}
