package proxy

import (
	"cmp"
	"fmt"
	"io"
	"maps"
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
	"kvca/router/fleet"
	"kvca/router/queue"
)

// answerTime is deliberately not a multiple of the queue's polling interval.
const answerTime = 1001 * time.Millisecond

func TestQueueLeavesUnknownPathsAlone(t *testing.T) {
	viaHTTPAndPicker(t, "favicon", func(f *rig) {
		f.add("a", chatAnswer)
		f.want(f.request(http.MethodGet, "http://gateway/favicon.ico", ""), 404, "unknown_path")
		f.want(f.ask(chatPath, chat("hi")), 200, "fine")
	}, withQueue(2))
}

func TestWaitersReachTheEnginesOfARollingUpdate(t *testing.T) {
	for _, end := range []string{"drained", "removed"} {
		inVirtualFleet(t, end, func(f *rig) {
			f.add("old", delayed(5*time.Second, chatAnswer))
			var pending []<-chan reply
			for i := range 10 {
				pending = append(pending, f.begin(chatPath, chat(long(i, 600))))
			}
			fresh := f.add("new", delayed(answerTime, chatAnswer))
			if end == "drained" {
				f.must(f.pool.Drain("old"))
			} else {
				f.must(f.pool.Remove("old"))
			}
			time.Sleep(answerTime / 2)
			if n := fresh.served.Load(); n != 2 {
				f.Errorf("the new engine has %d requests, want 2", n)
			}
			for _, done := range pending {
				f.want(<-done, 200, "fine")
			}
		}, withQueue(2))
	}
}

func TestEngineWithoutThePathAddsNoCapacityForQueuedRequests(t *testing.T) {
	inVirtualFleet(t, "only a prefill engine has the path", func(f *rig) {
		f.add("lacks", http.NotFound)
		lacks := f.pool.All()[0]
		f.start("prefill", delayed(answerTime, chatAnswer))
		f.register(backend.Config{ID: "prefill", Role: "prefill"})
		time.Sleep(5 * answerTime) // the probe for its role is delayed too
		f.pool.ReportMissingPath(lacks, chatPath)
		var pending []<-chan reply
		for i := range 6 {
			pending = append(pending, f.begin(chatPath, chat(long(i, 600))))
		}
		for i, done := range pending {
			if r, turn := <-done, time.Duration(i/2+1); !r.has(200, "fine") || r.took < turn*answerTime {
				f.Errorf("request %d: %v, want an answer in turn %d", i, r, turn)
			}
		}
	}, withQueue(2))
}

func TestWaiterTakesAFreedSlotAtOnce(t *testing.T) {
	inVirtualFleet(t, "three in turn", func(f *rig) {
		const short = 7 * time.Millisecond
		f.add("a", delayed(short, chatAnswer))
		f.begin(chatPath, chat("first"))
		f.begin(chatPath, chat("second"))
		if r := f.ask(chatPath, chat("third")); r.took != 3*short {
			f.Errorf("%v, want %v", r, 3*short)
		}
	}, withQueue(1))
}

