package proxy

import (
	"bytes"
	"context"
	"io"
	"maps"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"kvca/proxy/status/finding"
)

// addFragile adds six engines that fail each request and then exit. It returns a counter of exits.
func (f *rig) addFragile(failure http.HandlerFunc) *atomic.Int64 {
	exited := new(atomic.Int64)
	for i := range 6 {
		e := f.add("e"+strconv.Itoa(i), chatAnswer)
		// The request may reach the engine again over an open connection.
		exit := sync.OnceFunc(func() { exited.Add(1) })
		e.answer(delayed(time.Second, func(w http.ResponseWriter, r *http.Request) {
			exit()
			e.listener.Close()
			e.route("/health", aborts)
			failure(w, r)
		}))
	}
	return exited
}

// callAsSDK tries up to three times, unless X-Should-Retry forbids it.
func (f *rig) callAsSDK(body string) (r reply) {
	for range 3 {
		r = f.ask(chatPath, body, "Authorization", "lab")
		if r.status < 500 || r.header.Get("X-Should-Retry") == "false" {
			break
		}
		time.Sleep(10 * time.Second)
	}
	return r
}

func TestOneSDKCallCrashesThreeEnginesAtMost(t *testing.T) {
	for name, failure := range map[string]http.HandlerFunc{"500": status(500), "broken connection": aborts} {
		for _, attempts := range []int{1, 3} {
			viaHTTPAndPicker(t, name+", attempts "+strconv.Itoa(attempts), func(f *rig) {
				exited := f.addFragile(failure)
				if r := f.callAsSDK(chat("fatal")); exited.Load() != 3 || r.header.Get("X-Should-Retry") != "false" || r.status < 500 || strings.Contains(r.text, "Try again") {
					f.Errorf("%d engines exited, want 3; the client got %v", exited.Load(), r)
				}
			}, with(func(c *rigConfig) { c.Attempts = attempts }))
		}
	}
}

func TestSDKMayRetryAfterFailuresOfOneEngine(t *testing.T) {
	viaHTTPAndPicker(t, "500", func(f *rig) {
		e := f.add("a", status(500))
		if r := f.callAsSDK(chat("hi")); e.served.Load() != 3 || r.header.Get("X-Should-Retry") != "" {
			f.Errorf("%d tries, want 3; the last had the header %v", e.served.Load(), r.header)
		}
	})
}

func TestCrashingRequestIsReportedWithItsTenant(t *testing.T) {
	inDiagnosedFleet(t, "the engines exit", func(d *diagnosed) {
		d.addFragile(status(500))
		id := d.callAsSDK(chat("fatal")).header.Get("X-Request-Id")
		d.wantOnly(finding.CrashingRequest, "m", id+" of the tenant lab")
		if !strings.Contains(d.log.String(), "request_id="+id+" tenant=lab") {
			d.Errorf("the log lacks the request:\n%s", d.log)
		}
		time.Sleep(10 * time.Minute)
		if found := d.status().Findings; len(found) > 0 {
			d.Errorf("ten minutes later: %v", found)
		}
	}, with(func(c *rigConfig) { c.Tenants = people{"lab": {Name: "lab"}} }))
	inDiagnosedFleet(t, "the engines serve on", func(d *diagnosed) {
		d.add("a", status(500))
		d.add("b", status(500))
		d.callAsSDK(chat("odd"))
		d.wantNone(time.Minute)
	})
}

func TestRequestThatCrashedEnginesIsRefusedForAStatedTime(t *testing.T) {
	viaHTTPAndPicker(t, "500", func(f *rig) {
		exited := f.addFragile(status(500))
		for i, refusal := range []time.Duration{time.Minute, 10 * time.Minute} {
			var r reply
			for range 7 { // as LangChain does
				r = f.ask(chatPath, streamed(chat("fatal")))
			}
			f.want(r, 400, "request_crashed_engines")
			seconds, _ := strconv.Atoi(r.header.Get("Retry-After"))
			if exited.Load() != int64(3+i) || seconds != int(refusal.Seconds()) {
				f.Errorf("%d engines exited and the refusal lasts %d s, want %d and %v", exited.Load(), seconds, 3+i, refusal)
			}
			time.Sleep(refusal)
		}
	})
}

