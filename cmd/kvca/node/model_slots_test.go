package node

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest"
)

// twoModels simulates Ollama or llama-swap with two models. A response takes 5 s for "large", and
// 0.2 s for "small".
type twoModels struct {
	owner, loaded string

	mu sync.Mutex
	// running and most count requests by model, and all of them under "".
	running, most map[string]int
}

func (e *twoModels) count(model string, change int) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, name := range []string{model, ""} {
		e.running[name] += change
		e.most[name] = max(e.most[name], e.running[name])
	}
}

func (e *twoModels) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	switch r.URL.Path {
	case "/v1/models":
		fmt.Fprintf(w, `{"data":[{"id":"large","owned_by":%[1]q},{"id":"small","owned_by":%[1]q}]}`, e.owner)
	case "/api/ps", "/running":
		fmt.Fprintf(w, `{"models":[%[1]s],"running":[%[1]s]}`, e.loaded)
	case "/v1/completions":
		var body struct{ Model string }
		json.NewDecoder(r.Body).Decode(&body)
		e.count(body.Model, 1)
		time.Sleep(map[string]time.Duration{"large": 5 * time.Second, "small": 200 * time.Millisecond}[body.Model])
		e.count(body.Model, -1)
		w.Header().Set("Content-Type", "application/json")
		io.WriteString(w, `{"choices":[{"text":"fine"}]}`)
	default:
		http.NotFound(w, r)
	}
}

// askEachNode sends one request for a model to each node at once, and waits for the responses.
func (v virtualCluster) askEachNode(t *testing.T, nodes []string, model string) {
	network := simtest.NodeNetwork{Host: v.network.Host("client")}
	client := &http.Client{Timeout: time.Minute, Transport: &http.Transport{DialContext: network.Dial, DisableKeepAlives: true}}
	var all sync.WaitGroup
	for _, name := range nodes {
		all.Go(func() {
			url := fmt.Sprintf("http://%s:8080/v1/completions", v.network.Host(name).IP())
			req, _ := http.NewRequest(http.MethodPost, url, strings.NewReader(`{"prompt":"hi","model":"`+model+`"}`))
			req.Header.Set("Authorization", "Bearer key")
			resp, err := client.Do(req)
			if err != nil {
				t.Error(err)
				return
			}
			defer resp.Body.Close()
			if text, _ := io.ReadAll(resp.Body); resp.StatusCode != http.StatusOK {
				t.Errorf("%s at %s: %s", model, name, text)
			}
		})
	}
	all.Wait()
}

func TestSlotsArePerModelIfTheEngineCountsThemPerModel(t *testing.T) {
	const (
		large = `{"name":"large","model":"large","state":"ready"}`
		both  = large + `,{"name":"small","model":"small","state":"ready"}`
	)
	for name, c := range map[string]struct {
		owner, loaded, maxActive, slots, tenant string
		isPerModel                              bool
	}{
		"auto":                      {"library", both, "auto", "slots: 1", "", true},
		"a model that must load":    {"library", large, "auto", "slots: 1", "", true},
		"a tenant with a reserve":   {"library", both, "auto", "slots: 1", "reserved_percent: 20", true},
		"a number, and slots":       {"library", both, "8", "slots: 1", "", true},
		"a number alone":            {"library", both, "1", "", "", false},
		"llama-swap that runs both": {"llama-swap", both, "auto", "slots: 1", "", true},
		"llama-swap that swaps":     {"llama-swap", large, "auto", "slots: 1", "", false},
		"vLLM":                      {"vllm", both, "auto", "slots: 1", "", false},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualCluster(t, func(t *testing.T, v virtualCluster) {
				e := &twoModels{owner: c.owner, loaded: c.loaded, running: map[string]int{}, most: map[string]int{}}
				listener, err := v.network.Host("engine").Listen(80)
				if err != nil {
					t.Fatal(err)
				}
				go http.Serve(listener, e) // it ends with the network
				keys, nodes := filepath.Join(t.TempDir(), "keys.yaml"), []string{"a", "b", "c"}
				overwrite(t, keys, fmt.Sprintf("tenants: [{name: team, keys: ['sha256:%x'], %s}]", sha256.Sum256([]byte("key")), c.tenant))
				const settings = "max_index_bytes: 8MiB\nkeys_file: %s\nmax_active: %s\nbackend: [{url: 'http://%s:80', %s}]\n"
				for _, node := range nodes {
					v.run(t, node, fmt.Sprintf(settings, keys, c.maxActive, v.network.Host("engine").IP(), c.slots))
				}
				time.Sleep(10 * time.Second)

				var long sync.WaitGroup
				long.Go(func() { v.askEachNode(t, nodes, "large") })
				time.Sleep(time.Second)
				began := time.Now()
				v.askEachNode(t, nodes, "small")
				took := time.Since(began)
				long.Wait()
				e.mu.Lock()
				defer e.mu.Unlock()
				if (took < time.Second) != c.isPerModel || (e.most[""] == 2) != c.isPerModel || e.most["large"] != 1 || e.most["small"] != 1 {
					t.Errorf("the small model's answers took %v, and the engine ran up to %v", took, e.most)
				}
			})
		})
	}
}
