package proxy

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend"
	"kvca/proxy/backend/bodyfilter"
	"kvca/proxy/request/retry"
	"kvca/proxy/tenant"
	"kvca/router/fleet"
)

// listedPeople are people with a roster.
type listedPeople struct {
	people
	roster *tenant.Roster
}

func (p listedPeople) Roster() *tenant.Roster { return p.roster }

func withRoster(tenants ...tenant.Tenant) rigOption {
	listed := listPeople(tenants...)
	return with(func(c *rigConfig) { c.Tenants = listed })
}

// listPeople gives each tenant its name as its key.
func listPeople(tenants ...tenant.Tenant) listedPeople {
	all := make(people)
	for _, t := range tenants {
		t.Weight = max(t.Weight, 1)
		all[t.Name] = &t
	}
	return listedPeople{all, tenant.NewRoster(slices.Collect(maps.Values(all)))}
}

// beginAs sends n requests of a tenant for a model, and returns the function that waits for their answers.
func (f *virtualFleet) beginAs(n int, name, model string) (await func()) {
	var pending []<-chan reply
	for i := range n {
		body := strings.Replace(chat(long(i, 600)), `"m"`, `"`+model+`"`, 1)
		pending = append(pending, f.begin(chatPath, body, "Authorization", name))
	}
	return func() {
		for _, done := range pending {
			f.want(<-done, 200)
		}
	}
}

func (f *virtualFleet) wantShares(want ...string) {
	f.Helper()
	var got []string
	for _, s := range f.proxy.statusSources().QueueStatus().Shares {
		of := strings.TrimSpace(s.Model + " " + s.Group)
		got = append(got, fmt.Sprintf("%s: %s holds %d of %d, reserved %d, waiting %d, due %g", of, s.Tenant, s.Held, s.Slots, s.Reserved, s.Waiting, s.Due))
	}
	if !slices.Equal(got, want) {
		f.Errorf("status shows %q, want %q", got, want)
	}
}

func TestReserveKeepsSlotsOfTheTenantsModels(t *testing.T) {
	tenants := withRoster(tenant.Tenant{Name: "team", Class: 9, ReservedPercent: 25, Models: []string{"m"}}, tenant.Tenant{Name: "job"})
	inVirtualFleet(t, "two models", func(f *virtualFleet) {
		f.add("a", delayed(answerTime, chatAnswer))
		f.add("b", delayed(answerTime, chatAnswer))
		f.addListing("c", `{"id":"other"}`, delayed(answerTime, chatAnswer))
		f.wantShares("m: team holds 0 of 8, reserved 2, waiting 0, due 0")
		defer f.beginAs(20, "job", "m")()
		defer f.beginAs(5, "job", "other")()
		defer f.beginAs(3, "team", "m")()
		f.wantShares(
			"m: job holds 6 of 8, reserved 0, waiting 14, due 6",
			"m: team holds 2 of 8, reserved 2, waiting 1, due 2",
			"other: job holds 4 of 4, reserved 0, waiting 1, due 4",
		)
	}, withQueue(4), tenants)
}

func TestReserveHoldsForEachOfTwoModelsThatShareAnEngine(t *testing.T) {
	tenants := withRoster(tenant.Tenant{Name: "team", ReservedPercent: 25}, tenant.Tenant{Name: "job"})
	inVirtualFleet(t, "the team runs the other", func(f *virtualFleet) {
		f.addListing("a", `{"id":"other"}`, delayed(time.Minute, chatAnswer))
		f.addListing("b", `{"id":"m"},{"id":"other"}`, delayed(answerTime, chatAnswer))
		f.add("c", delayed(answerTime, chatAnswer))
		facts := f.pool.Get("b").Facts()
		facts.SetStanding(fleet.Draining)
		defer f.beginAs(2, "team", "other")()
		facts.SetStanding(fleet.Available)
		defer f.beginAs(8, "job", "m")()
		if waiting := f.proxy.statusSources().QueueStatus().Waiting; waiting != 2 {
			t.Errorf("%d of the job's 8 requests wait for 8 slots, want 2", waiting)
		}
	}, withQueue(4), tenants)
}

