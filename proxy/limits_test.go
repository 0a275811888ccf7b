package proxy

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest"
	"kvca/proxy/request/setup"
	"kvca/proxy/tenant"
	"kvca/router/queue"
	"kvca/state/quota"
)

// purse is quotas of one tenant that are counted and never refused, but for
// concurrency where most is set.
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

// spent is what a key has used, and how many of its requests are under way.
func (p *purse) spent(key string) (tokens int64, under int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.tokens[key], p.under[key]
}

func TestAStreamThatIsLeftEarlyIsPaidFor(t *testing.T) {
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
}

func TestAModelThatStandsInHasItsOwnLimits(t *testing.T) {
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
}

func TestWhoWaitsForOneBackendDoesNotKeepOthersWaiting(t *testing.T) {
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
	g.expect(200, "/v1/responses/resp_1/cancel", "{}") // computes nothing
	close(let)
	held.Wait()
}

func TestRoomOfPoolsThatOthersWaitFor(t *testing.T) {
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
}

// A limit holds however the model is called, in the keys file and by the client.
func TestLimitsOfAModelFollowItsNames(t *testing.T) {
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
}

func TestARoundOfRequestsBooksItsExpectedAnswers(t *testing.T) {
	for _, c := range []struct{ tokens, first, later int }{{4000, 24, 1}, {20, 24, 24}} {
		inVirtualFleet(t, fmt.Sprint("answers of ", c.tokens), func(f *virtualFleet) {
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
}
