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

	"github.com/prometheus/client_golang/prometheus/testutil"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend"
	"kvca/proxy/backend/upstream"
	"kvca/proxy/tenant"
	"kvca/router"
	"kvca/router/fleet"
)

// peakCounter records the highest number of concurrent requests at an engine.
type peakCounter struct {
	mu           sync.Mutex
	active, most int
}

func (c *peakCounter) add(n int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.active += n
	c.most = max(c.most, c.active)
}

func (c *peakCounter) peak() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.most
}

// answers returns a handler that waits for answerTime and then calls then.
func (c *peakCounter) answers(then http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		c.add(1)
		time.Sleep(answerTime)
		c.add(-1)
		then(w, r)
	}
}

// viaHTTPAndPicker runs a test through the HTTP listener and through the endpoint picker.
func viaHTTPAndPicker(t *testing.T, name string, test func(*rig), options ...rigOption) {
	inVirtualFleet(t, "http/"+name, test, options...)
	behindDataPlane(t, "picker/"+name, func(f *rig, _ *dataPlane) { test(f) }, options...)
}

var withFallback = with(func(c *rigConfig) { c.Fallbacks = map[string][]string{"m": {"small"}} })

// beginMany sends n different chats for a model.
func (f *rig) beginMany(n int, model string) (pending []<-chan reply) {
	for i := range n {
		pending = append(pending, f.begin(chatPath, strings.Replace(chat(long(i, 600)), `"m"`, `"`+model+`"`, 1)))
	}
	return pending
}

// explain asks /explain about a body; the explanation is empty for an error.
func (f *rig) explain(query, body string) (e explanation) {
	w := httptest.NewRecorder()
	(&AdminConfig{Proxy: f.proxy}).explain(w, httptest.NewRequest(http.MethodPost, "/explain"+query, strings.NewReader(body)))
	f.must(json.Unmarshal(w.Body.Bytes(), &e))
	return e
}

// kill closes an engine's port, and waits until the gateway knows.
func (f *rig) kill(e *virtualEngine) {
	e.listener.Close()
	e.route("/health", aborts)
	time.Sleep(10 * time.Second)
}

const asleepMetrics = `vllm:engine_sleep_state{sleep_state="awake"} 0` + "\n" + `vllm:engine_sleep_state{sleep_state="weights_offloaded"} 1` + "\n"

// backendState is a way to bring a started engine of the model m into one state.
type backendState struct {
	eligibility fleet.Eligibility
	enter       func(f *rig, e *virtualEngine)
}

// withRoute returns a setup in which an engine starts healthy, and then serves path with answer.
func withRoute(path string, answer http.HandlerFunc) func(*rig, *virtualEngine) {
	return func(f *rig, e *virtualEngine) {
		e.route("/metrics", answers(200, "text/plain", ""))
		f.register(backend.Config{ID: e.id})
		e.route(path, answer)
		time.Sleep(30 * time.Second)
	}
}

var backendStates = map[string]backendState{
	"healthy": {fleet.Eligible, func(f *rig, e *virtualEngine) { f.register(backend.Config{ID: e.id}) }},
	"breaker open": {fleet.LastResortFailing, func(f *rig, e *virtualEngine) {
		f.register(backend.Config{ID: e.id})
		f.kill(f.add("dead", nil)) // otherwise the only backend would stay in service
		for prompt := range uint64(3) {
			f.pool.Get(e.id).ReportEnd(upstream.BadStatus, backend.Origin{Prompt: prompt}, nil)
		}
	}},
	"starting": {fleet.LastResortDown, func(f *rig, e *virtualEngine) {
		e.route("/health", status(503))
		f.register(backend.Config{ID: e.id, Models: []string{"m"}})
		e.route("/health", staysSilent)
	}},
	"check fails": {fleet.LastResortDown, withRoute("/health", status(500))},
	"not ready":   {fleet.LastResortHolding, withRoute("/health", status(503))},
	"asleep":      {fleet.LastResortHolding, withRoute("/metrics", answers(200, "text/plain", asleepMetrics))},
	"stalled": {fleet.LastResortHolding, func(f *rig, e *virtualEngine) {
		e.route("/metrics", answers(200, "text/plain", "vllm:generation_tokens_total 7\n"))
		e.route("/v1/completions", staysSilent)
		e.route("/is_paused", http.NotFound)
		f.register(backend.Config{ID: e.id})
		ctx, cancel := context.WithTimeout(upstream.WithWork(f.Context(), &upstream.Work{}), 20*time.Second)
		defer cancel()
		f.pool.Get(e.id).Do(ctx, http.MethodPost, "/v1/completions", nil, nil)
		time.Sleep(40 * time.Second) // a stall is found within a minute: --lost-after, and two checks with jitter
	}},
	"draining": {fleet.Ineligible, func(f *rig, e *virtualEngine) {
		f.register(backend.Config{ID: e.id})
		f.must(f.pool.Drain(e.id))
	}},
}