// Six requests of the tenant "usual" wait when three more arrive.
func TestQueueOrder(t *testing.T) {
	longtest.SkipIfShort(t)
	tenants := with(func(c *rigConfig) {
		c.Tenants = people{
			"usual": {Name: "usual", Class: 5}, "equal": {Name: "equal", Class: 5},
			"heavy": {Name: "heavy", Class: 5, Weight: 10}, "urgent": {Name: "urgent", Class: 0},
		}
	})
	known := chat(long(100, 4000))
	for name, c := range map[string]struct {
		key, body        string
		earliest, latest time.Duration // in multiples of answerTime, for the last request
	}{
		"by arrival": {"usual", chat("new"), 10, 10},
		"by tenant":  {"equal", chat("new"), 6, 7},
		"by weight":  {"heavy", chat("new"), 4, 5},
		"by class":   {"urgent", chat("new"), 4, 4},
		"by cache":   {"usual", known, 4, 4},
	} {
		inVirtualFleet(t, name, func(f *rig) {
			f.add("a", delayed(answerTime, answersJSON(saying(""))))
			f.ask(chatPath, known, "Authorization", "usual")
			for i := range 7 {
				f.begin(chatPath, chat(long(i, 600)), "Authorization", "usual")
			}
			f.begin(chatPath, c.body, "Authorization", c.key)
			f.begin(chatPath, c.body, "Authorization", c.key)
			if turn := f.ask(chatPath, c.body, "Authorization", c.key).took / answerTime; turn < c.earliest || turn > c.latest {
				f.Errorf("served in turn %d, want %d to %d", turn, c.earliest, c.latest)
			}
		}, withQueue(1), tenants)
	}
}

func TestWaitersFollowAReloadedLimit(t *testing.T) {
	for name, limit := range map[string]int{"lifted": 0, "raised": 3} {
		inVirtualFleet(t, name, func(f *rig) {
			engine := f.add("a", delayed(10*time.Second, chatAnswer))
			var pending []<-chan reply
			for i := range 3 {
				pending = append(pending, f.begin(chatPath, chat(long(i, 600))))
			}
			next := f.proxy.config().Config
			next.MaxActive = limit
			f.must(f.proxy.Reconfigure(next))
			time.Sleep(time.Second)
			if n := engine.served.Load(); n != 3 {
				f.Errorf("the engine has %d requests, want 3", n)
			}
			for _, done := range pending {
				f.want(<-done, 200, "fine")
			}
		}, withQueue(1))
	}
}

// A prompt of 400 kB is assumed to take about ten seconds.
func TestWaitForTheCachedPrompt(t *testing.T) {
	for name, c := range map[string]struct {
		busyFor time.Duration
		want    string
	}{"its engine is soon free": {2 * time.Second, "home"}, "its engine stays full": {40 * time.Second, "other"}} {
		viaHTTPAndPicker(t, name, func(f *rig) {
			f.add("home", delayed(c.busyFor, chatAnswer))
			other := f.add("other", chatAnswer)
			f.must(f.pool.Drain("other"))
			first := f.begin(chatPath, chat(long(1, 400000)))
			f.must(f.pool.Undrain("other"))
			second := f.begin(chatPath, chat(long(1, 400000), "fine", "go on"))
			if other.served.Load() != 0 {
				f.Errorf("the prompt is computed again without a wait")
			}
			if r := f.ask(chatPath, chat("hi")); r.backend != "other" || r.took > time.Second {
				f.Errorf("%v, want the free slot beside the waiter at once", r)
			}
			if r := <-second; r.status != 200 || r.backend != c.want || r.took > 20*time.Second {
				f.Errorf("%v, want the answer of %q within 20 s", r, c.want)
			}
			<-first
		}, withQueue(1))
	}
}

func TestWaiterTakesAnEngineThatIsNoLongerAvoided(t *testing.T) {
	inVirtualFleet(t, "it had lacked the path", func(f *rig) {
		f.add("busy", delayed(20*time.Second, chatAnswer))
		f.add("avoided", chatAnswer)
		f.pool.Avoid(f.pool.Get("avoided").Facts(), backend.Scope{Path: chatPath}, 5*time.Second)
		first := f.begin(chatPath, chat("hi"))
		if r := f.ask(chatPath, chat("hello")); r.backend != "avoided" || r.took < 4*time.Second || r.took > 6*time.Second {
			f.Errorf("%v, want the avoided engine's answer after 5 s", r)
		}
		<-first
	}, withQueue(1))
}

