package proxy

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"kvca/bench/sim/engine"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend"
	"kvca/proxy/status/finding"
	"kvca/proxy/tenant"
	"kvca/router"
)

const (
	heldFor       = 5 * time.Minute
	sessionHeader = "X-Session-Id"
	// answerWithoutUsage leaves the gateway to its own estimate of the cache.
	answerWithoutUsage = chunk + "data: [DONE]\n\n"
)

func withSessionWait(bodyBudget int64) rigOption {
	return with(func(c *rigConfig) {
		c.SessionWait = heldFor
		c.SessionQueue = NewSessionQueue(bodyBudget)
		c.Tenants = people{
			"usual": {Name: "usual", Class: 5, Weight: 1},
			"first": {Name: "first", Class: 0, Weight: 1},
		}
	})
}

// fullCache is a fleet whose one cache is taken by the sessions r0 and r1, whose turns run until end is closed.
type fullCache struct {
	*virtualFleet
	engine *virtualEngine
	end    chan struct{}
	seeds  int
	// unfinished are the turns that run until end is closed.
	unfinished []<-chan reply
}

func inFullCache(t *testing.T, name string, bodyBudget int64, test func(*fullCache)) {
	atBothDoors(t, name, func(f *virtualFleet) {
		c := &fullCache{virtualFleet: f, end: make(chan struct{})}
		c.engine = f.start("a", func(w http.ResponseWriter, r *http.Request) {
			if body, _ := io.ReadAll(r.Body); strings.Contains(string(body), "takes long") {
				<-c.end
			}
			time.Sleep(time.Second)
			streamAPIs["chat"].sends(answerWithoutUsage, nil)(w, r)
		})
		f.register(backend.Config{ID: "a", CacheTokens: 14_000})
		for messages := []string{long(-1, 20_000)}; len(messages) < 120; messages = append(messages, "a", "q") {
			f.want(<-c.turn("usual", "teacher", chat(messages...)), 200)
		}
		time.Sleep(time.Second)
		c.unfinished = []<-chan reply{c.session("usual", "r0", "takes long"), c.session("usual", "r1", "takes long")}
		test(c)
		close(c.end)
		for _, r := range c.unfinished {
			f.want(<-r, 200)
		}
		if time.Sleep(time.Minute); len(f.proxy.Sessions().Models) > 0 {
			f.Errorf("places leaked: %+v", f.proxy.Sessions())
		}
	}, withSessionWait(bodyBudget))
}

func (c *fullCache) turn(tenant, name, body string) <-chan reply {
	return c.begin(chatPath, body, "Authorization", tenant, sessionHeader, name)
}

// session begins the first turn of a session.
func (c *fullCache) session(tenant, name, words string) <-chan reply {
	c.seeds++
	return c.turn(tenant, name, chat(long(c.seeds, 20_000)+words))
}

func (c *fullCache) finish(tenant, name string) reply {
	return c.ask("/finish_session?session_id="+name, "", "Authorization", tenant)
}

// wantServed waits for a reply, which must be good and have been held for about that long.
func (c *fullCache) wantServed(pending <-chan reply, held time.Duration) {
	c.Helper()
	if r := <-pending; r.status != 200 || r.took < held || r.took > held+2*time.Second {
		c.Errorf("want an answer after a wait of %v: %v", held, r)
	}
}

func (c *fullCache) wantWaits(reason string, want float64) {
	c.Helper()
	c.wantMetrics(fmt.Sprintf("kvca_session_waits_total{reason=%q} %v", reason, want))
}

func (c *fullCache) setSessionWait(d time.Duration) {
	cfg := c.proxy.config().Config
	cfg.SessionWait = d
	c.must(c.proxy.Reconfigure(cfg))
}

func TestHeldTurnIsServedWhenItsWaitEnds(t *testing.T) {
	longtest.SkipIfShort(t)
	const at = time.Minute
	for name, c := range map[string]struct {
		event  func(*fullCache)
		held   time.Duration
		reason string
	}{
		"a session is finished":     {func(c *fullCache) { c.want(c.finish("usual", "r0"), 200, `"freed": true`) }, at, "place"},
		"another tenant names it":   {func(c *fullCache) { c.want(c.finish("first", "r0"), 200, `"freed": false`) }, heldFor, "limit"},
		"a drain begins":            {func(c *fullCache) { c.proxy.ReleaseSessions() }, at, "released"},
		"a reload switches it off":  {func(c *fullCache) { c.setSessionWait(0) }, at, "released"},
		"a reload lowers the limit": {func(c *fullCache) { c.setSessionWait(2 * at) }, 2 * at, "released"},
	} {
		inFullCache(t, name, 1<<30, func(f *fullCache) {
			pending := f.session("usual", "held", "")
			time.Sleep(at)
			want := finding.ModelSessions{Model: "m", Running: 2, Waiting: 1, LongestWaitS: 60}
			if got := f.proxy.Sessions().Models; len(got) != 1 || got[0] != want || f.pool.Demands()["m"] != 3 {
				f.Errorf("status %+v, demand %v", got, f.pool.Demands())
			}
			c.event(f)
			f.wantServed(pending, c.held)
			f.wantWaits(c.reason, 1)
		})
	}
}