func TestRequestBlockedAfterCrashesDoesNotBlockOthers(t *testing.T) {
	inVirtualFleet(t, "500", func(f *rig) {
		const fatal = `{"model":"m","prompt_logprobs":1,"messages":[{"role":"user","content":"hi"}]}`
		for _, id := range []string{"a", "b", "d"} {
			f.addCrashing(id)
		}
		f.callAsSDK(fatal)
		c := f.add("c", chatAnswer)
		f.want(f.ask(chatPath, fatal, "Authorization", "lab"), 400)
		f.want(f.ask(chatPath, fatal, "Authorization", "shop"), 200)
		f.want(f.ask(chatPath, strings.Replace(fatal, "1", "0", 1), "Authorization", "lab"), 200)

		time.Sleep(time.Minute)
		// The request succeeds, so it had only run at the same time as the one that caused the
		// crashes.
		f.want(f.ask(chatPath, fatal, "Authorization", "lab"), 200)
		c.answer(status(500))
		if r := f.ask(chatPath, fatal, "Authorization", "lab"); r.header.Get("X-Should-Retry") != "" {
			f.Errorf("a whole answer has not cleared the request: %v", r)
		}
	}, with(func(c *rigConfig) { c.Tenants = people{"lab": {Name: "lab"}, "shop": {Name: "shop"}} }))
}

// addCrashing adds an engine that returns 500 for its first request, and for all later health
// checks.
func (f *rig) addCrashing(id string) *virtualEngine {
	e := f.add(id, chatAnswer)
	e.answer(func(w http.ResponseWriter, r *http.Request) {
		e.route("/health", status(500))
		status(500)(w, r)
	})
	return e
}

func TestOneEngineCountsOnceForEachCrash(t *testing.T) {
	inVirtualFleet(t, "500", func(f *rig) {
		e := f.addCrashing("a")
		for range 3 {
			f.want(f.ask(chatPath, chat("fatal")), 500)
		}
		for range 2 {
			time.Sleep(30 * time.Second)
			f.proxy.currentFindings(f.blocks) // as a node does every few seconds
			e.routes.Delete("/health")
			time.Sleep(time.Minute)
			f.want(f.ask(chatPath, chat("fatal")), 500)
		}
		f.want(f.ask(chatPath, chat("fatal")), 400, "request_crashed_engines")
	})
}

func TestOrdinary500BlocksNoRequest(t *testing.T) {
	viaHTTPAndPicker(t, "500", func(f *rig) {
		f.add("a", status(500))
		f.add("b", status(500))
		f.add("c", status(500))
		for range 8 {
			f.wantRetryable(f.ask(chatPath, chat("odd")))
		}
	})
}

func TestFlushAfterAFailureIsNotACrashOrARestart(t *testing.T) {
	viaHTTPAndPicker(t, "500", func(f *rig) {
		ids := []string{"a", "b", "c"}
		for _, id := range ids {
			f.add(id, status(500))
		}
		for range 4 {
			f.wantRetryable(f.ask(chatPath, chat("odd")))
			for _, id := range ids {
				f.pool.Get(id).ReportFlush()
			}
		}
		if s := f.pool.Get("a").Status(); s.Restarts != 0 || s.Generation != 4 {
			f.Errorf("%d restarts and the generation %d, want 0 and 4", s.Restarts, s.Generation)
		}
	})
}

