package proxy

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend"
	"kvca/proxy/backend/bodyfilter"
	"kvca/proxy/request/retry"
	"kvca/proxy/request/setup"
	"kvca/proxy/tenant"
	"kvca/router/fleet"
	"kvca/router/queue"
	"kvca/state/quota"
)

// purse is a fake quota store that counts usage. It rejects a request only if most sets a
// concurrency limit for the key.
type purse struct {
	mu     sync.Mutex
	tokens map[string]int64
	under  map[string]int
	most   map[string]int
}

func newPurse() *purse {
	return &purse{tokens: make(map[string]int64), under: make(map[string]int), most: make(map[string]int)}
}

func (p *purse) Acquire(_ context.Context, key string, _ quota.Limit, tokens int64) quota.Verdict {
	p.mu.Lock()
	defer p.mu.Unlock()
	if most := p.most[key]; most > 0 && p.under[key] >= most {
		return quota.Verdict{Why: quota.Concurrency, RetryAfter: time.Second}
	}
	p.under[key]++
	p.tokens[key] += tokens
	return quota.Verdict{OK: true}
}

func (p *purse) Settle(key string, tokens int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.tokens[key] += tokens
}

func (p *purse) Release(key string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.under[key]--
}

func (p *purse) Cancel(key string, tokens int64) {
	p.Release(key)
	p.Settle(key, -tokens)
}

// spent returns the tokens that a key has used, and the number of its requests in flight.
func (p *purse) spent(key string) (tokens int64, under int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.tokens[key], p.under[key]
}

func TestStreamThatTheClientAbandonsIsCharged(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		p := newPurse()
		g := newRig(t, 1, with(func(c *rigConfig) {
			c.Tenants = people{"a": {Name: "a", Limits: quota.Limit{Tokens: 1}}}
			c.Limiter = tenant.NewLimiter(p, nil)
		}))
		const chunks = 50
		g.engines[0].answer(func(w http.ResponseWriter, r *http.Request) {
			io.Copy(io.Discard, r.Body)
			w.Header().Set("Content-Type", "text/event-stream")
			for range chunks {
				fmt.Fprint(w, "data: {\"choices\":[{\"delta\":{\"content\":\"x\"}}]}\n\n")
				w.(http.Flusher).Flush()
			}
			<-r.Context().Done()
		})
		body := strings.Replace(chat("hi"), "{", `{"stream":true,`, 1)
		resp := g.post("/v1/chat/completions", body, "Authorization", "Bearer a")
		read := 0
		for buf := make([]byte, 1024); read < chunks*40; {
			n, err := resp.Body.Read(buf)
			if read += n; err != nil {
				t.Fatal(err)
			}
		}
		resp.Body.Close()
		g.await("the permit is back", func() bool { _, under := p.spent("a"); return under == 0 })
		if tokens, _ := p.spent("a"); tokens < chunks/2 {
			t.Errorf("%d tokens were paid for a stream of %d chunks", tokens, chunks)
		}
	})
}

func TestFallbackModelHasItsOwnLimits(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		p := newPurse()
		p.most["a\nspare"] = 1
		g := newRig(t, 1, with(func(c *rigConfig) {
			c.Tenants = people{"a": {Name: "a", PerModel: map[string]quota.Limit{"m": {Concurrent: 9}, "spare": {Concurrent: 1}}}}
			c.Limiter = tenant.NewLimiter(p, nil)
			c.Fallbacks = map[string][]string{"m": {"spare"}}
		}))
		g.addEngine("e1", "spare")
		g.waitReady()
		g.await("both models", func() bool { return len(g.pool.Models()) == 2 })
		g.engines[0].answer(status(503))
		inside, let := make(chan struct{}, 8), make(chan struct{})
		g.engines[1].answer(func(w http.ResponseWriter, r *http.Request) {
			inside <- struct{}{}
			simtest.Receive(t, let)
			chatAnswer(w, r)
		})
		var one sync.WaitGroup
		one.Go(func() { g.expect(200, "/v1/chat/completions", chat("first"), "Authorization", "Bearer a") })
		simtest.Receive(t, inside)
		if resp := g.post("/v1/chat/completions", chat("second"), "Authorization", "Bearer a"); resp.StatusCode == 200 {
			t.Error("a second request ran on the model that stands in")
		} else {
			read(t, resp)
		}
		close(let)
		one.Wait()
		for _, key := range []string{"a\nm", "a\nspare"} {
			g.await("permits are back", func() bool { _, under := p.spent(key); return under == 0 })
		}
	})
}

