package proxy

import (
	"context"
	"io"
	"net/http"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"kvca/proxy/status/finding"
)

// envoyReset answers as a sidecar does whose connection to its engine has failed.
func envoyReset(reason string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set(serviceTimeHeader, "1") // as a data plane would add
		w.WriteHeader(http.StatusServiceUnavailable)
		io.WriteString(w, "upstream connect error or disconnect/reset before headers. reset reason: "+reason)
	}
}

// addAlike adds engines with one answer, and returns a function that counts their requests.
func (f *virtualFleet) addAlike(count int, answer http.HandlerFunc) (served func() int64) {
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

func TestErrorIsJudgedByTheWorkBeforeIt(t *testing.T) {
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
		inVirtualFleet(t, name, func(f *virtualFleet) {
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
		atBothDoors(t, name, func(f *virtualFleet) {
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

func TestEnginesThatAreDownBehindProxiesRefuseNothing(t *testing.T) {
	for name, down := range map[string]http.HandlerFunc{"nginx": status(502), "Envoy": delayed(time.Second, envoyReset("connection failure"))} {
		inVirtualFleet(t, name, func(f *virtualFleet) {
			for i := range 4 {
				f.add("e"+strconv.Itoa(i), down).route("/health", down)
			}
			for range 4 {
				f.wantRetryable(f.ask(chatPath, chat("hi")))
			}
		})
	}
}

func TestAllRequestsOfAnEngineThatDiesBehindAProxyMoveOn(t *testing.T) {
	inVirtualFleet(t, "more than the retry budget", func(f *virtualFleet) {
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

func TestTimeLimitOfAProxyIsNamed(t *testing.T) {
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

func TestRepeatAvoidsBackendsThatHaveFailedIt(t *testing.T) {
	for _, code := range []int{500, 503} {
		var report []byte
		var failed []string
		inVirtualFleet(t, "the first node "+strconv.Itoa(code), func(f *virtualFleet) {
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
			f.want(f.ask(chatPath, chat("odd")), code) // also when all have failed it
		}, with(func(c *rigConfig) {
			c.ReportCrash = func(_ context.Context, sent []byte) {
				if failed == nil {
					report = sent
				}
			}
		}))
		inVirtualFleet(t, "its peer "+strconv.Itoa(code), func(f *virtualFleet) {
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
	inVirtualFleet(t, "15 s", func(f *virtualFleet) {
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
