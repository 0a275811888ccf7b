package node

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"kvca/cmd/kvca/test/nodetest"
	"kvca/cmd/kvca/test/simtest"
)

// teamCluster is three nodes with one engine, which takes a second for each request. The tenant
// devs has the keys of ann and bob. The host proxy is trusted to specify tenants and users.
type teamCluster struct {
	virtualCluster
	t        *testing.T
	nodes    []*configured
	keysFile string

	mu     sync.Mutex
	served []string // the first letters of the requests' IDs, in the order in which the engine got them
	// running and mostRunning count the engine's requests.
	running, mostRunning int
}

var teamNodes = []string{"a", "b", "c"}

// inTeamCluster runs a test on a teamCluster. tenantFields are added to both devs and the anonymous
// tenant, and settings are added to the nodes' configuration.
func inTeamCluster(t *testing.T, tenantFields, settings string, test func(*testing.T, *teamCluster)) {
	keys := simtest.WriteFile(t, "keys.yaml", fmt.Sprintf("anonymous: {%s}\ntenants:\n- {name: devs, keys: [{hash: %q, note: Ann}, %q], %[1]s}\n",
		tenantFields, nodetest.KeyHash("ann"), nodetest.KeyHash("bob")))
	inVirtualCluster(t, func(t *testing.T, v virtualCluster) {
		c := &teamCluster{virtualCluster: v, t: t, keysFile: keys}
		settings += v.serveEngine(t, c, "engine") + fmt.Sprintf(
			"keys_file: %s\ntrusted_proxy: [%s]\ntenant_header: X-Tenant\nuser_header: X-User\naccess_log_user: true\n", keys, v.network.Host("proxy").IP())
		for _, name := range teamNodes {
			c.nodes = append(c.nodes, v.run(t, name, settings))
		}
		time.Sleep(5 * time.Second)
		test(t, c)
	})
}

func (c *teamCluster) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	switch r.URL.Path {
	case "/v1/models":
		io.WriteString(w, `{"data":[{"id":"m"}]}`)
	case "/v1/completions":
		if name := r.Header.Get("X-User"); name != "" {
			c.t.Errorf("the engine got the name %s", name)
		}
		c.mu.Lock()
		c.served = append(c.served, r.Header.Get("X-Request-Id")[:1])
		c.running++
		c.mostRunning = max(c.mostRunning, c.running)
		c.mu.Unlock()
		time.Sleep(time.Second)
		c.mu.Lock()
		c.running--
		c.mu.Unlock()
		w.Header().Set("Content-Type", "application/json")
		io.WriteString(w, `{"choices":[{"text":"fine"}]}`)
	case "/health":
	default:
		http.NotFound(w, r)
	}
}

// sender is a host, and the names and values of the headers that it sends. A # in a value stands for the request's number.
type sender struct {
	host   string
	header []string
}

func keyOf(name string) string { return "Bearer " + nodetest.Key(name) }

// begin sends requests to the nodes in turn, 10 ms apart, each with a different end user ID. The
// returned function waits for them, and returns the responses whose status is not 200.
func (c *teamCluster) begin(id string, count int, from sender) (await func() (errors []string)) {
	transport := &http.Transport{DialContext: simtest.NodeNetwork{Host: c.network.Host(from.host)}.Dial, DisableKeepAlives: true}
	client := &http.Client{Transport: transport, Timeout: time.Minute}
	failures := make([]string, count)
	var running sync.WaitGroup
	for i := range count {
		url := fmt.Sprintf("http://%s:8080/v1/completions", c.network.Host(teamNodes[i%len(teamNodes)]).IP())
		req, _ := http.NewRequest(http.MethodPost, url, strings.NewReader(fmt.Sprintf(`{"model":"m","prompt":"hi","user":"name-%d"}`, i)))
		req.Header.Set("X-Request-Id", id)
		for pair := range slices.Chunk(from.header, 2) {
			req.Header.Add(pair[0], strings.ReplaceAll(pair[1], "#", fmt.Sprint(i)))
		}
		running.Go(func() { failures[i] = failureOf(client, req) })
		time.Sleep(10 * time.Millisecond)
	}
	return func() []string {
		running.Wait()
		return slices.DeleteFunc(failures, func(text string) bool { return text == "" })
	}
}

func failureOf(client *http.Client, req *http.Request) string {
	resp, err := client.Do(req)
	if err != nil {
		return err.Error()
	}
	defer resp.Body.Close()
	body, _ := io.ReadAll(resp.Body)
	if resp.StatusCode == http.StatusOK {
		return ""
	}
	return fmt.Sprint(resp.StatusCode, " ", strings.ReplaceAll(string(body), `\"`, ""))
}

func wantFailures(t *testing.T, what string, got []string, count int, status, text string) {
	t.Helper()
	if len(got) != count || slices.ContainsFunc(got, func(f string) bool { return !strings.HasPrefix(f, status) || !strings.Contains(f, text) }) {
		t.Errorf("%s: the failures are %q, want %d with %s and %q", what, got, count, status, text)
	}
}