func TestRequestQueuedForOneBackendDoesNotBlockOthers(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		queue := queue.New(queue.Config{MaxWait: time.Minute}, nil)
		g := newRig(t, 2, with(func(c *rigConfig) { c.MaxActive, c.Queue = 1, queue }))
		let := make(chan struct{})
		began := make(chan string, 8)
		for _, e := range g.engines {
			e.answer(func(w http.ResponseWriter, r *http.Request) {
				b, _ := io.ReadAll(r.Body)
				switch {
				case r.Method == http.MethodGet && strings.HasPrefix(r.URL.Path, setup.ResponsesPrefix):
					http.NotFound(w, r)
				case strings.Contains(string(b), "slow"):
					began <- e.id
					simtest.Receive(t, let)
					io.WriteString(w, `{"id":"resp_2"}`)
				default:
					io.WriteString(w, asAnswer(`{"id":"resp_1"}`))
				}
			})
		}
		g.expect(200, "/v1/responses", `{"model":"m","input":"first"}`)
		pinned := func(input string) string {
			return `{"model":"m","previous_response_id":"resp_1","input":"` + input + `"}`
		}
		var held sync.WaitGroup
		held.Go(func() { g.expect(200, "/v1/responses", pinned("slow")) })
		simtest.Receive(t, began)
		held.Go(func() { g.expect(200, "/v1/responses", pinned("next")) })
		g.await("the second one waits", func() bool { return queue.WaitingAll() == 1 })
		g.expect(200, "/v1/chat/completions", chat("any backend will do"))
		g.expect(200, "/v1/responses/resp_1/cancel", "{}") // a cancel does no inference, so it is not queued
		close(let)
		held.Wait()
	})
}

func TestRoomReportsTheFreeSlotsOfQueuedPools(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		most := 0
		g := newRig(t, 2, with(func(c *rigConfig) { c.MaxActive = most }))
		if _, known := g.proxy.Room("m", 0); known {
			t.Error("there is room to wait for where nobody waits")
		}
		most = 3
		g = newRig(t, 2, with(func(c *rigConfig) { c.MaxActive = most }))
		inside, let := make(chan struct{}, 8), make(chan struct{})
		for _, e := range g.engines {
			e.answer(func(w http.ResponseWriter, r *http.Request) {
				inside <- struct{}{}
				simtest.Receive(t, let)
				chatAnswer(w, r)
			})
		}
		id := g.engines[0].id
		for _, c := range []struct {
			pool  string
			free  int
			known bool
		}{{"m", 6, true}, {"m" + "\n" + id, 3, true}, {"m" + "\n" + "nobody", 0, false}, {"unknown", 0, false}} {
			if free, known := g.proxy.Room(c.pool, 0); known != c.known || known && free != c.free {
				t.Errorf("%q: %d, %t; want %d, %t", c.pool, free, known, c.free, c.known)
			}
		}
		var one sync.WaitGroup
		one.Go(func() { g.expect(200, "/v1/chat/completions", chat("first")) })
		simtest.Receive(t, inside)
		if free, known := g.proxy.Room("m", 0); free != 5 || !known {
			t.Errorf("%d are free beside one that is under way, want 5", free)
		}
		close(let)
		one.Wait()
	})
}

// A model's limit applies whichever alias the keys file and the client use.
func TestLimitsOfAModelFollowItsNames(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		p := newPurse()
		g := newRig(t, 1, with(func(c *rigConfig) {
			c.Tenants = people{"a": {Name: "acme", PerModel: map[string]quota.Limit{"gpt-4": {Concurrent: 1}}}}
			c.Aliases = map[string]string{"gpt-4": "m", "best": "m"}
			c.Limiter = tenant.NewLimiter(p, nil)
		}))
		p.most["acme\nm"] = 1
		if !p.Acquire(t.Context(), "acme\nm", quota.Limit{}, 0).OK {
			t.Fatal("the first one is refused")
		}
		for _, name := range []string{"gpt-4", "best", "m"} {
			g.expect(429, "/v1/chat/completions", strings.Replace(chat("hi"), `"m"`, `"`+name+`"`, 1), "Authorization", "Bearer a")
		}
		p.Release("acme\nm")
		g.expect(200, "/v1/chat/completions", chat("hi"), "Authorization", "Bearer a")
	})
}

func TestBurstOfRequestsReservesItsExpectedOutputTokens(t *testing.T) {
	for _, c := range []struct{ tokens, first, later int }{{4000, 24, 1}, {20, 24, 24}} {
		inVirtualFleet(t, fmt.Sprint("answers of ", c.tokens), func(f *rig) {
			usage := fmt.Sprintf(`{"usage":{"prompt_tokens":10,"completion_tokens":%d}}`, c.tokens)
			f.add("e", delayed(2*time.Second, answers(200, "application/json", usage)))
			for _, want := range []int{c.first, c.later} {
				refused := f.flood(24, 0, "usage", func(int) <-chan reply {
					return f.begin(chatPath, withMembers(chat("hi"), `"max_tokens":4000`), "Authorization", "job")
				})
				if 24-refused != want {
					f.Errorf("%d of 24 are admitted, want %d", 24-refused, want)
				}
				time.Sleep(100 * time.Second) // the debt of the first round is paid
			}
		}, with(withLocalLimiter), withRoster(tenant.Tenant{Name: "job", Limits: quota.Limit{Tokens: 1000}}))
	}
}

