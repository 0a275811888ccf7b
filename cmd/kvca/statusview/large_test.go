package statusview

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"kvca/proxy/status/accounting"
	"kvca/proxy/status/clusterstatus"
	"kvca/proxy/status/finding"
)

// largeFleet has 300 backends of 20 models, whose caches are too small. Two backends are down.
func largeFleet(t *testing.T) *clusterstatus.Status {
	s := busy(0, 300)
	for i := range s.Backends {
		b := &s.Backends[i]
		b.Models, b.Health, b.LastError, b.Active = []string{fmt.Sprint("model-", i%20)}, "healthy", "", 3
		if i == 76 || i == 212 {
			b.Health, b.LastError, b.Active = "unhealthy", "connection refused", 0
		}
	}
	s.Usage.Models = nil
	s.Cache = &accounting.CacheOverview{WindowS: 600}
	for i := range 20 {
		m := accounting.ModelCache{Model: fmt.Sprint("model-", i)}
		const sums = `{"prompt_tokens":100000,"cached_tokens":74000,"new_tokens":9000,"remedies":[{"cause":"evicted","text":"Add a CPU tier."}]}`
		if err := json.Unmarshal([]byte(sums), &m); err != nil {
			t.Fatal(err)
		}
		s.Cache.Models = append(s.Cache.Models, m)
		s.Usage.Models = append(s.Usage.Models, accounting.Row{Name: m.Model, Requests: int64(100 + i), FirstTokenP90: new(420.)})
	}
	return s
}

func TestLargeFleetFitsASmallTerminalWithFaultsFirst(t *testing.T) {
	const want = `Fault: 2 backends unhealthy: gpu-77, gpu-213
Node gw-1 of cluster kvca, version 1.2.3, is ready.

BACKEND  HEALTH     ACTIVE  BACKLOG  KV  CACHED  TTFT  TPOT  MODELS
gpu-213  unhealthy  0       0        0%  -       -     -     model-12
gpu-77   unhealthy  0       0        0%  -       -     -     model-16

gpu-77 is unhealthy: connection refused
gpu-213 is unhealthy: connection refused

Requests to all nodes: 2670 in the last minute, 0 running, 52 waiting.

MODEL     HEALTHY   REQUESTS  CACHED  ALLOWS  TTFT P90  TPOT
model-16  14 of 15  116       74%     91%     420 ms    -
model-12  14 of 15  112       74%     91%     420 ms    -
model-19  15 of 15  119       74%     91%     420 ms    -
model-18  15 of 15  118       74%     91%     420 ms    -
model-17  15 of 15  117       74%     91%     420 ms    -
model-15  15 of 15  115       74%     91%     420 ms    -
... 14 more models
What to do (evicted) for model-0 and 19 more: Add a CPU tier.

kvca status --all lists all 300 backends, and every model, finding and node.
`
	if got := written(t, largeFleet(t), Options{Width: 80, Height: 24}); got != want {
		t.Errorf("got:\n%s", got)
	}
}

func TestLargeFleetFitsAScreenWhateverIsWrong(t *testing.T) {
	s := largeFleet(t)
	s.Usage.Tenants = busy(50, 0).Usage.Tenants
	s.Sessions.WaitS = 60
	for i := range 100 {
		s.Backends[i].Health, s.Backends[i].LastError = "unhealthy", "connection refused"
		s.Findings = append(s.Findings, finding.Finding{Kind: "slow_engine", Backend: s.Backends[100+i].ID, Problem: "It is slow.", Advice: "Drain it."})
		s.Sessions.Models = append(s.Sessions.Models, finding.ModelSessions{Model: fmt.Sprint("model-", i)})
	}
	text := written(t, s, Options{Width: 80})
	if strings.Count(text, "\n") >= defaultHeight || !strings.Contains(text, "Drain it.") || !strings.Contains(text, "more backends that need attention") {
		t.Errorf("got:\n%s", text)
	}
}

func TestModelWithLittleTrafficHasNoCachedShare(t *testing.T) {
	s := largeFleet(t)
	s.Cache.Models[16].PromptTokens = 100
	if m := modelRows(s)[0]; m.name != "model-16" || m.cached != nil || m.allowed != nil {
		t.Errorf("got %+v", m)
	}
}

func TestAllAndDetailsListEveryBackendOfALargeFleet(t *testing.T) {
	for _, o := range []Options{{All: true}, {Details: true}} {
		if n := strings.Count(written(t, largeFleet(t), o), " healthy "); n != 298 {
			t.Errorf("%+v lists %d healthy backends", o, n)
		}
	}
}