// forEachSetup calls run with and without a queue of two slots a backend, and a fallback model.
func forEachSetup(run func(name string, queue, fallback bool, options []rigOption)) {
	for _, queue := range []bool{false, true} {
		for _, fallback := range []bool{false, true} {
			var options []rigOption
			if queue {
				options = append(options, withQueue(2))
			}
			if fallback {
				options = append(options, withFallback)
			}
			run(fmt.Sprintf("queue %t/fallback %t", queue, fallback), queue, fallback, options)
		}
	}
}

func TestAllPartsAgreeOnWhichBackendTakesARequest(t *testing.T) {
	longtest.SkipIfShort(t)
	const requests = 6
	for state, s := range backendStates {
		forEachSetup(func(name string, queue, fallback bool, options []rigOption) {
			want, wantPeak := "a", requests
			switch {
			case fallback && s.eligibility != fleet.Eligible:
				want = "spare"
			case s.eligibility == fleet.Ineligible:
				want, wantPeak = "", 0
			}
			if queue {
				wantPeak = min(wantPeak, 2)
			}
			viaHTTPAndPicker(t, state+"/"+name, func(f *rig) {
				var engines peakCounter
				f.addListing("spare", `{"id":"small"}`, engines.answers(chatAnswer))
				s.enter(f, f.start("a", engines.answers(chatAnswer)))
				if got := f.facts("a").Eligibility(); got != s.eligibility {
					f.Fatalf("eligibility %d, want %d", got, s.eligibility)
				}
				e := f.explain("", chat("hi"))
				if e.Backend != want || want != "" && (e.Room != nil) != queue || e.Room != nil && *e.Room != 2 {
					f.Errorf("explained as %+v, want %q", e, want)
				}
				for _, done := range f.beginMany(requests, "m") {
					r := <-done
					if r.backend != want || (r.status == 503) != (want == "") || (r.header.Get("X-Kvca-Model") == "small") != (want == "spare") {
						f.Errorf("%v, want an answer of %q", r, want)
					}
				}
				if engines.peak() != wantPeak {
					f.Errorf("%d requests at once, want %d", engines.peak(), wantPeak)
				}
			}, options...)
		})
	}
}

func TestRetryUsesALastResortOnlyIfThereWasNoResponse(t *testing.T) {
	longtest.SkipIfShort(t)
	for state, s := range backendStates {
		for failure, answer := range map[string]http.HandlerFunc{"refusal": status(429), "no answer": aborts} {
			forEachSetup(func(name string, _, fallback bool, options []rigOption) {
				want := "first" // the client gets the first engine's error
				switch {
				case s.eligibility == fleet.Eligible:
					want = "a"
				case fallback:
					want = "spare"
				case failure == "no answer" && s.eligibility < fleet.LastResortHolding:
					want = "a"
				}
				inVirtualFleet(t, state+"/"+failure+"/"+name, func(f *rig) {
					f.addListing("spare", `{"id":"small"}`, chatAnswer)
					fail := make(chan struct{})
					f.add("first", func(w http.ResponseWriter, r *http.Request) {
						<-fail
						answer(w, r)
					})
					done := f.begin(chatPath, chat("hi"))
					s.enter(f, f.start("a", chatAnswer))
					// Without this pause, the connection would count as closed while idle.
					time.Sleep(100 * time.Millisecond)
					close(fail)
					if r := <-done; (r.status == 200) == (want == "first") || r.status == 200 && r.backend != want {
						f.Errorf("%v, want the outcome of %q", r, want)
					}
				}, options...)
			})
		}
	}
}

func TestRetriesOfADeadEngineWaitForASlot(t *testing.T) {
	inVirtualFleet(t, "four die", func(f *rig) {
		var last peakCounter
		f.add("last", last.answers(chatAnswer))
		for i := range 4 {
			var e *virtualEngine
			e = f.add(fmt.Sprint("dies", i), delayed(100*time.Millisecond, func(w http.ResponseWriter, r *http.Request) {
				f.pool.Drain(e.id)
				time.Sleep(time.Millisecond)
				aborts(w, r)
			}))
		}
		pending := f.beginMany(14, "m")
		for i, done := range pending {
			if r := <-done; r.status != 200 || (r.took < 6*answerTime) != (i < 10) {
				f.Errorf("request %d: %v, want the retries before the waiters", i, r)
			}
		}
		if last.peak() != 2 {
			f.Errorf("the last engine had %d requests at once, want 2", last.peak())
		}
	}, withQueue(2))
}

