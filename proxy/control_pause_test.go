package proxy

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend"
	"kvca/proxy/backend/health"
	"kvca/proxy/request/local"
)

// updateTime is how long a weight update occupies an engine: four times the default of
// --lost-after.
const updateTime = 3 * time.Minute

// takeCommands makes the engine obey pause and update commands. The engine core does one thing at a
// time, so it reports whether it is paused only between updates.
func (s *scheduler) takeCommands() (update http.HandlerFunc) {
	var busy atomic.Bool
	update = func(http.ResponseWriter, *http.Request) {
		busy.Store(true)
		s.stopped.Store(true)
		time.Sleep(updateTime)
		s.stopped.Store(s.paused.Load())
		busy.Store(false)
	}
	s.route("/update_weights", update)
	s.route("/pause", func(http.ResponseWriter, *http.Request) { s.pause(true) })
	s.route("/resume", func(http.ResponseWriter, *http.Request) { s.pause(false) })
	s.route("/is_paused", func(w http.ResponseWriter, r *http.Request) {
		for busy.Load() && r.Context().Err() == nil {
			time.Sleep(100 * time.Millisecond)
		}
		fmt.Fprintf(w, `{"is_paused":%t}`, s.paused.Load())
	})
	return update
}

// command sends a control request to the node's admin API.
func (f *rig) command(path string) reply {
	client := &http.Client{Transport: &http.Transport{DialContext: f.dialFrom("operator"), DisableKeepAlives: true}}
	operator := rig{http: client}
	return operator.request(http.MethodPost, "http://admin"+path, "{}")
}

// beginStream starts a stream and returns when the engine has sent the first token. The rest of the
// stream arrives only while the scheduler runs.
func (f *rig) beginStream(s *scheduler) <-chan reply {
	api := streamAPIs["chat"]
	s.answer(api.sends(api.token, delayed(time.Second, s.scheduled(api.sends(api.ending, nil)))))
	begun := f.begin(api.path, api.body("begun"))
	time.Sleep(100 * time.Millisecond)
	return begun
}

func TestWeightUpdateEndsNoStream(t *testing.T) {
	longtest.SkipIfShort(t)
	for name, updates := range map[string]func(f *rig, s *scheduler, update http.HandlerFunc){
		"all through the gateway": func(f *rig, _ *scheduler, _ http.HandlerFunc) {
			f.want(f.command("/pause?mode=keep"), 200)
			f.wantReason("paused")
			f.want(f.command("/update_weights"), 200)
			f.want(f.command("/resume"), 200)
			f.wantReason("")
		},
		"without a pause": func(f *rig, _ *scheduler, _ http.HandlerFunc) {
			f.want(f.command("/update_weights"), 200)
		},
		"only the pause through the gateway": func(f *rig, s *scheduler, update http.HandlerFunc) {
			f.want(f.command("/pause?mode=keep"), 200)
			update(nil, nil)
			s.pause(false)
		},
		"a pause that the gateway has seen": func(_ *rig, s *scheduler, update http.HandlerFunc) {
			s.pause(true)
			time.Sleep(20 * time.Second)
			update(nil, nil)
			s.pause(false)
		},
		"a peer's update": func(f *rig, _ *scheduler, update http.HandlerFunc) {
			f.pool.Get("a").SetPeersEffect(health.Occupies)
			update(nil, nil)
			f.pool.Get("a").SetPeersEffect(health.NoEffect)
		},
		"a pause of a peer that then dies": func(f *rig, s *scheduler, update http.HandlerFunc) {
			s.pause(true)
			f.pool.Get("a").SetPeersEffect(health.Pauses)
			time.AfterFunc(time.Second, func() { f.pool.Get("a").SetPeersEffect(health.NoEffect) })
			update(nil, nil)
			s.pause(false)
		},
	} {
		viaHTTPAndPicker(t, name, func(f *rig) {
			f.openOperatorPorts()
			s := f.addScheduler((*scheduler).asVLLM)
			update := s.takeCommands()
			begun := f.beginStream(s)
			updates(f, s, update)
			f.want(<-begun, 200, "[DONE]")
			time.Sleep(5 * time.Second)
			f.wantReason("")
			if strings.Contains(f.log.String(), "WARN") {
				f.Errorf("the log warns:\n%s", f.log)
			}
		})
	}
}