func TestQueuedRequestFailsAtOnceWhenNoBackendIsLeft(t *testing.T) {
	inVirtualFleet(t, "the last engine of a retry is drained", func(f *rig) {
		slow := delayed(20*time.Second, chatAnswer)
		f.add("full", slow)
		first := f.begin(chatPath, chat("hi"))
		breaking := f.add("breaking", aborts)
		retried := f.begin(chatPath, chat("unlucky"))
		breaking.route(chatPath, slow)
		second := f.begin(chatPath, chat("hello"))
		f.must(f.pool.Drain("full"))
		if r := <-retried; r.status != 502 || r.took > 5*time.Second {
			f.Errorf("%v, want 502 at once", r)
		}
		f.want(<-first, 200)
		f.want(<-second, 200)
	}, withQueue(1))
}

func TestEmbeddingsAndRerankingWaitAsLongAsBatches(t *testing.T) {
	inVirtualFleet(t, "one slot", func(f *rig) {
		e := f.add("a", delayed(4*time.Minute, chatAnswer))
		running := f.begin(chatPath, chat("long"))
		e.answer(answersJSON(`{"data":[]}`))
		embedding := f.begin("/v1/embeddings", `{"model":"m","input":"chunk"}`)
		reranking := f.begin("/v1/rerank", `{"model":"m","query":"q","documents":["chunk"]}`)
		f.want(f.ask(chatPath, chat("hi")), 429, "queue_timeout")
		for _, pending := range []<-chan reply{running, embedding, reranking} {
			f.want(<-pending, 200)
		}
	}, with(func(c *rigConfig) {
		c.MaxActive = 1
		c.Queue = queue.New(queue.Config{MaxWait: 30 * time.Second, MaxLowPriorityWait: 5 * time.Minute}, nil)
	}))
}

// While the engine's memory size is unknown, 5,120 bytes of output count as 100 fair-share units.
func TestStreamIsChargedForItsOutputSoFar(t *testing.T) {
	inVirtualFleet(t, "longer than expected", func(f *rig) {
		f.add("a", func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", "text/event-stream")
			for range 10 {
				fmt.Fprintf(w, `data: {"choices":[{"delta":{"content":"%s"}}]}`+"\n\n", strings.Repeat("a", 5120))
				w.(http.Flusher).Flush()
				time.Sleep(time.Second)
			}
			io.WriteString(w, `data: {"choices":[{"delta":{},"finish_reason":"stop"}]}`+"\n\ndata: [DONE]\n\n")
		})
		done := f.begin(chatPath, withMembers(chat("hi"), `"stream":true`), "Authorization", "team")
		time.Sleep(time.Second / 2)
		for _, want := range []int{500, 900} {
			time.Sleep(4 * time.Second)
			if held := f.proxy.statusSources().QueueStatus().Shares[0].Held; held < want || held > want+10 {
				f.Errorf("the team holds %d units, want about %d", held, want)
			}
		}
		f.want(<-done, 200)
		f.wantShares()
	}, withQueue(fleet.AutoMaxActive), withRoster(tenant.Tenant{Name: "team"}))
}

// The document takes 60 kB of a 100 kB cache. Questions about it arrive while another prompt fills
// the engine. The responses omit usage, which would change the estimate of bytes per token.
func TestQueuedRequestsNeedNoCapacityForAPrefixThatIsRunning(t *testing.T) {
	inVirtualFleet(t, "a burst", func(f *rig) {
		e := f.start("a", delayed(20*time.Second, answers(200, "application/json", `{"choices":[{"message":{"content":"a"},"finish_reason":"stop"}]}`)))
		f.register(backend.Config{ID: "a", CacheTokens: 25_000})
		pending := []<-chan reply{f.begin(chatPath, chat(long(99, 60_000)), "Authorization", "job")}
		time.Sleep(18 * time.Second)
		for i := range 4 {
			pending = append(pending, f.begin(chatPath, chat(long(0, 60_000)+long(i+1, 500)), "Authorization", "job"))
		}
		time.Sleep(10 * time.Second)
		if sent := e.served.Load(); sent != 5 {
			f.Errorf("the engine has got %d requests, want all 5", sent)
		}
		for _, done := range pending {
			f.want(<-done, 200)
		}
	}, withQueue(fleet.AutoMaxActive), withRoster(tenant.Tenant{Name: "job"}, tenant.Tenant{Name: "other"}))
}

