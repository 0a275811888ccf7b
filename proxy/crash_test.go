package proxy

import (
	"bytes"
	"context"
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

// addFragile adds six engines that fail each request and then exit. It returns how many have exited.
func (f *virtualFleet) addFragile(failure http.HandlerFunc) *atomic.Int64 {
	exited := new(atomic.Int64)
	for i := range 6 {
		e := f.add("e"+strconv.Itoa(i), chatAnswer)
		exit := sync.OnceFunc(func() { exited.Add(1) }) // an open connection may bring it the request again
		e.answer(delayed(time.Second, func(w http.ResponseWriter, r *http.Request) {
			exit()
			e.listener.Close()
			e.route("/health", aborts)
			failure(w, r)
		}))
	}
	return exited
}

// callAsSDK tries three times, unless an answer forbids that.
func (f *virtualFleet) callAsSDK(body string) (r reply) {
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
			atBothDoors(t, name+", attempts "+strconv.Itoa(attempts), func(f *virtualFleet) {
				exited := f.addFragile(failure)
				if r := f.callAsSDK(chat("fatal")); exited.Load() != 3 || r.header.Get("X-Should-Retry") != "false" || r.status < 500 || strings.Contains(r.text, "Try again") {
					f.Errorf("%d engines exited, want 3; the client got %v", exited.Load(), r)
				}
			}, with(func(c *rigConfig) { c.Attempts = attempts }))
		}
	}
}

func TestSDKMayRetryAfterFailuresOfOneEngine(t *testing.T) {
	atBothDoors(t, "500", func(f *virtualFleet) {
		e := f.add("a", status(500))
		if r := f.callAsSDK(chat("hi")); e.served.Load() != 3 || r.header.Get("X-Should-Retry") != "" {
			f.Errorf("%d tries, want 3; the last had the header %v", e.served.Load(), r.header)
		}
	})
}

func TestCrashingRequestIsNamedWithItsTenant(t *testing.T) {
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
	atBothDoors(t, "500", func(f *virtualFleet) {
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

func TestRefusalAfterCrashesSparesOtherRequests(t *testing.T) {
	inVirtualFleet(t, "500", func(f *virtualFleet) {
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
		f.want(f.ask(chatPath, fatal, "Authorization", "lab"), 200) // it only ran beside the request at fault
		c.answer(status(500))
		if r := f.ask(chatPath, fatal, "Authorization", "lab"); r.header.Get("X-Should-Retry") != "" {
			f.Errorf("a whole answer has not cleared the request: %v", r)
		}
	}, with(func(c *rigConfig) { c.Tenants = people{"lab": {Name: "lab"}, "shop": {Name: "shop"}} }))
}

// addCrashing adds an engine whose first request gets 500, as its health check does from then on.
func (f *virtualFleet) addCrashing(id string) *virtualEngine {
	e := f.add(id, chatAnswer)
	e.answer(func(w http.ResponseWriter, r *http.Request) {
		e.route("/health", status(500))
		status(500)(w, r)
	})
	return e
}

func TestOneEngineCountsOnceForEachCrash(t *testing.T) {
	inVirtualFleet(t, "500", func(f *virtualFleet) {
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

func TestOrdinary500RefusesNothing(t *testing.T) {
	atBothDoors(t, "500", func(f *virtualFleet) {
		f.add("a", status(500))
		f.add("b", status(500))
		f.add("c", status(500))
		for range 8 {
			f.wantRetryable(f.ask(chatPath, chat("odd")))
		}
	})
}

func TestFlushAfterAFailureIsNoCrashAndNoRestart(t *testing.T) {
	atBothDoors(t, "500", func(f *virtualFleet) {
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
	inVirtualFleet(t, "the first node", func(f *virtualFleet) {
		f.addCrashing("a")
		f.addCrashing("b")
		f.addCrashing("d")
		f.ask(chatPath, chat("fatal"))
		time.Sleep(20 * time.Second) // health checks find the crashed engines
		f.ask(chatPath, chat("fatal"))
	}, with(func(c *rigConfig) { c.ReportCrash = func(_ context.Context, sent []byte) { report = sent } }))
	inVirtualFleet(t, "its peer", func(f *virtualFleet) {
		for _, id := range []string{"a", "b", "d"} {
			f.add(id, status(500)).route("/health", status(500))
		}
		f.proxy.HandleCrashReport(report)
		f.want(f.ask(chatPath, chat("fatal")), 400, "request_crashed_engines")
	})
	inVirtualFleet(t, "a peer with other engines", func(f *virtualFleet) {
		f.add("c", chatAnswer)
		f.proxy.HandleCrashReport(bytes.ReplaceAll(report, []byte("true"), []byte("false"))) // it can't confirm the crashes
		f.want(f.ask(chatPath, chat("fatal")), 200)
	})
}

func TestEnginesThatWereDownBeforeRefuseNothing(t *testing.T) {
	atBothDoors(t, "500", func(f *virtualFleet) {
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

func (f *virtualFleet) wantRetryable(r reply) {
	f.Helper()
	if r.status < 500 || r.header.Get("X-Should-Retry") != "" {
		f.Errorf("got %v with the header %v, want an error that SDKs retry", r, r.header)
	}
}

func TestTwoEnginesThatGoDownRefuseNothing(t *testing.T) {
	inDiagnosedFleet(t, "a rollout", func(d *diagnosed) {
		d.addCrashing("a")
		d.addCrashing("b")
		d.wantRetryable(d.ask(chatPath, chat("hi")))
		d.add("c", chatAnswer)
		d.wantNone(20 * time.Second)
		d.want(d.ask(chatPath, chat("hi")), 200)
	})
}

func TestFailuresWithAnotherCauseRefuseNothing(t *testing.T) {
	for name, fail := range map[string]func(*virtualFleet, *virtualEngine) http.HandlerFunc{
		"lost hosts": func(_ *virtualFleet, e *virtualEngine) http.HandlerFunc {
			e.frozen.Store(true)
			return staysSilent
		},
		"removed and stopped": func(f *virtualFleet, e *virtualEngine) http.HandlerFunc {
			f.pool.Remove(e.id)
			e.route("/health", aborts)
			return aborts
		},
	} {
		inVirtualFleet(t, name, func(f *virtualFleet) {
			for i := range 4 {
				e := f.add("e"+strconv.Itoa(i), chatAnswer)
				e.answer(func(w http.ResponseWriter, r *http.Request) { fail(f, e)(w, r) })
				f.wantRetryable(f.ask(chatPath, chat("hi")))
			}
		}, with(func(c *rigConfig) { c.Attempts = 1 }))
	}
}

func TestEngineThatOutlivesItsOutagesRefusesNothing(t *testing.T) {
	inVirtualFleet(t, "500", func(f *virtualFleet) {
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

func TestHastyRepeatWaitsForTheThirdEngineToExit(t *testing.T) {
	inVirtualFleet(t, "500", func(f *virtualFleet) {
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

func TestPortsThatResetRequestsUnreadRefuseNothing(t *testing.T) {
	inVirtualFleet(t, "no server is behind them", func(f *virtualFleet) {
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