func TestUpdateOfSGLangGetsNoTestRequest(t *testing.T) {
	inVirtualFleet(t, "sglang", func(f *rig) {
		f.openOperatorPorts()
		s := f.addScheduler((*scheduler).asSGLang)
		s.takeCommands()
		begun := f.beginStream(s)
		f.want(f.command("/update_weights"), 200)
		f.want(<-begun, 200, "[DONE]")
		if n := s.testRequests.Load(); n > 1 || s.latched.Load() {
			f.Errorf("%d test requests, and /ready fails: %t", n, s.latched.Load())
		}
	})
}

func TestHangIsDetectedAfterACommand(t *testing.T) {
	for name, commands := range map[string][]string{"a pause that is over": {"/pause?mode=keep", "/resume"}, "a pause that fails": {"/pause"}} {
		inVirtualFleet(t, name, func(f *rig) {
			f.openOperatorPorts()
			s := f.addScheduler((*scheduler).asVLLM)
			s.route("/pause", status(map[int]int{1: 500, 2: 200}[len(commands)]))
			s.route("/resume", status(200))
			s.route("/is_paused", staysSilent)
			begun := f.beginStream(s)
			s.stopped.Store(true)
			for _, path := range commands {
				f.command(path)
			}
			if r := <-begun; !r.has(200, "stream_broken") || r.took > stepLimit+10*time.Second {
				f.Error(r)
			}
			f.wantReason("stalled")
		})
	}
}

func TestPauseDoesNotReleaseQueuedSessions(t *testing.T) {
	longtest.SkipIfShort(t)
	inFullCache(t, "paused", 1<<20, func(c *fullCache) {
		c.engine.route("/v1/models", answersJSON(`{"data":[{"id":"m","owned_by":"vllm"}]}`))
		c.engine.route("/is_paused", answersJSON(`{"is_paused":true}`))
		time.Sleep(10 * time.Second)
		c.pool.Get("a").SuspectPause()
		time.Sleep(time.Second)
		c.wantReason("paused")
		waiting := c.session("usual", "new", "")
		time.Sleep(time.Minute)
		if len(waiting) > 0 {
			c.Errorf("the session was not held: %v", <-waiting)
			return
		}
		c.want(<-waiting, 200)
	})
}

// sendsComments writes an SSE comment on an idle stream every second, in two pieces.
func sendsComments(w http.ResponseWriter, r *http.Request) {
	for r.Context().Err() == nil {
		for _, piece := range []string{": keep", "-alive\n\n"} {
			time.Sleep(500 * time.Millisecond)
			io.WriteString(w, piece)
			w.(http.Flusher).Flush()
		}
	}
}

func TestKeepAliveCommentsDoNotHideAHang(t *testing.T) {
	longtest.SkipIfShort(t)
	api := streamAPIs["chat"]
	for name, c := range map[string]struct {
		kind   func(*scheduler)
		why    string
		within time.Duration
	}{
		"from the test request": {(*scheduler).asVLLM, "no progress", stepLimit + 10*time.Second},
		"from --stream-idle":    {nil, "--stream-idle", 11 * time.Minute},
	} {
		viaHTTPAndPicker(t, name, func(f *rig) {
			s := f.addScheduler(c.kind)
			s.answer(api.sends(api.token, sendsComments))
			s.stopped.Store(true)
			if r := f.ask(api.path, api.body("hi")); !r.has(200, "keep-alive", c.why) || r.took > c.within {
				f.Errorf("after %v: %.200q", r.took, r.text[max(len(r.text)-200, 0):])
			}
		})
	}
}

func TestFullQueueDoesNotHideAHang(t *testing.T) {
	const busy = "The engine is currently busy. Please try again later."
	api := streamAPIs["chat"]
	inVirtualFleet(t, "vllm", func(f *rig) {
		s := f.addScheduler((*scheduler).asVLLM)
		s.stopped.Store(true)
		queued := f.begin(chatPath, chat("queued"))
		s.route("/v1/completions", answers(503, "application/json", `{"error":{"message":"`+busy+`"}}`))
		s.answer(api.sends(fmt.Sprintf(api.failure, 503, "busy", busy), nil))
		for range 55 {
			f.want(f.ask(api.path, api.body("refused")), 200, busy)
			time.Sleep(time.Second)
		}
		f.wantReason("stalled")
		f.add("b", chatAnswer)
		if r := <-queued; r.backend != "b" {
			f.Error(r)
		}
	})
}