func TestPeerRefusesRequestThatCrashedEngines(t *testing.T) {
	var report []byte
	inVirtualFleet(t, "the first node", func(f *rig) {
		f.addCrashing("a")
		f.addCrashing("b")
		f.addCrashing("d")
		f.ask(chatPath, chat("fatal"))
		time.Sleep(20 * time.Second) // health checks find the crashed engines
		f.ask(chatPath, chat("fatal"))
	}, with(func(c *rigConfig) { c.ReportCrash = func(_ context.Context, sent []byte) { report = sent } }))
	inVirtualFleet(t, "its peer", func(f *rig) {
		for _, id := range []string{"a", "b", "d"} {
			f.add(id, status(500)).route("/health", status(500))
		}
		f.proxy.HandleCrashReport(report)
		f.want(f.ask(chatPath, chat("fatal")), 400, "request_crashed_engines")
	})
	inVirtualFleet(t, "a peer with other engines", func(f *rig) {
		f.add("c", chatAnswer)
		// This peer cannot confirm the crashes, because it has other engines.
		f.proxy.HandleCrashReport(bytes.ReplaceAll(report, []byte("true"), []byte("false")))
		f.want(f.ask(chatPath, chat("fatal")), 200)
	})
}

func TestEnginesThatWereAlreadyDownBlockNoRequest(t *testing.T) {
	viaHTTPAndPicker(t, "500", func(f *rig) {
		for _, id := range []string{"a", "b", "d"} {
			f.add(id, status(500)).route("/health", status(500))
		}
		for range 4 {
			time.Sleep(40 * time.Second)
			if r := f.ask(chatPath, chat("hi")); r.status < 500 {
				f.Errorf("got %v", r)
			}
		}
	})
}

func (f *rig) wantRetryable(r reply) {
	f.Helper()
	if r.status < 500 || r.header.Get("X-Should-Retry") != "" {
		f.Errorf("got %v with the header %v, want an error that SDKs retry", r, r.header)
	}
}

func TestTwoEnginesThatGoDownBlockNoRequest(t *testing.T) {
	inDiagnosedFleet(t, "a rollout", func(d *diagnosed) {
		d.addCrashing("a")
		d.addCrashing("b")
		d.wantRetryable(d.ask(chatPath, chat("hi")))
		d.add("c", chatAnswer)
		d.wantNone(20 * time.Second)
		d.want(d.ask(chatPath, chat("hi")), 200)
	})
}

func TestFailuresWithAnotherCauseBlockNoRequest(t *testing.T) {
	for name, fail := range map[string]func(*rig, *virtualEngine) http.HandlerFunc{
		"lost hosts": func(_ *rig, e *virtualEngine) http.HandlerFunc {
			e.frozen.Store(true)
			return staysSilent
		},
		"removed and stopped": func(f *rig, e *virtualEngine) http.HandlerFunc {
			f.pool.Remove(e.id)
			e.route("/health", aborts)
			return aborts
		},
	} {
		inVirtualFleet(t, name, func(f *rig) {
			for i := range 4 {
				e := f.add("e"+strconv.Itoa(i), chatAnswer)
				e.answer(func(w http.ResponseWriter, r *http.Request) { fail(f, e)(w, r) })
				f.wantRetryable(f.ask(chatPath, chat("hi")))
			}
		}, with(func(c *rigConfig) { c.Attempts = 1 }))
	}
}

func TestOutagesWithoutARestartBlockNoRequest(t *testing.T) {
	inVirtualFleet(t, "500", func(f *rig) {
		e := f.addCrashing("a")
		e.route("/metrics", answersJSON("process_start_time_seconds 1000\n"))
		for range 4 {
			time.Sleep(2 * time.Minute)
			f.wantRetryable(f.ask(chatPath, chat("hi")))
			time.Sleep(30 * time.Second)
			f.proxy.currentFindings(f.blocks)
			e.routes.Delete("/health")
		}
	})
}

func TestImmediateClientRetriesCrashThreeEnginesAtMost(t *testing.T) {
	inVirtualFleet(t, "500", func(f *rig) {
		var crashed sync.Map
		for i := range 6 {
			e := f.add("e"+strconv.Itoa(i), chatAnswer)
			e.answer(delayed(time.Second, func(w http.ResponseWriter, r *http.Request) {
				crashed.Store(e, true)
				time.AfterFunc(time.Second, func() { e.route("/health", aborts) })
				status(500)(w, r)
			}))
		}
		for range 20 {
			f.ask(chatPath, chat("fatal"))
		}
		if n := len(maps.Collect(crashed.Range)); n > 3 {
			f.Errorf("%d engines crashed, want 3 at most", n)
		}
	})
}