func TestOnlyAvailableBackendsShowWhatLimitsThem(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1, withQueue(fleet.AutoMaxActive))
		b := g.pool.All()[0]
		for _, standing := range []fleet.Standing{fleet.Available, fleet.Unhealthy, fleet.Broken, fleet.Draining} {
			g.await("the status of a backend that is "+standing.String(), func() bool {
				b.SetStanding(standing) // a health check may reset it
				_, status := g.adminDo("GET", "/cluster/status", "")
				return strings.Contains(status, `"prefill_s"`) == (standing == fleet.Available)
			})
		}
	})
}

func TestSessionIDIsReadFromEachAgentsFormat(t *testing.T) {
	longtest.SkipIfShort(t)
	type request struct {
		member string
		header []string
	}
	header := func(pairs ...string) request { return request{header: pairs} }
	claude, codex, opencode := header("X-Claude-Code-Session-Id", "1"), header("Session-Id", "1", "Thread-Id", "1"), header("X-Session-Id", "1")
	cacheKey, userID := request{member: `"prompt_cache_key":"1",`}, request{member: `"metadata":{"user_id":"{\"session_id\":\"1\"}"},`}
	person := request{member: `"metadata":{"user_id":"ann"},`}
	for name, c := range map[string]struct {
		first, second request
		key, want     string
	}{
		"Claude Code":            {claude, claude, "a", "kept"},
		"Claude Code's subagent": {claude, header("X-Claude-Code-Session-Id", "1", "X-Claude-Code-Agent-Id", "2"), "a", "parent"},
		"Codex":                  {codex, codex, "a", "kept"},
		"Codex's subagent":       {codex, header("Session-Id", "1", "Thread-Id", "2", "X-Codex-Parent-Thread-Id", "1"), "a", "parent"},
		"opencode's subagent":    {opencode, header("X-Session-Id", "2", "X-Parent-Session-Id", "1"), "a", "parent"},
		"prompt_cache_key":       {cacheKey, cacheKey, "a", "kept"},
		"metadata":               {userID, userID, "a", "kept"},
		"a person's id":          {person, person, "a", ""},
		"another session":        {opencode, header("X-Session-Id", "2"), "a", "new"},
		"another tenant":         {opencode, opencode, "b", "new"},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T) {
				records := new(book)
				g := newRig(t, 4, with(func(c *rigConfig) {
					c.Tenants, c.Observers = people{"a": {Name: "acme"}, "b": {Name: "other"}}, append(c.Observers, records)
				}))
				send := func(r request, key string, n int) (backend, session string) {
					g.expect(200, "/v1/chat/completions", "{"+r.member+chat(long(n, 2000))[1:], append(r.header, "Authorization", "Bearer "+key)...)
					d := records.last(g, n).Decision
					return d.Backend, d.Session
				}
				home, _ := send(c.first, "a", 1)
				backend, got := send(c.second, c.key, 2)
				if got != c.want || got != "" && (backend == home) == (got == "new") {
					t.Errorf("session %q on %s, after %s; want %q", got, backend, home, c.want)
				}
			})
		})
	}
}

func TestAgentsWithoutHeadersEachGetAnEngine(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 4)
		for _, history := range []string{"", `,{"role":"assistant","content":"done"},{"role":"user","content":"more"}`} {
			for agent := range 4 {
				g.expect(200, "/v1/chat/completions", fmt.Sprintf(
					`{"model":"m","tools":[{"type":"function"}],"messages":[{"role":"system","content":%q},{"role":"user","content":"task %d"}%s]}`,
					long(1, 30_000), agent, history))
			}
		}
		for _, e := range g.engines {
			if n := e.served.Load(); n != 2 {
				t.Errorf("%s served %d requests, want the two of one agent", e.id, n)
			}
		}
	})
}