// Slots also shrink when an engine that served as a last resort begins its slow start, or turns out to be slow.
func TestReserveTakesNoSlotBeyondThoseOfAShrunkFleet(t *testing.T) {
	tenants := withRoster(tenant.Tenant{Name: "team", ReservedPercent: 25}, tenant.Tenant{Name: "job"})
	for maxActive, want := range map[int][]string{
		4: {"m: job holds 6 of 4, reserved 0, waiting 2, due 2", "m: team holds 0 of 4, reserved 1, waiting 3, due 2"},
		1: {"m: job holds 6 of 1, reserved 0, waiting 2, due 0", "m: team holds 0 of 1, reserved 1, waiting 3, due 1"}, // a lone slot is in no reserve
	} {
		inVirtualFleet(t, fmt.Sprint("from 8 to ", maxActive), func(f *virtualFleet) {
			f.add("a", delayed(answerTime, chatAnswer))
			defer f.beginAs(8, "job", "m")()
			cfg := f.proxy.config().Config
			cfg.MaxActive = maxActive
			f.must(f.proxy.Reconfigure(cfg))
			defer f.beginAs(3, "team", "m")()
			f.wantShares(want...)
		}, withQueue(8), tenants)
	}
}

func TestAdapterDoesNotTakeTheReserveOfItsBaseModel(t *testing.T) {
	longtest.SkipIfShort(t)
	tenants := withRoster(tenant.Tenant{Name: "team", ReservedPercent: 25}, tenant.Tenant{Name: "job"})
	inVirtualFleet(t, "on one of two engines", func(f *virtualFleet) {
		f.add("a", delayed(time.Minute, chatAnswer))
		defer f.beginAs(3, "job", "m")()
		f.add("b", delayed(time.Minute, chatAnswer))
		time.Sleep(15 * time.Second) // past the slow start
		defer f.beginAs(9, "job", "m")()
		f.addListing("c", `{"id":"m"},{"id":"lora","parent":"m"}`, delayed(time.Minute, chatAnswer))
		defer f.beginAs(4, "job", "lora")()
		time.Sleep(15 * time.Second)
		f.wantShares("m: job holds 9 of 12, reserved 0, waiting 7, due 9", "m: team holds 0 of 12, reserved 3, waiting 0, due 0")
	}, withQueue(4), tenants)
}

func TestReserveOfAnAdapterIsAPartOfItsEngines(t *testing.T) {
	tenants := withRoster(tenant.Tenant{Name: "team", ReservedPercent: 50, Models: []string{"lora"}}, tenant.Tenant{Name: "job"})
	inVirtualFleet(t, "on one of three engines", func(f *virtualFleet) {
		f.add("a", delayed(answerTime, chatAnswer))
		f.add("b", delayed(answerTime, chatAnswer))
		f.wantShares()
		f.addListing("c", `{"id":"m"},{"id":"lora","parent":"m"}`, delayed(answerTime, chatAnswer))
		defer f.beginAs(5, "job", "lora")()
		f.wantShares("m: job holds 2 of 12, reserved 0, waiting 3, due 5", "m: team holds 0 of 12, reserved 2, waiting 0, due 0")
		defer f.beginAs(6, "job", "m")()
		f.wantShares("m: job holds 8 of 12, reserved 0, waiting 3, due 10", "m: team holds 0 of 12, reserved 2, waiting 0, due 0")
		f.must(f.proxy.RegisterState(f.registry, f.blocks, f.ledger))
		f.wantMetrics(`kvca_backend_active_requests{backend="c"} 2`)
	}, withQueue(4), tenants)
}

func TestWaiterForAnAdaptersEngineLeavesItsReserveOnce(t *testing.T) {
	tenants := withRoster(
		tenant.Tenant{Name: "team", ReservedPercent: 50, Models: []string{"lora"}}, tenant.Tenant{Name: "chat", ReservedPercent: 25}, tenant.Tenant{Name: "job"})
	inVirtualFleet(t, "stored responses", func(f *virtualFleet) {
		f.add("a", delayed(answerTime, chatAnswer))
		c := f.addListing("c", `{"id":"m"},{"id":"lora","parent":"m"}`, delayed(answerTime, chatAnswer))
		f.proxy.env.Responses.Put("resp_1", "c", "job")
		var pending []<-chan reply
		for range 3 {
			pending = append(pending, f.begin("/v1/responses", `{"model":"m","input":"more","previous_response_id":"resp_1"}`, "Authorization", "job"))
		}
		if n := c.served.Load(); n != 2 {
			f.Errorf("%d requests run on four slots, of which two are reserved", n)
		}
		for _, done := range pending {
			f.want(<-done, 200)
		}
	}, withQueue(4), tenants)
}