func TestShortRequestsAndQuestionsPassHeldSessions(t *testing.T) {
	inFullCache(t, "", 1<<30, func(c *fullCache) {
		pending := c.session("usual", "held", "")
		c.wantServed(c.turn("usual", "short", chat(long(100, 1000), "a", "q")), 0)
		c.wantServed(c.turn("usual", "", chat(long(101, 20_000))), 0)
		c.wantServed(c.begin("/v1/embeddings", `{"model":"m","input":"`+long(102, 20_000)+`"}`, "Authorization", "usual"), 0)
		c.proxy.ReleaseSessions()
		c.wantServed(pending, 3*time.Second)
	})
}

func TestSampleFollowsItsGroupPastOtherWaiters(t *testing.T) {
	inFullCache(t, "", 1<<30, func(c *fullCache) {
		task := chat(long(100, 19_900) + "takes long")
		first := c.turn("usual", "sample-1", task)
		time.Sleep(time.Second)
		stranger := c.session("usual", "stranger", "")
		time.Sleep(time.Second)
		second := c.turn("usual", "sample-2", strings.Replace(task, "takes long", "is quick", 1))
		c.finish("usual", "r0")
		c.wantServed(second, 0)
		c.wantWaits("place", 2)
		c.proxy.ReleaseSessions()
		c.want(<-stranger, 200)
		c.unfinished = append(c.unfinished, first)
	})
}

func TestHeldSessionsEnterByClass(t *testing.T) {
	longtest.SkipIfShort(t)
	inFullCache(t, "", 1<<30, func(c *fullCache) {
		usual := c.session("usual", "early", "")
		time.Sleep(time.Minute) // more than the wait after which the queue of requests forgets classes
		first := c.session("first", "late", "")
		c.finish("usual", "r0")
		c.wantServed(first, 0)
		c.wantServed(usual, time.Minute+time.Second)
	})
}

func TestTurnBeyondTheBoundOfHeldBodiesIsServed(t *testing.T) {
	inFullCache(t, "", heldBudgetParts*40_000, func(c *fullCache) {
		pending := c.session("usual", "held", "")
		c.wantServed(c.session("usual", "too many", ""), 0)
		c.wantWaits("full", 1)
		if advice := c.proxy.overloadAdvice("m", true); !strings.Contains(advice, "raise --body-budget") {
			c.Errorf("the advice is %q", advice)
		}
		c.proxy.ReleaseSessions()
		c.wantServed(pending, time.Second)
	})
}

func TestClientThatLeavesGivesUpItsWait(t *testing.T) {
	longtest.SkipIfShort(t)
	inFullCache(t, "", 1<<30, func(c *fullCache) {
		c.http = &http.Client{Transport: c.http.Transport, Timeout: time.Minute}
		<-c.session("usual", "impatient", "")
		time.Sleep(time.Second)
		synctest.Wait()
		c.wantWaits("client_gone", 1)
		if s := c.proxy.Sessions().Models[0]; s.Waiting != 0 || s.Running != 2 {
			c.Errorf("%+v", s)
		}
	})
}

func TestHeldStreamGetsKeepalives(t *testing.T) {
	longtest.SkipIfShort(t)
	inFullCache(t, "", 1<<30, func(c *fullCache) {
		if strings.Contains(c.Name(), "picker") {
			return // the data plane owns the response
		}
		req, _ := http.NewRequest(http.MethodPost, "http://gateway"+chatPath, strings.NewReader(streamAPIs["chat"].body(long(9, 20_000))))
		req.Header = http.Header{"Authorization": {"usual"}, sessionHeader: {"stream"}}
		time.AfterFunc(time.Minute+time.Second, c.proxy.ReleaseSessions)
		resp, err := c.http.Do(req)
		c.must(err)
		if got, want := read(c, resp), strings.Repeat("\n\n", 4)+answerWithoutUsage; got != want {
			c.Errorf("got %q", got)
		}
	})
}

func TestAdviceOnAnOverloadNamesItsCause(t *testing.T) {
	longtest.SkipIfShort(t)
	for name, c := range map[string]struct {
		cause func(*fullCache)
		want  string
	}{
		"sessions begin to take turns": {func(*fullCache) {}, ""},
		"the flag is off":              {func(c *fullCache) { c.setSessionWait(0) }, "set --session-wait 4m --max-active auto"},
		"turns reach the limit":        {func(c *fullCache) { <-c.session("usual", "held", "") }, "too short for this load, so requests are served before a cache has room for them: raise --session-wait to 10m"},
		"the policy scatters them":     {func(c *fullCache) { c.must(c.router.SetPolicies("round-robin", nil)) }, "in place of round-robin"},
		"a cache has no known size":    {func(c *fullCache) { c.add("b", chatAnswer) }, "cache_tokens"},
	} {
		inFullCache(t, name, 1<<30, func(f *fullCache) {
			c.cause(f)
			if got := f.proxy.overloadAdvice("m", true); !strings.Contains(got, c.want) || c.want == "" && got != "" {
				f.Errorf("the advice is %q", got)
			}
		})
	}
}