func TestNamedSessionStaysOnItsEngineAtAnOpenedPath(t *testing.T) {
	const path, episodes = "/trainer/generate", 16
	for name, format := range map[string]string{"with a model": `{"model":"m","ids":[%s1]}`, "without": `{"ids":[%s1]}`, "no JSON": "%s"} {
		inVirtualFleet(t, name, func(f *rig) {
			for _, id := range []string{"a", "b", "c", "d"} {
				f.add(id, chatAnswer).route(path, delayed(time.Second, answersJSON(`"`+id+`"`)))
			}
			var homes sync.Map
			var all sync.WaitGroup
			for n := range episodes {
				all.Go(func() {
					home := ""
					for turn := range 6 {
						time.Sleep(time.Duration((7*n+3*turn)%10) * 70 * time.Millisecond)
						body := fmt.Sprintf(format, strings.Repeat("12345,", 2000+300*turn))
						r := f.request(http.MethodPost, "http://gateway"+path, body, "X-Session-Id", fmt.Sprint(n), "Content-Type", "text/plain")
						home = cmp.Or(home, r.text)
						f.want(r, 200, home)
					}
					homes.Store(home, true)
				})
			}
			all.Wait()
			if used := len(maps.Collect(homes.Range)); used != 4 {
				f.Errorf("%d of 4 engines were used", used)
			}
		}, with(func(c *rigConfig) { c.Paths = []string{path} }))
	}
}