const pausedText = "Generation is paused. Please retry after it resumes."

func TestErrorEventBeforeOutputIsRetriedElsewhere(t *testing.T) {
	for name, c := range map[string]struct {
		api     string
		code    int
		message string
		moves   bool
		errors  int64
	}{
		"a pause":                {"chat", 503, pausedText, true, 0},
		"a pause without a code": {"messages", 0, pausedText, true, 0},
		"a pause of a response":  {"responses", 0, pausedText, true, 0},
		"502":                    {"chat", 502, "no", true, 1},
		"503":                    {"chat", 503, "no", true, 1},
		"504":                    {"chat", 504, "no", true, 1},
		"500":                    {"chat", 500, "no", true, 1},
		"400":                    {"chat", 400, "no", false, 0},
	} {
		inVirtualFleet(t, name, func(f *rig) {
			api := streamAPIs[c.api]
			f.add("a", delayed(time.Second, api.sends(api.opening+fmt.Sprintf(api.failure, c.code, "error", c.message), nil)))
			done := f.begin(api.path, api.body("hi"))
			f.add("b", api.sends(api.whole(), nil))
			if r := <-done; (r.text == api.whole()) != c.moves {
				f.Errorf("%v, want it to move: %t", r, c.moves)
			}
			if minute, _ := f.proxy.backendStats.LastMinute(); new(minute["a"]).Figures().Errors != c.errors {
				f.Errorf("%+v, want %d errors", new(minute["a"]).Figures(), c.errors)
			}
		})
	}
}

func TestPausedErrorTriggersACheckOfThePauseState(t *testing.T) {
	longtest.SkipIfShort(t)
	api := streamAPIs["chat"]
	for _, reason := range []string{"paused", ""} {
		viaHTTPAndPicker(t, "reason "+reason, func(f *rig) {
			s := f.addScheduler((*scheduler).asVLLM)
			s.pause(reason != "")
			s.answer(api.sends(fmt.Sprintf(api.failure, 503, "error", pausedText), nil))
			f.want(f.ask(api.path, api.body("hi")), 200, pausedText)
			time.Sleep(time.Second)
			f.wantReason(reason)
			s.pause(false)
			time.Sleep(3 * time.Second)
			f.wantReason("")
		})
	}
}

func TestResumeReturnsWhenAllNodesSeeTheEngineInService(t *testing.T) {
	var peerKnows time.Time
	var message []byte
	inVirtualFleet(t, "", func(f *rig) {
		f.openOperatorPorts()
		s := f.addScheduler((*scheduler).asVLLM)
		s.takeCommands()
		peerKnows = time.Now().Add(time.Second)
		if r := f.command("/resume"); r.status != 200 || r.took < time.Second || r.took >= local.MaxResumeWait {
			f.Errorf("%v, want it when the peer knows", r)
		}
		f.pool.Get("a").SetPeersEffect(health.Pauses) // this node now acts as the peer
		knew := f.proxy.HandleAbort(message)
		time.Sleep(700 * time.Millisecond) // an idle backend is checked every 0.5 s
		if knew || !f.proxy.HandleAbort(message) {
			f.Errorf("a peer confirms at once: %t; want it to confirm after its check", knew)
		}
	}, with(func(c *rigConfig) {
		c.AbortAtPeers = func(_ context.Context, m []byte) []string {
			if message = m; time.Now().Before(peerKnows) {
				return []string{"gw-2"}
			}
			return nil
		}
	}))
}