func TestLeaseEndsWithItsAttempt(t *testing.T) {
	inVirtualFleet(t, "a retry", func(f *virtualFleet) {
		for _, id := range []string{"a", "b"} {
			f.add(id, delayed(answerTime, answers(503, "application/json", "{}")))
		}
		done := f.begin(chatPath, chat("hello"), "Authorization", "job")
		time.Sleep(3 * answerTime / 2)
		f.wantShares("m: job holds 1 of 2, reserved 0, waiting 0, due 1")
		f.want(<-done, 503)
		time.Sleep(time.Second)
		f.wantShares()
	}, withQueue(1), withRoster(tenant.Tenant{Name: "job"}))
}

func TestBackgroundResponseKeepsItsLease(t *testing.T) {
	inVirtualFleet(t, "until its end", func(f *virtualFleet) {
		f.add("a", responseIn("queued"))
		f.ask("/v1/responses", backgroundRequest, "Authorization", "job")
		f.wantShares("m: job holds 1 of 1, reserved 0, waiting 0, due 1")
		f.pool.Get("a").Jobs.End("resp_1", 0)
		f.wantShares()
	}, withQueue(1), withRoster(tenant.Tenant{Name: "job"}))
}

func TestFloodLeavesBodyBudgetToMoreImportantTenants(t *testing.T) {
	const size = 6 << 10 // in a buffer of 8 KiB
	tenants := withRoster(tenant.Tenant{Name: "team", Class: 1}, tenant.Tenant{Name: "job", Class: 9})
	budget := with(func(c *rigConfig) { c.BodyBudget, c.MaxBodyBytes = 64<<10, 64<<10 })
	inVirtualFleet(t, "large bodies", func(f *virtualFleet) {
		engine := f.add("a", delayed(answerTime, chatAnswer))
		f.want(f.ask(chatPath, chat(long(0, 9*size)), "Authorization", "job"), 200)
		var flood []<-chan reply
		for i := range 10 {
			flood = append(flood, f.begin(chatPath, chat(long(i, size)), "Authorization", "job"))
		}
		f.want(<-flood[9], 503, "gateway_busy")
		if n := engine.served.Load() - 1; n != 6 {
			f.Errorf("the job holds %d eighths of the budget, want 6", n)
		}
		f.want(f.ask(chatPath, chat(long(0, size)), "Authorization", "team"), 200)
		for _, done := range flood[:9] {
			<-done
		}
	}, tenants, budget)
}

func TestFloodLeavesRetriesToMoreImportantTenants(t *testing.T) {
	tenants := withRoster(tenant.Tenant{Name: "team", Class: 1}, tenant.Tenant{Name: "job", Class: 9})
	inVirtualFleet(t, "full engines", func(f *virtualFleet) {
		var engines []*virtualEngine
		for _, id := range []string{"a", "b"} {
			engines = append(engines, f.add(id, answers(429, "application/json", "{}")))
		}
		attempts := func(name string) int64 {
			before := engines[0].served.Load() + engines[1].served.Load()
			f.ask(chatPath, chat("hello"), "Authorization", name)
			return engines[0].served.Load() + engines[1].served.Load() - before
		}
		for range retry.RetryFloor * retry.RetrySeconds {
			attempts("job")
		}
		if job, team := attempts("job"), attempts("team"); job != 1 || team != 2 {
			f.Errorf("the job has %d attempts and the team %d, want 1 and 2", job, team)
		}
	}, tenants)
}

func TestPriorityIsInTheBodyWhereTheEngineReadsNoHeader(t *testing.T) {
	const sent = `{"model":"m","priority":-999,"prompt":"x"}`
	tenants := withRoster(tenant.Tenant{Name: "search", Priority: 100}, tenant.Tenant{Name: "job"}, tenant.Tenant{Name: "router", Trusted: true})
	for _, c := range []struct{ engine, path, key, want string }{
		{"vllm", "/v1/embeddings", "search", "-100"},
		{"vllm", "/v1/rerank", "job", "0"},
		{"vllm", "/v1/embeddings", "router", "-999"},
		{"vllm", "/v1/completions", "search", "-999"},
		{"sglang", "/v1/completions", "search", "100"},
		{"sglang", "/v1/embeddings", "search", "100"},
		{"other", "/v1/embeddings", "search", "-999"},
	} {
		inVirtualFleet(t, fmt.Sprint(c), func(f *virtualFleet) {
			f.start("a", echoBody).owner = c.engine
			f.register(backend.Config{ID: "a"})
			r := f.ask(c.path, sent, "Authorization", c.key)
			if !r.has(200, `"priority":`+c.want) || strings.Count(r.text, "priority") != 1 {
				f.Errorf("the engine got %v, want the priority %s", r, c.want)
			}
		}, tenants, with(func(c *rigConfig) {
			c.EnginePriority = true
			c.Steering.Mode = bodyfilter.SteeringPass
		}))
	}
}