func TestResetsOfUnreadRequestsBlockNoRequest(t *testing.T) {
	inVirtualFleet(t, "no server is behind them", func(f *rig) {
		for i := range 4 {
			e := f.add("e"+strconv.Itoa(i), chatAnswer)
			e.answer(func(w http.ResponseWriter, r *http.Request) {
				e.route("/health", aborts)
				f.network.CutStreams("gateway", e.id)
			})
		}
		for range 4 {
			f.wantRetryable(f.ask(chatPath, chat("hi")))
		}
	})
}

// envoyReset responds like an Envoy sidecar whose connection to its engine has failed.
func envoyReset(reason string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set(serviceTimeHeader, "1") // as a data plane would add
		w.WriteHeader(http.StatusServiceUnavailable)
		io.WriteString(w, "upstream connect error or disconnect/reset before headers. reset reason: "+reason)
	}
}

// addAlike adds engines with the same handler, and returns a function that counts their requests.
func (f *rig) addAlike(count int, answer http.HandlerFunc) (served func() int64) {
	var engines []*virtualEngine
	for i := range count {
		engines = append(engines, f.add("e"+strconv.Itoa(i), answer))
	}
	return func() (n int64) {
		for _, e := range engines {
			n += e.served.Load()
		}
		return n
	}
}

func TestLateErrorsGetFewerRetriesThanQuickOnes(t *testing.T) {
	fullQueue := func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, "The request queue is full.", http.StatusServiceUnavailable)
	}
	lateEvent := func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "text/event-stream")
		io.WriteString(w, `data: {"error":{"message":"gone","code":503}}`+"\n\n")
	}
	for name, c := range map[string]struct {
		answer   http.HandlerFunc
		attempts int64
	}{
		"quick 502":          {delayed(100*time.Millisecond, status(502)), 3},
		"quick 503":          {delayed(500*time.Millisecond, status(503)), 3},
		"quick 504":          {status(504), 3},
		"late 502":           {delayed(300*time.Millisecond, status(502)), 2},
		"late 503":           {delayed(2*time.Second, status(503)), 2},
		"late 504":           {delayed(time.Minute, status(504)), 2},
		"late event":         {delayed(2*time.Second, lateEvent), 2},
		"late full queue":    {delayed(2*time.Second, fullQueue), 3},
		"late connect error": {delayed(5*time.Second, envoyReset("connection timeout")), 3},
		"quick reset":        {envoyReset("connection termination"), 2},
	} {
		inVirtualFleet(t, name, func(f *rig) {
			served := f.addAlike(4, c.answer)
			if f.ask(chatPath, streamed(chat("hi"))); served() != c.attempts {
				f.Errorf("%d attempts, want %d", served(), c.attempts)
			}
		})
	}
}

func TestOneSDKCallCrashesThreeEnginesBehindProxies(t *testing.T) {
	for name, c := range map[string]struct{ broken, down http.HandlerFunc }{
		"nginx": {status(502), status(502)},
		"Envoy": {envoyReset("connection termination"), envoyReset("connection failure")},
	} {
		viaHTTPAndPicker(t, name, func(f *rig) {
			var exited atomic.Int64
			for i := range 8 {
				e := f.add("e"+strconv.Itoa(i), chatAnswer)
				e.answer(delayed(time.Second, func(w http.ResponseWriter, r *http.Request) {
					exited.Add(1)
					e.answer(c.down)
					e.route("/health", c.down)
					c.broken(w, r)
				}))
			}
			if r := f.callAsSDK(chat("fatal")); exited.Load() != 3 || r.header.Get("X-Should-Retry") != "false" {
				f.Errorf("%d engines exited, want 3; the client got %v", exited.Load(), r)
			}
		})
	}
}

func TestEnginesThatAreDownBehindProxiesBlockNoRequest(t *testing.T) {
	for name, down := range map[string]http.HandlerFunc{"nginx": status(502), "Envoy": delayed(time.Second, envoyReset("connection failure"))} {
		inVirtualFleet(t, name, func(f *rig) {
			for i := range 4 {
				f.add("e"+strconv.Itoa(i), down).route("/health", down)
			}
			for range 4 {
				f.wantRetryable(f.ask(chatPath, chat("hi")))
			}
		})
	}
}