func TestRetriesDoNotGatherOnOneLastResort(t *testing.T) {
	inVirtualFleet(t, "the other is dead", func(f *rig) {
		var slow peakCounter
		f.kill(f.add("dead", aborts))
		backendStates["check fails"].enter(f, f.start("slow", slow.answers(chatAnswer)))
		for _, done := range f.beginMany(20, "m") {
			f.want(<-done, 200, "fine")
		}
		if slow.peak() > 4 {
			f.Errorf("the engine had %d requests at once, want the slots of both at most", slow.peak())
		}
	}, withQueue(2))
}

func TestEngineGetsNoMoreThanItsSlots(t *testing.T) {
	longtest.SkipIfShort(t)
	viaHTTPAndPicker(t, "it has every prompt cached", func(f *rig) {
		var home peakCounter
		f.add("a", home.answers(answersJSON(saying(""))))
		for i := range 6 {
			f.want(f.ask(chatPath, chat(long(i, 40000))), 200)
		}
		for i := range 5 {
			f.add(fmt.Sprint("idle", i), delayed(answerTime, chatAnswer))
		}
		var pending []<-chan reply
		for i := range 6 {
			pending = append(pending, f.begin(chatPath, chat(long(i, 40000), "fine", "go on")))
			if c := f.explain("", chat("hi")).Candidates[0]; i == 0 && (c.Eligible || c.Why != "has no free slot") {
				f.Errorf("explained as %+v", c)
			}
		}
		for _, done := range pending {
			f.want(<-done, 200)
		}
		if home.peak() != 1 {
			f.Errorf("%d requests at once, want 1", home.peak())
		}
	}, withQueue(1), func(_ *rigConfig, rc *router.Config, _ *poolConfig) { rc.Policy = "two-phase" })
}

func TestWaitersMoveToTheFallbackModel(t *testing.T) {
	longtest.SkipIfShort(t)
	for name, api := range streamAPIs {
		for _, discovered := range []bool{false, true} {
			viaHTTPAndPicker(t, fmt.Sprintf("%s/discovered %t", name, discovered), func(f *rig) {
				var spare peakCounter
				f.addListing("spare", `{"id":"small"}`, spare.answers(api.sends(api.whole(), nil)))
				f.add("a", delayed(time.Minute, api.sends(api.whole(), nil)))
				if discovered {
					f.pool.SetSourceModels(map[string]bool{"m": false})
				}
				var pending []<-chan reply
				for i := range 8 {
					pending = append(pending, f.begin(api.path, api.body(long(i, 600))))
				}
				f.must(f.pool.Drain("a"))
				time.Sleep(time.Second)
				if demand := f.pool.Demands(); demand["m"] != 8 || demand["small"] != 6 {
					f.Errorf("demand %v, want 8 for m and 6 for small", demand)
				}
				for _, done := range pending[2:] {
					if r := <-done; r.text != api.whole() || r.header.Get("X-Kvca-Model") != "small" || r.took > 4*answerTime {
						f.Error(r)
					}
				}
				if spare.peak() != 2 {
					f.Errorf("the fallback had %d requests at once, want 2", spare.peak())
				}
				<-pending[0]
				<-pending[1]
			}, withQueue(2), withFallback)
		}
	}
}

func TestRetriesEnterTheQueueOfTheFallbackModel(t *testing.T) {
	inVirtualFleet(t, "429", func(f *rig) {
		var spare peakCounter
		f.addListing("spare", `{"id":"small"}`, spare.answers(chatAnswer))
		f.add("a", status(429))
		for _, done := range f.beginMany(8, "m") {
			f.want(<-done, 200, "fine")
		}
		if spare.peak() != 2 {
			f.Errorf("the fallback had %d requests at once, want 2", spare.peak())
		}
	}, withQueue(2), withFallback)
}

