package node

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest"
	"kvca/proxy/status/clusterstatus"
)

var (
	ann = sender{"client", []string{"Authorization", keyOf("ann")}}
	bob = sender{"client", []string{"Authorization", keyOf("bob")}}
)

func TestRequestsOverAConcurrencyLimitWaitOnAllNodes(t *testing.T) {
	for _, limits := range []string{
		"per_user: {concurrent: 3}", "limits: {concurrent: 3}", "per_model: {m: {concurrent: 3}}",
		"per_user: {concurrent: 4}, limits: {concurrent: 3}, per_model: {m: {concurrent: 5}}",
	} {
		inTeamCluster(t, limits, "", func(t *testing.T, c *teamCluster) {
			began := time.Now()
			wantFailures(t, limits, c.begin("a", 30, ann)(), 0, "", "")
			if took := time.Since(began); c.mostRunning != 3 || took > 11*time.Second {
				t.Errorf("%s: 30 requests of a second take %v, with %d at once", limits, took, c.mostRunning)
			}
		})
	}
}

func TestUsersShareTheirTenantsLimitInTurn(t *testing.T) {
	inTeamCluster(t, "limits: {concurrent: 2}", "", func(t *testing.T, c *teamCluster) {
		flood := c.begin("f", 36, ann)
		wantFailures(t, "both", append(c.begin("x", 3, bob)(), flood()...), 0, "", "")
		if order := strings.Join(c.served, ""); strings.Count(order[:14], "x") != 3 {
			t.Errorf("the order is %s, want the colleague's requests early", order)
		}
	})
}

func TestAWaitForALimitEndsAtItsDeadlineAndSaysWhenToRetry(t *testing.T) {
	inTeamCluster(t, "per_user: {concurrent: 1}", "", func(t *testing.T, c *teamCluster) {
		began, failures := time.Now(), c.begin("a", 60, ann)()
		if took := time.Since(began); len(failures) < 28 || len(failures) > 31 || took > 32*time.Second {
			t.Fatalf("after %v, %d of 60 requests are rejected", took, len(failures))
		}
		wantFailures(t, "ann", failures, len(failures), "429", "is reached for this key. The limit is 1. Try again in")
		if strings.Contains(failures[0], "again in 1 s") {
			t.Errorf("behind a line of requests, the advice is %s", failures[0])
		}
	})
}

func TestWaitersSeeARaisedLimitAndARevokedKey(t *testing.T) {
	inTeamCluster(t, "per_user: {concurrent: 1}", "", func(t *testing.T, c *teamCluster) {
		began, ofAnn, ofBob := time.Now(), c.begin("a", 25, ann), c.begin("b", 25, bob)
		text, _ := os.ReadFile(c.keysFile)
		edited := strings.NewReplacer("concurrent: 1", "concurrent: 50", "[{hash:", "[{expires: 1999-01-01, hash:").Replace(string(text))
		os.WriteFile(c.keysFile, []byte(edited), 0o600)
		for _, n := range c.nodes {
			n.keys.directory.Reload()
		}
		wantFailures(t, "ann", ofAnn(), 24, "401", "invalid_api_key")
		wantFailures(t, "bob", ofBob(), 0, "", "")
		if took := time.Since(began); took > 3*time.Second {
			t.Errorf("the requests end after %v", took)
		}
	})
}

func TestStatusCountsTheRequestsThatWaitForALimit(t *testing.T) {
	inTeamCluster(t, "per_user: {concurrent: 1}", "", func(t *testing.T, c *teamCluster) {
		defer c.begin("a", 9, ann)()
		time.Sleep(500 * time.Millisecond)
		var status clusterstatus.Status
		json.Unmarshal(getAdmin(c.nodes[1].Node, "/cluster/status").Body.Bytes(), &status)
		if total := status.Usage.Total; total.Running != 1 || total.Waiting != 0 || total.OverLimit != 8 {
			t.Errorf("status has %+v", total)
		}
	})
}