func TestFinishSessionNeedsAName(t *testing.T) {
	atBothDoors(t, "", func(f *virtualFleet) {
		f.want(f.ask("/finish_session", ""), 400, "missing_session_id")
		f.want(f.ask("/finish_session?session_id=unknown", ""), 200, `"freed": false`)
	})
}

func TestHeldTurnMovesToTheFallbackModel(t *testing.T) {
	inFullCache(t, "its engine is drained", 1<<30, func(c *fullCache) {
		cfg := c.proxy.config().Config
		cfg.Fallbacks = map[string][]string{"m": {"small"}}
		c.must(c.proxy.Reconfigure(cfg))
		c.addListing("spare", `{"id":"small"}`, chatAnswer)
		held := c.session("usual", "late", "")
		time.Sleep(10 * time.Second)
		c.must(c.pool.Drain("a"))
		c.wantServed(held, 10*time.Second)
	})
}

func TestHeldTurnWithoutABackendCountsAsReleased(t *testing.T) {
	inFullCache(t, "its engine is drained", 1<<30, func(c *fullCache) {
		held := c.session("usual", "late", "")
		time.Sleep(10 * time.Second)
		c.must(c.pool.Drain("a"))
		c.want(<-held, 503)
		c.wantWaits("released", 1)
	})
}

func TestAutoHoldsNoTurnOfThePicker(t *testing.T) {
	longtest.SkipIfShort(t)
	withAuto := with(func(c *rigConfig) {
		c.SessionWait = router.AutoSessionWait
		c.SessionQueue = NewSessionQueue(1 << 30)
	})
	atBothDoors(t, "", func(f *virtualFleet) {
		small := engine.Profile70B
		small.KVTokens = 64_000
		(&diagnosed{virtualFleet: f}).addSimulated(backend.Config{ID: "a"}, engine.ServerConfig{Profile: small}, nil)
		var agents sync.WaitGroup
		var waiting atomic.Int64
		for i := range 10 {
			agents.Go(func() {
				for messages := []string{long(i, 48_000)}; len(messages) < 60; messages = append(messages, "a", "q") {
					body := `{"stream":true,"max_tokens":12,` + chat(messages...)[1:]
					req, _ := http.NewRequest(http.MethodPost, "http://gateway"+chatPath, strings.NewReader(body))
					req.Header = http.Header{sessionHeader: {fmt.Sprint(i)}, "X-Stainless-Timeout": {"600"}}
					resp, err := f.http.Do(req)
					if err != nil || !strings.Contains(read(f, resp), "[DONE]") {
						f.Errorf("a turn got no answer: %v", err)
					}
					waiting.Add(int64(f.router.PlaceCounts("m").Waiters))
					time.Sleep(time.Second)
				}
			})
		}
		agents.Wait()
		if isPicker := strings.Contains(f.Name(), "picker"); isPicker == (waiting.Load() > 0) {
			f.Errorf("%d waiting turns were seen", waiting.Load())
		}
	}, withAuto)
}

func TestTurnThatFitsNoContextIsNotHeld(t *testing.T) {
	inFullCache(t, "", 1<<30, func(c *fullCache) {
		c.engine.route("/v1/models", answersJSON(`{"data":[{"id":"m","max_model_len":3000}]}`))
		backend.ReadModels(c.pool.Backends())
		c.wantServed(c.session("usual", "too long", ""), 0) // the engine judges it
	})
}

// revocable is people whose keys can all be revoked.
type revocable struct {
	people
	isRevoked atomic.Bool
}

func (r *revocable) FindAgain(h http.Header) (*tenant.Tenant, error) {
	if r.isRevoked.Load() {
		return nil, tenant.ErrUnknownKey
	}
	return r.people.FindAgain(h)
}

func TestHeldTurnEndsWithItsKey(t *testing.T) {
	inFullCache(t, "", 1<<30, func(c *fullCache) {
		keys := &revocable{people: c.proxy.env.CurrentTenants().(people)}
		c.proxy.RequireKeys(keys)
		pending := c.session("usual", "held", "")
		c.proxy.RecheckKeys()
		time.Sleep(time.Minute)
		keys.isRevoked.Store(true)
		c.proxy.RecheckKeys()
		if r := <-pending; r.status != 401 || r.took < time.Minute || r.took > time.Minute+2*time.Second {
			c.Errorf("want 401 after a minute: %v", r)
		}
	})
}