func TestQueuedRequestThatWaitedForAReplacementKeepsItsFallback(t *testing.T) {
	inVirtualFleet(t, "the replacement goes too", func(f *rig) {
		f.addListing("spare", `{"id":"small"}`, chatAnswer)
		f.add("old", delayed(time.Minute, chatAnswer))
		pending := f.beginMany(3, "m")
		f.start("new", delayed(time.Minute, chatAnswer)).route("/v1/models", delayed(time.Second, answersJSON(`{"data":[{"id":"m"}]}`)))
		f.register(backend.Config{ID: "new"})
		f.must(f.pool.Remove("old"))
		time.Sleep(5 * time.Second)
		f.must(f.pool.Remove("new"))
		served := map[string]int{}
		for _, done := range pending {
			r := <-done
			f.want(r, 200)
			served[r.backend]++
		}
		if served["new"] != 1 || served["spare"] != 1 {
			f.Errorf("the engines served %v, want one each", served)
		}
	}, withQueue(1), withFallback)
}

func TestRetryThatLosesItsLastEngineWhileItWaitsGoesToTheFallback(t *testing.T) {
	inVirtualFleet(t, "removed", func(f *rig) {
		f.addListing("spare", `{"id":"small"}`, chatAnswer)
		f.add("busy", delayed(time.Minute, chatAnswer))
		running := f.beginMany(1, "m")
		f.add("refusing", status(429))
		retry := f.beginMany(1, "m")
		time.Sleep(time.Second)
		f.must(f.pool.Drain("busy"))
		if r := <-retry[0]; !r.has(200, "fine") || r.header.Get("X-Kvca-Model") != "small" || r.took > 2*time.Second {
			f.Error(r)
		}
		<-running[0]
	}, withQueue(1), withFallback)
}

// byModel serves requests for the model "small" with small, and all others with big.
func byModel(big, small http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if body, _ := io.ReadAll(r.Body); strings.Contains(string(body), `"small"`) {
			small(w, r)
			return
		}
		big(w, r)
	}
}

func TestFallbackServesWhereOnlyAnEngineWithoutThePathIsLeft(t *testing.T) {
	viaHTTPAndPicker(t, "the other is drained", func(f *rig) {
		f.add("lacks", http.NotFound)
		lacks := f.pool.All()[0]
		f.add("drained", chatAnswer)
		f.addListing("spare", `{"id":"small"}`, chatAnswer)
		f.pool.ReportMissingPath(lacks, chatPath)
		f.must(f.pool.Drain("drained"))
		f.want(f.ask(chatPath, chat("hi")), 200)
	}, withFallback)
}

func TestFallbackOnTheSameServer(t *testing.T) {
	breaks := delayed(time.Second, aborts)
	for name, c := range map[string]struct {
		big, small http.HandlerFunc
		status     int
		header     string
		requests   int64
	}{
		"answers":                        {status(503), answersAs("small"), 200, "small", 2},
		"refuses too":                    {status(503), status(429), 503, "", 2},
		"gives no answer":                {status(503), breaks, 503, "", 2},
		"may still work on the same one": {breaks, chatAnswer, 502, "", 1},
	} {
		inVirtualFleet(t, name, func(f *rig) {
			e := f.addListing("a", `{"id":"m"},{"id":"small"}`, byModel(c.big, c.small))
			r := f.ask(chatPath, chat("hi"))
			if r.status != c.status || r.header.Get("X-Kvca-Model") != c.header || e.served.Load() != c.requests {
				f.Errorf("%v of model %q in %d requests, want %+v", r, r.header.Get("X-Kvca-Model"), e.served.Load(), c)
			}
			if n := testutil.CollectAndCount(f.proxy.env.Metrics.ModelFallbacks); (n > 0) != (c.header != "") {
				f.Errorf("%d models are counted as having used a fallback", n)
			}
		}, withFallback)
	}
}

func TestFallbackDoesNotWaitForModelLists(t *testing.T) {
	viaHTTPAndPicker(t, "slow list", func(f *rig) {
		f.addListing("spare", `{"id":"small"}`, chatAnswer)
		third := f.addListing("third", `{"id":"third"}`, chatAnswer)
		third.route("/v1/models", delayed(1500*time.Millisecond, answers(200, "application/json", `{"data":[{"id":"third"},{"id":"m"}]}`)))
		if r := f.ask(chatPath, chat("hi")); r.backend != "spare" || r.took > 0 {
			f.Errorf("%v, want the fallback's answer at once", r)
		}
		time.Sleep(1600 * time.Millisecond)
		if r := f.ask(chatPath, chat("hi")); r.backend != "third" {
			f.Errorf("%v, want the model that was found meanwhile", r)
		}
	}, withFallback)
}