func TestEachPersonGetsTwoConcurrentRequestsAcrossThreeNodes(t *testing.T) {
	persons := map[string]struct {
		sender
		limitOf string
	}{
		"a key":                   {sender{"client", []string{"Authorization", keyOf("ann")}}, "this key"},
		"a key with forged names": {sender{"client", []string{"Authorization", keyOf("bob"), "X-User", "forged-#"}}, "this key"},
		"a signed-in person":      {sender{"proxy", []string{"X-Tenant", "devs", "X-User", "cy"}}, "the user cy"},
		"a person behind a key":   {sender{"proxy", []string{"Authorization", keyOf("ann"), "X-User", "di"}}, "the user di"},
		"a proxy without a name":  {sender{"proxy", []string{"X-Tenant", "devs", "X-User", ""}}, "the unidentified clients of the tenant devs"},
		"anonymous clients":       {sender{"client", []string{"X-User", "forged-#"}}, "the unidentified clients of the tenant anonymous"},
	}
	inTeamCluster(t, "per_user: {concurrent: 2}", "reject_over_limit: true\n", func(t *testing.T, c *teamCluster) {
		for range 2 { // the second time shows that finished requests no longer count
			results := make(map[string]func() []string)
			for name, p := range persons {
				results[name] = c.begin("request", 6, p.sender)
			}
			for name, await := range results {
				wantFailures(t, name, await(), 4, "429", "concurrent requests is reached for "+persons[name].limitOf)
			}
			time.Sleep(100 * time.Millisecond)
		}
		for _, n := range c.nodes {
			if listed := n.peers.Limits(100); len(listed) > 0 {
				t.Errorf("status lists the limits of persons: %+v", listed)
			}
		}
	})
}

func TestRefusalNamesTheTenantOrItsModel(t *testing.T) {
	for limits, want := range map[string]string{
		"limits: {concurrent: 2}":         "for the tenant devs as a whole",
		"per_model: {m: {concurrent: 2}}": "for the tenant devs on the model m",
	} {
		inTeamCluster(t, limits+", per_user: {concurrent: 2}", "reject_over_limit: true\n", func(t *testing.T, c *teamCluster) {
			ofAnn := c.begin("ann", 2, sender{"client", []string{"Authorization", keyOf("ann")}})
			wantFailures(t, "bob", c.begin("bob", 3, sender{"client", []string{"Authorization", keyOf("bob")}})(), 3, "429", want)
			wantFailures(t, "ann", ofAnn(), 0, "", "")
		})
	}
}

func TestOnlyOneNameFromTheProxyIsAcceptedAndLogged(t *testing.T) {
	inTeamCluster(t, "class: 5", "", func(t *testing.T, c *teamCluster) {
		appended := sender{"proxy", []string{"X-Tenant", "devs", "X-User", "forged", "X-User", "cy"}}
		wantFailures(t, "two names", c.begin("two", 1, appended)(), 1, "403", "ambiguous_user")
		wantFailures(t, "one name", c.begin("one", 1, sender{"proxy", []string{"X-Tenant", "devs", "X-User", "cy"}})(), 0, "", "")
		if user := requestsAt(t, c.nodes[0], "id=one").Requests[0].User; user != "cy" {
			t.Errorf("the request is recorded for %q, want the proxy's name and not the client's", user)
		}
	})
}

func TestPersonsShareTheQueueAcrossNodesWhateverNamesTheySend(t *testing.T) {
	for name, senders := range map[string][2]sender{
		"keys":    {{"client", []string{"Authorization", keyOf("ann")}}, {"client", []string{"Authorization", keyOf("bob")}}},
		"persons": {{"proxy", []string{"X-Tenant", "devs", "X-User", "cy"}}, {"proxy", []string{"X-Tenant", "devs", "X-User", "di"}}},
	} {
		inTeamCluster(t, "class: 5", "max_active: 1\n", func(t *testing.T, c *teamCluster) {
			flood := c.begin("f", 9, senders[0])
			wantFailures(t, name, append(c.begin("x", 3, senders[1])(), flood()...), 0, "", "")
			c.mu.Lock()
			defer c.mu.Unlock()
			if order := strings.Join(c.served, ""); strings.Count(order[:7], "x") != 3 {
				t.Errorf("%s are served in the order %s, want turns after the first request", name, order)
			}
		})
	}
}

func TestAccessLogHasTheKeysNoteAndTheClustersSize(t *testing.T) {
	log := filepath.Join(t.TempDir(), "access.log")
	inTeamCluster(t, "class: 5", "access_log: "+log+"\n", func(t *testing.T, c *teamCluster) {
		wantFailures(t, "ann", c.begin("ann", 1, sender{"client", []string{"Authorization", keyOf("ann")}})(), 0, "", "")
		time.Sleep(time.Second)
		if text, err := os.ReadFile(log); !strings.Contains(string(text), `"key_note":"Ann"`) || !strings.Contains(string(text), `"cluster_size":3,`) {
			t.Errorf("the log has %s, error %v", text, err)
		}
	})
}