func TestStatusOfASingleNodeListsTheLimitsInUse(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		var now atomic.Int64
		g := newRig(t, 1, with(func(c *rigConfig) {
			c.Tenants = people{"a": {Name: "acme", Limits: quota.Limit{Requests: 2}, PerModel: map[string]quota.Limit{"m": {Concurrent: 3}}}}
			c.Limiter = tenant.NewLimiter(tenant.NewLocal(func() time.Duration { return time.Duration(now.Load()) }), nil)
		}))
		g.expect(200, "/v1/chat/completions", chat("hi"), "Authorization", "Bearer a")
		now.Store(int64(time.Second))
		_, text := g.adminDo("GET", "/cluster/status", "")
		var s struct{ Limits []quota.Status }
		if err := json.Unmarshal([]byte(text), &s); err != nil || len(s.Limits) != 2 {
			t.Fatalf("%v, limits %+v, want 2", err, s.Limits)
		}
		w := httptest.NewRecorder()
		if g.admin.Config.Handler.ServeHTTP(w, WithStatusAccess(httptest.NewRequest("GET", "/cluster/status", nil))); w.Code != 200 || strings.Contains(w.Body.String(), `"limits"`) {
			t.Errorf("an unknown caller gets %d %s", w.Code, w.Body)
		}
		whole, ofModel := s.Limits[0], s.Limits[1]
		if whole.Tenant != "acme" || whole.Limit.Requests != 2 || whole.Cluster.Requests <= 0 || ofModel.Model != "m" || ofModel.Limit.Concurrent != 3 {
			t.Errorf("the limits are %+v and %+v", whole, ofModel)
		}
	})
}

// listedPeople is a set of tenants that also provides a roster.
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

// beginAs sends n requests of a tenant for a model, and returns the function that waits for their
// answers.
func (f *rig) beginAs(n int, name, model string) (await func()) {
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

func (f *rig) wantShares(want ...string) {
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
	inVirtualFleet(t, "two models", func(f *rig) {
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

func TestReserveAppliesToEachOfTwoModelsThatShareAnEngine(t *testing.T) {
	tenants := withRoster(tenant.Tenant{Name: "team", ReservedPercent: 25}, tenant.Tenant{Name: "job"})
	inVirtualFleet(t, "the team runs the other", func(f *rig) {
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

// The number of slots also drops when a last-resort engine begins its slow start, or turns out to
// be slow.
func TestReserveTakesNoSlotBeyondThoseOfAShrunkFleet(t *testing.T) {
	tenants := withRoster(tenant.Tenant{Name: "team", ReservedPercent: 25}, tenant.Tenant{Name: "job"})
	for maxActive, want := range map[int][]string{
		4: {"m: job holds 6 of 4, reserved 0, waiting 2, due 2", "m: team holds 0 of 4, reserved 1, waiting 3, due 2"},
		// A single slot is never reserved.
		1: {"m: job holds 6 of 1, reserved 0, waiting 2, due 0", "m: team holds 0 of 1, reserved 1, waiting 3, due 1"},
	} {
		inVirtualFleet(t, fmt.Sprint("from 8 to ", maxActive), func(f *rig) {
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
	inVirtualFleet(t, "on one of two engines", func(f *rig) {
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

func TestAdapterReserveIsAShareOfTheAdaptersEngines(t *testing.T) {
	tenants := withRoster(tenant.Tenant{Name: "team", ReservedPercent: 50, Models: []string{"lora"}}, tenant.Tenant{Name: "job"})
	inVirtualFleet(t, "on one of three engines", func(f *rig) {
		f.add("a", delayed(answerTime, chatAnswer))
		f.add("b", delayed(answerTime, chatAnswer))
		f.wantShares()
		f.addListing("c", `{"id":"m"},{"id":"lora","parent":"m"}`, delayed(answerTime, chatAnswer))
		defer f.beginAs(5, "job", "lora")()
		f.wantShares("m: job holds 2 of 12, reserved 0, waiting 3, due 5", "m: team holds 0 of 12, reserved 2, waiting 0, due 0")
		defer f.beginAs(6, "job", "m")()
		f.wantShares("m: job holds 8 of 12, reserved 0, waiting 3, due 10", "m: team holds 0 of 12, reserved 2, waiting 0, due 0")
		f.wantMetrics(`kvca_backend_active_requests{backend="c"} 2`)
	}, withQueue(4), tenants)
}

func TestReserveIsSubtractedOnceForARequestPinnedToAnEngine(t *testing.T) {
	tenants := withRoster(
		tenant.Tenant{Name: "team", ReservedPercent: 50, Models: []string{"lora"}}, tenant.Tenant{Name: "chat", ReservedPercent: 25}, tenant.Tenant{Name: "job"})
	inVirtualFleet(t, "stored responses", func(f *rig) {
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
	inVirtualFleet(t, "a retry", func(f *rig) {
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
	inVirtualFleet(t, "until its end", func(f *rig) {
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
	inVirtualFleet(t, "large bodies", func(f *rig) {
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
	inVirtualFleet(t, "full engines", func(f *rig) {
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
		inVirtualFleet(t, fmt.Sprint(c), func(f *rig) {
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