// While a read of the model list hangs, the engine's watcher runs no health checks.
func TestFallbackTrafficRarelyReadsAHangingModelList(t *testing.T) {
	inVirtualFleet(t, "a minute", func(f *rig) {
		f.addListing("spare", `{"id":"small"}`, chatAnswer)
		var readings atomic.Int64
		f.addListing("third", `{"id":"third"}`, chatAnswer).route("/v1/models", func(w http.ResponseWriter, r *http.Request) {
			readings.Add(1)
			staysSilent(w, r)
		})
		for range 60 {
			f.want(f.ask(chatPath, chat("hi")), 200)
			time.Sleep(time.Second)
		}
		if n := readings.Load(); n > 8 {
			f.Errorf("%d readings, want only those with growing pauses", n)
		}
	}, withFallback)
}

// adapterCards lists the model m and the adapters with these numbers.
func adapterCards(numbers ...int) string {
	cards := `{"id":"m"}`
	for _, n := range numbers {
		cards += fmt.Sprintf(`,{"id":"a%d","parent":"m"}`, n)
	}
	return cards
}

func TestAdaptersShareTheSlotsOfTheirEngines(t *testing.T) {
	longtest.SkipIfShort(t)
	for name, c := range map[string]struct {
		adapters [][]int // the adapters of each engine
		slots    int     // of all engines together
	}{
		"on one engine":    {[][]int{{0, 1, 2, 3, 4, 5, 6}}, 2},
		"on mixed engines": {[][]int{{0, 3, 4, 6}, {1, 3, 5, 6}, {2, 4, 5, 6}}, 6},
	} {
		viaHTTPAndPicker(t, name, func(f *rig) {
			var fleet peakCounter
			for i, adapters := range c.adapters {
				f.addListing(fmt.Sprint("e", i), adapterCards(adapters...), fleet.answers(chatAnswer))
			}
			var pending []<-chan reply
			for i := range 7 {
				pending = append(pending, f.beginMany(5, fmt.Sprint("a", 6-i))...)
			}
			for _, done := range pending {
				f.want(<-done, 200, "fine")
			}
			if fleet.peak() != c.slots {
				f.Errorf("%d requests at once, want %d", fleet.peak(), c.slots)
			}
		}, withQueue(2))
	}
}

func TestAdapterIsNotStarvedByItsBaseModel(t *testing.T) {
	inVirtualFleet(t, "on one of two engines", func(f *rig) {
		f.addListing("a", adapterCards(0), delayed(answerTime, chatAnswer))
		f.addListing("b", adapterCards(), delayed(answerTime+time.Millisecond, chatAnswer))
		pending := f.beginMany(4, "m")
		adapter := f.beginMany(1, "a0")[0]
		for i := range 20 { // a cached prompt could overtake it
			pending = append(pending, f.begin(chatPath, chat(long(10+i, 600))))
		}
		if r := <-adapter; r.status != 200 || r.took > 3*answerTime {
			f.Errorf("%v, want it served in the order of arrival", r)
		}
		for _, done := range pending {
			<-done
		}
	}, withQueue(1))
}

func TestTenantsShareAnEngineWhateverTheirAdapters(t *testing.T) {
	inVirtualFleet(t, "flood", func(f *rig) {
		f.addListing("a", adapterCards(0, 1), delayed(answerTime, chatAnswer))
		var pending []<-chan reply
		for range 10 {
			pending = append(pending, f.begin(chatPath, `{"model":"a0"}`, "Authorization", "flood"))
		}
		if r := f.ask(chatPath, `{"model":"a1"}`, "Authorization", "quiet"); r.status != 200 || r.took > 3*answerTime {
			f.Errorf("%v, want it served in the tenant's turn", r)
		}
		for _, done := range pending {
			<-done
		}
	}, withQueue(1), with(func(c *rigConfig) { c.Tenants = people{"flood": {Name: "flood"}, "quiet": {Name: "quiet"}} }))
}

func TestWaiterWithoutAnEngineDoesNotBlockOtherModels(t *testing.T) {
	longtest.SkipIfShort(t)
	inVirtualFleet(t, "unloaded adapter", func(f *rig) {
		e := f.addListing("a", adapterCards(0), delayed(10*time.Second, chatAnswer))
		f.pool.SetSourceModels(map[string]bool{"m": false, "a0": false})
		first, adapter := f.begin(chatPath, chat("first")), f.beginMany(1, "a0")[0]
		e.route("/v1/models", answers(200, "application/json", `{"data":[{"id":"m"}]}`))
		if r := f.ask(chatPath, chat("behind it")); r.status != 200 || r.took > 21*time.Second {
			f.Error(r)
		}
		f.want(<-first, 200)
		f.want(<-adapter, 503, "no_backend")
	}, withQueue(1))
}