func TestAllRequestsAreRetriedWhenAnEngineDiesBehindAProxy(t *testing.T) {
	inVirtualFleet(t, "more than the retry budget", func(f *rig) {
		f.add("a", delayed(5*time.Second, envoyReset("connection termination")))
		var replies []<-chan reply
		for i := range 300 {
			replies = append(replies, f.begin(chatPath, chat(strconv.Itoa(i))))
		}
		time.Sleep(time.Second)
		f.add("b", chatAnswer)
		for _, r := range replies {
			f.want(<-r, 200)
		}
	})
}

func TestProxyTimeoutIsReported(t *testing.T) {
	cutAfter := func(limit func() time.Duration) http.HandlerFunc {
		return func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Content-Type", "text/event-stream")
			io.WriteString(w, `data: {"choices":[{"delta":{"content":"a"}}]}`+"\n\n")
			w.(http.Flusher).Flush()
			delayed(limit(), aborts)(w, r)
		}
	}
	var cuts atomic.Int64
	for name, c := range map[string]struct {
		answer  http.HandlerFunc
		isLimit bool
	}{
		"504":           {delayed(15*time.Second, status(504)), true},
		"cut streams":   {cutAfter(func() time.Duration { return 15 * time.Second }), true},
		"various times": {cutAfter(func() time.Duration { return time.Duration(10+cuts.Add(1)) * time.Second }), false},
	} {
		inDiagnosedFleet(t, name, func(d *diagnosed) {
			d.addAlike(4, c.answer)
			for i := range 5 {
				d.ask(chatPath, streamed(chat(strconv.Itoa(i))))
			}
			if c.isLimit {
				d.wantOnly(finding.ProxyTimeLimit, "", "timeout of 15 s")
				time.Sleep(10 * time.Minute)
			}
			d.wantNone(time.Second)
		})
	}
}

func TestRepeatedRequestAvoidsBackendsThatHaveFailedIt(t *testing.T) {
	for _, code := range []int{500, 503} {
		var report []byte
		var failed []string
		inVirtualFleet(t, "the first node "+strconv.Itoa(code), func(f *rig) {
			engines := make(map[string]*virtualEngine)
			for i := range 6 {
				engines["e"+strconv.Itoa(i)] = f.add("e"+strconv.Itoa(i), status(code))
			}
			for range 2 {
				f.ask(chatPath, chat("odd"))
			}
			for id, e := range engines {
				if n := e.served.Load(); n > 1 {
					f.Errorf("%s got the request %d times", id, n)
				} else if n == 1 {
					failed = append(failed, id)
				}
			}
			f.want(f.ask(chatPath, chat("odd")), code) // it is still sent after all backends have failed it
		}, with(func(c *rigConfig) {
			c.ReportCrash = func(_ context.Context, sent []byte) {
				if failed == nil {
					report = sent
				}
			}
		}))
		inVirtualFleet(t, "its peer "+strconv.Itoa(code), func(f *rig) {
			for _, id := range failed {
				f.add(id, func(http.ResponseWriter, *http.Request) { f.Errorf("%s got the request again", id) })
			}
			f.add("working", chatAnswer)
			for range 10 {
				f.proxy.HandleCrashReport(report)
				f.want(f.ask(chatPath, chat("odd")), 200)
			}
		})
	}
}

func TestHungSchedulerIsFoundBehindAProxyWithATimeLimit(t *testing.T) {
	inVirtualFleet(t, "15 s", func(f *rig) {
		s := f.addScheduler((*scheduler).asVLLM)
		s.stopped.Store(true)
		s.answer(staysSilent)
		s.route("/v1/completions", delayed(15*time.Second, status(504)))
		done := f.begin(chatPath, chat("hi"))
		f.add("b", chatAnswer)
		if r := <-done; r.status != 200 || r.took > time.Minute {
			f.Error(r)
		}
	})
}
