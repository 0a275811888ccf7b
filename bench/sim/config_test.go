package sim

import (
	"strings"
	"testing"
	"time"

	"kvca/bench/sim/engine"
	"kvca/bench/sim/trace"
	"kvca/router/fleet"
	"kvca/router/query"
)

func TestAllNodesLearnAnUnreportedCPUTier(t *testing.T) {
	const pause = 30 * time.Second
	cfg := Config{Policy: "cost", Nodes: 4, Profile: engine.Profile8B, CPUTier: 8, Mirror: GPUOnly, Delay: time.Millisecond}
	cfg.Profile.KVTokens = 20_000
	s, _ := play(t, cfg, pausingAgents(8, 8000, pause, pause, pause, pause))
	sizes := map[int]bool{}
	for _, l := range s.gate.(*productCluster).nodes {
		c := l.node.router.Capacity(l.node.members[0], model)
		sizes[c.Tokens.Value] = true
		if c.Kind.Value != fleet.CacheTiers || c.Tokens.Value < 8*8000 || len(sizes) > 1 {
			t.Errorf("%s has %+v; sizes so far: %v", l.name, c, sizes)
		}
	}
}

func TestCostBeatsLeastRequestOnSlots(t *testing.T) {
	chats := trace.Tenants(trace.TenantOptions{Seed: 1, SystemTokens: 2000, Rate: 0.05, Duration: 20 * time.Minute})
	cfg := Config{Policy: "least-request", Backends: 8, Profile: engine.Profile70B, Slots: 1}
	_, plain := play(t, cfg, chats)
	cfg.Policy = "cost"
	if _, cost := play(t, cfg, chats); cost.TTFT.Mean > 0.75*plain.TTFT.Mean {
		t.Errorf("mean TTFT is %.3f s, and %.3f s with least-request", cost.TTFT.Mean, plain.TTFT.Mean)
	}
}

// burstOfTwo returns 80 simultaneous questions. Every second one has a response eight times as
// long.
func burstOfTwo() *trace.Trace {
	t := &trace.Trace{Name: "two tenants"}
	for i := range 80 {
		r := trace.Request{After: -1, PromptTokens: 100, OutputTokens: 50 + 350*(i%2)}
		t.Sessions = append(t.Sessions, trace.Session{Requests: []trace.Request{r}})
	}
	return t
}

func TestQueueFollowsTheTenantsSettings(t *testing.T) {
	chatSeconds := func(chat, batch Tenant) float64 {
		chat.Name, batch.Name = "chat", "batch"
		cfg := Config{Policy: "cost", Profile: engine.Profile70B, MaxActive: 8, QueueWait: time.Hour, Tenants: []Tenant{chat, batch}}
		_, r := play(t, cfg, burstOfTwo())
		if len(r.Tenants) != 2 || r.Tenants[0].Requests != 40 || r.Tenants[1].Requests != 40 {
			t.Fatalf("got %+v", r.Tenants)
		}
		return r.Tenants[0].LastToken.Mean
	}
	first := chatSeconds(Tenant{}, Tenant{Class: 1})
	equal := chatSeconds(Tenant{}, Tenant{})
	light := chatSeconds(Tenant{}, Tenant{Weight: 7})
	last := chatSeconds(Tenant{Class: 1}, Tenant{})
	reserved := chatSeconds(Tenant{Class: 1, ReservedPercent: 50}, Tenant{})
	if !(first < equal && equal < light && light < last && reserved < light) {
		t.Errorf("chat's answers take %.0f s in the first class, %.0f s among equals, %.0f s with little weight, %.0f s in the last class, and %.0f s there with a reserve",
			first, equal, light, last, reserved)
	}
}

func TestInvalidTenantsAreRejected(t *testing.T) {
	for want, tenants := range map[string][]Tenant{
		"a name of its own": {{Name: "a"}, {Name: "a"}},
		"Class:10":          {{Class: 10}},
		"reserve 100 %":     {{Name: "a", ReservedPercent: 60}, {Name: "b", ReservedPercent: 40}},
	} {
		err := Config{Policy: "cost", Profile: engine.Profile70B, MaxActive: 1, Tenants: tenants}.Validate()
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: got %v, want %q", tenants, err, want)
		}
	}
}

func TestConversationsAreIdentifiedByTenantAndFirstMessage(t *testing.T) {
	turns := func(seed uint64) []trace.Request {
		options := trace.BusySessions
		options.Seed, options.Sessions = seed, 1
		return trace.LongSessions(options).Sessions[0].Requests
	}
	name := func(number uint64, requests []trace.Request, turn int, tenant string) query.Session {
		s := &session{Session: &trace.Session{Requests: requests}, number: number, openings: openingsOf(requests)}
		j := &job{request: &requests[turn], session: s, index: turn}
		j.conversation = conversationOf(j, Tenant{Name: tenant})
		return sessionOf(j)
	}
	first := name(0, turns(1), 0, "a")
	if later, twin := name(0, turns(1), 5, "a"), name(1, turns(1), 0, "a"); first.Key == 0 || later != first || twin != first {
		t.Errorf("the first turn is %v, a later one %v, and another session with the same beginning %v: want one name", first, later, twin)
	}
	if name(0, turns(2), 0, "a") == first || name(0, turns(1), 0, "b") == first {
		t.Error("another beginning or another tenant has the same name")
	}
}

func TestRequestsBeyondTheQueuesWaitCountAsOverdue(t *testing.T) {
	for wait, want := range map[time.Duration]int{time.Millisecond: 72, time.Hour: 0} {
		if _, r := play(t, Config{Policy: "cost", Backends: 1, Profile: engine.Profile70B, MaxActive: 8, QueueWait: wait}, burstOfTwo()); r.Overdue != want {
			t.Errorf("%d requests are overdue after %v, want %d", r.Overdue, wait, want)
		}
	}
}