func withShare(percent float64) rigOption {
	return with(func(c *rigConfig) { c.GroupShares = map[string]float64{"next": percent} })
}

func (f *rig) setShare(percent float64) {
	cfg := f.proxy.config().Config
	cfg.GroupShares = map[string]float64{"next": percent}
	f.must(f.proxy.Reconfigure(cfg))
}

// addTrial sets up a canary: the engine "old", and the engine "new" in the group "next".
func (f *rig) addTrial(answer http.HandlerFunc) (old, next *virtualEngine) {
	old = f.add("old", answer)
	next = f.start("new", answer)
	f.register(backend.Config{ID: "new", Group: "next"})
	return old, next
}

func TestConversationsStayInTheirGroup(t *testing.T) {
	longtest.SkipIfShort(t)
	checkConversationsStay(t, 20, 1, 19)
}

func TestStudyConversationsStayInTheirGroup(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	checkConversationsStay(t, 100, 15, 45)
}

// checkConversationsStay checks that a group with a 30 % share gets between least and most of the
// conversations.
func checkConversationsStay(t *testing.T, conversations, least, most int) {
	system := long(-1, 2000)
	for name, turn := range map[string]func(f *rig, i, turn int) reply{
		"chats that differ only in their middle": func(f *rig, i, turn int) reply {
			messages := []string{system + fmt.Sprint(i) + system, "a", "q", "b", "r"}
			return f.ask(chatPath, chat(messages[:1+2*turn]...))
		},
		"chats that open with the same examples": func(f *rig, i, turn int) reply {
			messages := []string{"1+1", "2", "2+2", "4", fmt.Sprint("question ", i), "a", "q", "b", "r"}
			return f.ask(chatPath, chat(messages[:5+2*turn]...))
		},
		"sessions that the operator's header names": func(f *rig, i, turn int) reply {
			return f.ask(chatPath, chat(fmt.Sprint("passages ", turn)), "X-Openwebui-Chat-Id", fmt.Sprint("s", i))
		},
		"named sessions whose first message changes": func(f *rig, i, turn int) reply {
			return f.ask(chatPath, chat(fmt.Sprint("summary ", turn)), sessionHeader, fmt.Sprint("s", i))
		},
		"completions that grow": func(f *rig, i, turn int) reply {
			return f.ask("/v1/completions", fmt.Sprintf(`{"model":"m","prompt":%q}`, system+long(i, 4000)[:1200*(turn+1)]))
		},
	} {
		viaHTTPAndPicker(t, name, func(f *rig) {
			f.addTrial(chatAnswer)
			tried := 0
			for i := range conversations {
				first := turn(f, i, 0).backend
				if second, third := turn(f, i, 1).backend, turn(f, i, 2).backend; second != first || third != first {
					f.Fatalf("conversation %d went to %q, %q and %q", i, first, second, third)
				}
				tried += strings.Count(first, "new")
			}
			if tried < least || tried > most {
				f.Errorf("the group got %d of %d conversations, want %d to %d", tried, conversations, least, most)
			}
		}, withShare(30), with(func(c *rigConfig) { c.SessionHeaders = []string{"x-openwebui-chat-id"} }))
	}
}

func TestChangedShareMovesConversationsInSpiteOfTheirCache(t *testing.T) {
	viaHTTPAndPicker(t, "there and back", func(f *rig) {
		f.addTrial(chatAnswer)
		for _, step := range []struct {
			percent float64
			want    string
			why     string
		}{{0, "old", "its group's traffic share is 0"}, {100, "new", ""}, {0.0001, "old", "in another group"}} {
			f.setShare(step.percent)
			body := chat(long(1, 40000), "a", "q")
			if r := f.ask(chatPath, body); r.backend != step.want {
				f.Errorf("at %v %%: %v", step.percent, r)
			}
			if c := f.explain("", body).Candidates[0]; step.why != "" && c.Why != step.why {
				f.Errorf("at %v %% explained as %+v", step.percent, c)
			}
		}
	})
}