func TestAnAgentThatWaitsForItsLimitLeavesTheCacheToOthers(t *testing.T) {
	inOperatedFleet(t, func(f *operatedFleet) {
		f.writeKeys("team", "dev, limits: {concurrent: 1}")
		f.startWithSmallCache(withKeys + "\nsession_wait: 10m")
		askLarge := func(key string, id uint64, answer int) int {
			g := patientAgents(key, 1)
			g.prompt, g.answer = smallCacheTokens*6/10, answer
			return f.ask(g, id, 0)
		}
		f.clients.Go(func() { askLarge("team", 1, 1000) })
		time.Sleep(5 * time.Second)
		f.clients.Go(func() { askLarge("dev", 2, 10) }) // queued by session admission; meanwhile the next request takes the tenant's concurrency slot
		time.Sleep(5 * time.Second)
		f.clients.Go(func() { f.ask(clientGroup{key: "dev", prompt: 50, answer: 15_000, stream: true}, 3, 0) })
		time.Sleep(3 * time.Minute)
		began := time.Now()
		if status := askLarge("team", 4, 10); status != http.StatusOK || time.Since(began) > 20*time.Second {
			f.Errorf("another tenant's agent got %d after %v", status, time.Since(began))
		}
	})
}

func TestStatusAndRequestsNameTheUserWhoFloods(t *testing.T) {
	inTeamCluster(t, "per_user: {requests_per_second: 0.1, burst: 20s, concurrent: 1}", "", func(t *testing.T, c *teamCluster) {
		c.begin("b", 1, bob)()
		flood := c.begin("a", 1, sender{"proxy", []string{"Authorization", keyOf("ann"), "X-User", "cy"}})
		time.Sleep(100 * time.Millisecond)
		flood()
		for range 3 {
			c.begin("a", 12, sender{"proxy", []string{"Authorization", keyOf("ann"), "X-User", "cy"}})()
		}
		var status clusterstatus.Status
		json.Unmarshal(getAdmin(c.nodes[1].Node, "/cluster/status").Body.Bytes(), &status)
		summary := fmt.Sprint(status.Summary.Problems)
		if !strings.Contains(summary, "went to one user: cy") || !strings.Contains(fmt.Sprint(status.Usage.Users), "Ann cy} 37 35 ") {
			t.Errorf("status says %s, with the users %v", summary, status.Usage.Users)
		}
		if found := requestsAt(t, c.nodes[2], "search=ann&status=429").Requests; len(found) != 35 || found[0].KeyNote != "Ann" {
			t.Errorf("a search for the key's note finds %d requests", len(found))
		}
	})
}

func TestResponsesDescribeTheTightestRateLimitOnEveryNode(t *testing.T) {
	const limits = "limits: {requests_per_second: 1, tokens_per_second: 100, burst: 60s}, per_user: {requests_per_second: 0.01, burst: 5m}"
	inTeamCluster(t, limits, "", func(t *testing.T, c *teamCluster) {
		transport := &http.Transport{DialContext: simtest.NodeNetwork{Host: c.network.Host("client")}.Dial, DisableKeepAlives: true}
		for i, want := range []string{"200 3 2 6000", "200 3 1 6000", "200 3 0 6000", "429 3 0 "} {
			url := fmt.Sprintf("http://%s:8080/v1/completions", c.network.Host(teamNodes[i%len(teamNodes)]).IP())
			req, _ := http.NewRequest(http.MethodPost, url, strings.NewReader(`{"model":"m","prompt":"hi"}`))
			req.Header.Set("Authorization", keyOf("ann"))
			resp, err := transport.RoundTrip(req)
			if err != nil {
				t.Fatal(err)
			}
			resp.Body.Close()
			h := resp.Header
			got := fmt.Sprint(resp.StatusCode, " ", h.Get("X-Ratelimit-Limit-Requests"), " ", h.Get("X-Ratelimit-Remaining-Requests"), " ", h.Get("X-Ratelimit-Limit-Tokens"))
			if reset, err := time.ParseDuration(h.Get("X-Ratelimit-Reset-Requests")); got != want || err != nil || reset < 90*time.Second {
				t.Errorf("request %d: got %q, want %q, with the headers %v", i, got, want, h)
			}
		}
	})
}