const (
	heldFor       = 5 * time.Minute
	sessionHeader = "X-Session-Id"
	// answerWithoutUsage makes the gateway rely on its own estimate of cache usage.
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

// fullCache is a fleet with one engine, whose cache is filled by the sessions r0 and r1. Their
// turns run until end is closed.
type fullCache struct {
	*rig
	engine *virtualEngine
	end    chan struct{}
	seeds  int
	// unfinished are the turns that run until end is closed.
	unfinished []<-chan reply
}

func inFullCache(t *testing.T, name string, bodyBudget int64, test func(*fullCache)) {
	viaHTTPAndPicker(t, name, func(f *rig) {
		c := &fullCache{rig: f, end: make(chan struct{})}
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

// wantServed waits for a reply, and checks that it succeeded after being queued for about held.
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

func TestQueuedTurnIsServedWhenItsWaitEnds(t *testing.T) {
	longtest.SkipIfShort(t)
	const at = time.Minute
	for name, c := range map[string]struct {
		event  func(*fullCache)
		held   time.Duration
		reason string
	}{
		"a session is finished":     {func(c *fullCache) { c.want(c.finish("usual", "r0"), 200, `"freed": true`) }, at, "place"},
		"another tenant names it":   {func(c *fullCache) { c.want(c.finish("first", "r0"), 200, `"freed": false`) }, heldFor, "limit"},
		"a drain begins":            {func(c *fullCache) { c.proxy.ReleaseWaiters() }, at, "released"},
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

func TestShortRequestsAndQuestionsBypassQueuedSessions(t *testing.T) {
	inFullCache(t, "", 1<<30, func(c *fullCache) {
		pending := c.session("usual", "held", "")
		c.wantServed(c.turn("usual", "short", chat(long(100, 1000), "a", "q")), 0)
		c.wantServed(c.turn("usual", "", chat(long(101, 20_000))), 0)
		c.wantServed(c.begin("/v1/embeddings", `{"model":"m","input":"`+long(102, 20_000)+`"}`, "Authorization", "usual"), 0)
		c.proxy.ReleaseWaiters()
		c.wantServed(pending, 3*time.Second)
	})
}

func TestSampleOfAnAdmittedPromptOvertakesOtherQueuedSessions(t *testing.T) {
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
		c.proxy.ReleaseWaiters()
		c.want(<-stranger, 200)
		c.unfinished = append(c.unfinished, first)
	})
}

func TestQueuedSessionsAreAdmittedByPriorityClass(t *testing.T) {
	longtest.SkipIfShort(t)
	inFullCache(t, "", 1<<30, func(c *fullCache) {
		usual := c.session("usual", "early", "")
		// After this long, the request queue would ignore priority classes.
		time.Sleep(time.Minute)
		first := c.session("first", "late", "")
		c.finish("usual", "r0")
		c.wantServed(first, 0)
		c.wantServed(usual, time.Minute+time.Second)
	})
}

func TestTurnIsServedIfQueuedBodiesExceedTheirLimit(t *testing.T) {
	inFullCache(t, "", heldBudgetParts*40_000, func(c *fullCache) {
		pending := c.session("usual", "held", "")
		c.wantServed(c.session("usual", "too many", ""), 0)
		c.wantWaits("full", 1)
		if advice := c.proxy.overloadAdvice("m", true); !strings.Contains(advice, "raise --body-budget") {
			c.Errorf("the advice is %q", advice)
		}
		c.proxy.ReleaseWaiters()
		c.wantServed(pending, time.Second)
	})
}

func TestDisconnectedClientLeavesTheSessionQueue(t *testing.T) {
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

func TestQueuedStreamGetsKeepalives(t *testing.T) {
	longtest.SkipIfShort(t)
	inFullCache(t, "", 1<<30, func(c *fullCache) {
		if strings.Contains(c.Name(), "picker") {
			return // the data plane owns the response
		}
		req, _ := http.NewRequest(http.MethodPost, "http://gateway"+chatPath, strings.NewReader(streamAPIs["chat"].body(long(9, 20_000))))
		req.Header = http.Header{"Authorization": {"usual"}, sessionHeader: {"stream"}}
		time.AfterFunc(time.Minute+time.Second, c.proxy.ReleaseWaiters)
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
	viaHTTPAndPicker(t, "", func(f *rig) {
		f.want(f.ask("/finish_session", ""), 400, "missing_session_id")
		f.want(f.ask("/finish_session?session_id=unknown", ""), 200, `"freed": false`)
	})
}

func TestQueuedTurnMovesToTheFallbackModel(t *testing.T) {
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

func TestQueuedTurnWithoutABackendCountsAsReleased(t *testing.T) {
	inFullCache(t, "its engine is drained", 1<<30, func(c *fullCache) {
		held := c.session("usual", "late", "")
		time.Sleep(10 * time.Second)
		c.must(c.pool.Drain("a"))
		c.want(<-held, 503)
		c.wantWaits("released", 1)
	})
}

func TestStudyAutoHoldsNoTurnOfThePicker(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	withAuto := with(func(c *rigConfig) {
		c.SessionWait = router.AutoSessionWait
		c.SessionQueue = NewSessionQueue(1 << 30)
	})
	viaHTTPAndPicker(t, "", func(f *rig) {
		small := engine.Profile70B
		small.KVTokens = 64_000
		(&diagnosed{rig: f}).addSimulated(backend.Config{ID: "a"}, engine.ServerConfig{Profile: small}, nil)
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

func TestTurnThatFitsNoContextIsNotQueued(t *testing.T) {
	inFullCache(t, "", 1<<30, func(c *fullCache) {
		c.engine.route("/v1/models", answersJSON(`{"data":[{"id":"m","max_model_len":3000}]}`))
		backend.ReadModels(c.pool.Backends())
		c.wantServed(c.session("usual", "too long", ""), 0) // the engine decides whether it fits
	})
}

// revocable is a set of tenants whose keys can all be revoked.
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

func TestQueuedTurnEndsWhenItsKeyIsRevoked(t *testing.T) {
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