func TestCanaryAndBaselineCoverForEachOther(t *testing.T) {
	const always = 99.9999
	for name, c := range map[string]struct {
		percent float64
		disturb func(f *rig, old, next *virtualEngine)
		want    string
	}{
		"the group is drained": {always, func(f *rig, _, _ *virtualEngine) { f.must(f.pool.Drain("new")) }, "old"},
		"the group is full":    {always, func(_ *rig, _, next *virtualEngine) { next.answer(status(429)) }, "old"},
		"the rest is down":     {0, func(f *rig, old, _ *virtualEngine) { f.kill(old) }, "new"},
		"the rest breaks": {0, func(_ *rig, old, _ *virtualEngine) {
			old.answer(delayed(time.Second, func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }))
		}, "new"},
		"a refusal beats the share 0": {0, func(_ *rig, old, _ *virtualEngine) { old.answer(status(429)) }, "old"},
		"a fallback beats the share 0": {0, func(f *rig, old, _ *virtualEngine) {
			f.addListing("fallback", `{"id":"small"}`, chatAnswer)
			f.kill(old)
		}, "fallback"},
	} {
		inVirtualFleet(t, name, func(f *rig) {
			old, next := f.addTrial(chatAnswer)
			c.disturb(f, old, next)
			if r := f.ask(chatPath, chat("hi")); r.backend != c.want {
				f.Errorf("%v, want %s", r, c.want)
			}
		}, withShare(c.percent), withFallback)
	}
}

func TestRequestWaitsForASlotInItsOwnCanaryGroup(t *testing.T) {
	for percent, want := range map[float64][2]int64{0: {4, 0}, 0.0001: {4, 0}, 50: {4, 4}, 99.9999: {0, 4}, 100: {0, 4}} {
		inVirtualFleet(t, fmt.Sprint(percent), func(f *rig) {
			old, next := f.addTrial(delayed(2*time.Second, chatAnswer))
			pending := f.beginMany(40, "m")
			time.Sleep(time.Second)
			if got := [2]int64{old.served.Load(), next.served.Load()}; got != want {
				f.Errorf("the rest and the group have %v requests, want %v", got, want)
			}
			for _, done := range pending {
				f.want(<-done, 200)
			}
		}, withQueue(4), withShare(percent))
	}
}

func TestWaitersFollowAChangedShare(t *testing.T) {
	inVirtualFleet(t, "a rollback", func(f *rig) {
		old, next := f.addTrial(delayed(10*time.Second, chatAnswer))
		pending := f.beginMany(6, "m")
		time.Sleep(time.Second)
		f.setShare(0)
		time.Sleep(time.Second)
		if got := [2]int64{old.served.Load(), next.served.Load()}; got != [2]int64{2, 2} {
			f.Errorf("the rest and the group have %v requests, want 2 each", got)
		}
		for _, done := range pending {
			f.want(<-done, 200)
		}
	}, withQueue(2), withShare(100))
}

func TestQueuedRequestsAvoidACanaryThatStartsAtZeroPercent(t *testing.T) {
	inVirtualFleet(t, "they have arrived without any share", func(f *rig) {
		f.add("old", delayed(5*time.Second, chatAnswer))
		pending := f.beginMany(6, "m")
		time.Sleep(time.Second)
		f.setShare(0)
		f.start("new", chatAnswer)
		f.register(backend.Config{ID: "new", Group: "next"})
		for _, done := range pending {
			if r := <-done; r.backend != "old" {
				f.Errorf("%v, want old", r)
			}
		}
	}, withQueue(2))
}

func TestLastResortsRespectCanaryGroups(t *testing.T) {
	inVirtualFleet(t, "no engine passes its health check", func(f *rig) {
		old, next := f.addTrial(delayed(2*time.Second, chatAnswer))
		old.route("/health", aborts)
		next.route("/health", aborts)
		time.Sleep(10 * time.Second)
		pending := f.beginMany(8, "m")
		time.Sleep(time.Second)
		if got := [2]int64{old.served.Load(), next.served.Load()}; got != [2]int64{0, 2} {
			f.Errorf("the rest and the group have %v requests, want 0 and 2", got)
		}
		for _, done := range pending {
			<-done
		}
	}, withQueue(2), withShare(99.9999))
}

func TestLongResponsesMoveNoRequestBetweenCanaryAndBaseline(t *testing.T) {
	inVirtualFleet(t, "its only engine is silent", func(f *rig) {
		old, next := f.addTrial(delayed(30*time.Second, chatAnswer))
		pending := f.beginMany(2, "m")
		time.Sleep(20 * time.Second)
		pending = append(pending, f.beginMany(6, "m")...)
		time.Sleep(time.Second)
		if got := []int64{next.served.Load(), old.served.Load()}; got[0] != 2 || got[1] != 0 {
			f.Errorf("the group and the rest have %v requests, want 2 and 0", got)
		}
		for _, done := range pending {
			<-done
		}
	}, withQueue(2), withShare(99.9999))
}