// The trainer pauses the engine directly, and the engine core answers /is_paused only between two
// parts of the update.
func TestEngineThatReportsItsPauseLateKeepsItsStreams(t *testing.T) {
	longtest.SkipIfShort(t)
	for name, c := range map[string]struct {
		part      time.Duration
		fullQueue bool
	}{
		"short parts":                     {20 * time.Second, false},
		"parts outlast each test request": {43 * time.Second, false},
		"a full queue":                    {20 * time.Second, true},
	} {
		inVirtualFleet(t, name, func(f *rig) {
			s := f.addScheduler((*scheduler).asVLLM)
			if c.fullQueue {
				s.route("/v1/completions", answers(503, "application/json", `{"error":{"message":"The engine is currently busy."}}`))
			}
			begun := f.beginStream(s)
			s.pause(true)
			pausedAt := time.Now()
			s.route("/is_paused", func(w http.ResponseWriter, _ *http.Request) {
				if s.paused.Load() {
					time.Sleep(c.part - time.Since(pausedAt)%c.part)
				}
				fmt.Fprintf(w, `{"is_paused":%t}`, s.paused.Load())
			})
			time.Sleep(2 * c.part)
			f.wantReason("paused")
			time.Sleep(c.part)
			s.pause(false)
			f.want(<-begun, 200, "[DONE]")
			time.Sleep(5 * time.Second)
			f.wantReason("")
			if strings.Contains(f.log.String(), "WARN") {
				f.Errorf("the log warns:\n%s", f.log)
			}
		})
	}
}

// Without /ready, the gateway cannot distinguish a pause from a hang.
func TestStoppedSGLangWithoutReadyKeepsItsRequestsAndGetsNoMore(t *testing.T) {
	longtest.SkipIfShort(t)
	inVirtualFleet(t, "plain health", func(f *rig) {
		s := f.addScheduler(func(s *scheduler) {
			s.asSGLang()
			s.route("/ready", http.NotFound)
		})
		begun := f.beginStream(s)
		s.stopped.Store(true)
		time.Sleep(time.Minute)
		f.wantReason("stalled")
		s.stopped.Store(false)
		f.want(<-begun, 200, "[DONE]")
		time.Sleep(5 * time.Second)
		f.wantReason("")
	})
}

// prime-rl adds a /pause to a vLLM without /is_paused, and updates the engines directly.
func TestRequestsLeaveAStoppedEngineOnlyForOneThatWorks(t *testing.T) {
	longtest.SkipIfShort(t)
	for name, c := range map[string]struct {
		pauseStatus int
		other       string
		moves, cuts bool
	}{
		"an update of both":           {405, "stopped", false, false},
		"an update, the other idle":   {405, "idle", false, false},
		"a hang of a trainer's vLLM":  {405, "working", true, true},
		"a hang beside an idle vLLM":  {404, "idle", true, true},
		"a hang beside a hanging one": {404, "stopped", false, true},
	} {
		inVirtualFleet(t, name, func(f *rig) {
			withoutIsPaused := func(s *scheduler) {
				s.asVLLM()
				s.route("/is_paused", http.NotFound)
				s.route("/pause", status(c.pauseStatus))
			}
			a := f.addScheduler(withoutIsPaused)
			begun := f.beginStream(a)
			a.answer(a.scheduled(chatAnswer))
			a.stopped.Store(true)
			waiting := f.begin(chatPath, chat("rollout"))
			time.Sleep(time.Second)

			b := &scheduler{virtualEngine: f.start("b", nil)}
			withoutIsPaused(b)
			var moved atomic.Bool
			b.answer(func(w http.ResponseWriter, r *http.Request) {
				body, _ := io.ReadAll(r.Body)
				moved.Store(moved.Load() || strings.Contains(string(body), "rollout"))
				b.scheduled(chatAnswer)(w, r)
			})
			b.stopped.Store(c.other == "stopped")
			f.register(backend.Config{ID: "b"})
			time.Sleep(3 * time.Second)
			var others []<-chan reply
			for i := range int(stepLimit/(4*time.Second)) + 5 {
				if c.other == "working" {
					b.tokens.Add(1)
				}
				if c.other == "stopped" && i == 0 {
					others = append(others, f.begin(chatPath, chat("other")))
				}
				time.Sleep(4 * time.Second)
			}
			a.stopped.Store(false)
			b.stopped.Store(false)
			for _, done := range append(others, waiting) {
				f.want(<-done, 200)
			}
			if isCut := !(<-begun).has(200, "[DONE]"); moved.Load() != c.moves || isCut != c.cuts {
				f.Errorf("the waiting request moved: %t, the stream was cut: %t", moved.Load(), isCut)
			}
		})
	}
}