func TestReserveAppliesToBothCanaryAndBaseline(t *testing.T) {
	tenants := withRoster(tenant.Tenant{Name: "team", ReservedPercent: 25}, tenant.Tenant{Name: "job"})
	const job, team = ": job holds 3 of 4, reserved 0, waiting 5, due 3", ": team holds 1 of 4, reserved 1, waiting 0, due 1"
	const idle = ": team holds 0 of 4, reserved 1, waiting 0, due 0"
	for percent, want := range map[float64][]string{
		0:       {"m" + job, "m" + team},
		0.0001:  {"m" + job, "m" + team, "m next" + idle},
		99.9999: {"m" + idle, "m next" + job, "m next" + team},
		100:     {"m next" + job, "m next" + team},
	} {
		inVirtualFleet(t, fmt.Sprint(percent), func(f *rig) {
			f.addTrial(delayed(answerTime, chatAnswer))
			defer f.beginAs(8, "job", "m")()
			defer f.beginAs(1, "team", "m")()
			f.wantShares(want...)
		}, withQueue(4), withShare(percent), tenants)
	}
}

func TestSessionWaitsForCapacityInItsOwnGroup(t *testing.T) {
	longtest.SkipIfShort(t)
	inFullCache(t, "beside an idle trial", 1<<20, func(c *fullCache) {
		c.start("new", chatAnswer)
		c.register(backend.Config{ID: "new", Group: "next", CacheTokens: 1 << 20})
		c.setShare(0.0001)
		waiting := c.session("usual", "late", "")
		time.Sleep(time.Minute)
		if len(waiting) > 0 {
			c.Errorf("the session was not held")
		}
		c.setShare(99.9999)
		if r := <-c.session("usual", "tried", ""); r.backend != "new" || r.took > time.Second {
			c.Errorf("a session of the trial got %v", r)
		}
		if r := <-waiting; r.backend != "new" || r.took > time.Minute+time.Second {
			c.Errorf("the held session has not followed the share at once: %v", r)
		}
		c.wantWaits("place", 1)
		c.want(c.finish("usual", "late"), 200, `"freed": true`)
		c.want(c.finish("usual", "tried"), 200, `"freed": true`)
	})
}

// addSlowly adds an engine that takes d to list its model.
func (f *rig) addSlowly(id, model string, d time.Duration) {
	f.start(id, chatAnswer).route("/v1/models", delayed(d, answersJSON(`{"data":[{"id":"`+model+`"}]}`)))
	f.register(backend.Config{ID: id})
}

func TestLoneReplicaIsReplacedWithoutAFailure(t *testing.T) {
	for name, ends := range map[string]func(*rig){
		"drained": func(f *rig) { f.must(f.pool.Drain("old")) },
		"removed": func(f *rig) { f.must(f.pool.Remove("old")) },
	} {
		viaHTTPAndPicker(t, name, func(f *rig) {
			f.add("old", chatAnswer)
			time.Sleep(time.Minute)
			f.addSlowly("new", "m", time.Second)
			f.addSlowly("slower", "m", 1900*time.Millisecond)
			ends(f)
			if r := f.ask(chatPath, chat("hi")); r.backend != "new" || r.took > 1100*time.Millisecond {
				f.Error(r)
			}
		})
	}
	inVirtualFleet(t, "killed", func(f *rig) {
		old := f.add("old", chatAnswer)
		time.Sleep(time.Minute)
		f.addSlowly("new", "m", time.Second)
		old.listener.Close()
		f.want(f.ask(chatPath, chat("hi")), 200)
	})
}

func TestRequestWaitsOnlyForAReplacementThatMayCome(t *testing.T) {
	inVirtualFleet(t, "another model's engine", func(f *rig) {
		f.add("old", chatAnswer)
		time.Sleep(time.Minute)
		f.addSlowly("other", "x", time.Second)
		if r := f.ask(chatPath, chat("hi")); r.status != 200 || r.took > 0 {
			f.Errorf("beside a healthy engine: %v", r)
		}
		f.must(f.pool.Drain("old"))
		for _, most := range []time.Duration{time.Second, 0} {
			if r := f.ask(chatPath, chat("hi")); r.status != 503 || r.took > most {
				f.Errorf("%v, want 503 within %v", r, most)
			}
		}
	})
}

func TestUndrainedEngineIsCheckedAtOnce(t *testing.T) {
	inVirtualFleet(t, "it loads", func(f *rig) {
		f.openOperatorPorts()
		e := f.add("a", chatAnswer)
		f.must(f.pool.Drain("a"))
		e.route("/health", status(503))
		f.want(f.command("/backends/a/undrain"), 204)
		f.wantReason("not_ready")
	})
}
