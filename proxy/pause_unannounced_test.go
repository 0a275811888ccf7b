package proxy

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend"
)

// The trainer pauses the engine directly, and the engine's core answers only between two parts of the update.
func TestEngineThatSaysLateThatItIsPausedKeepsItsStreams(t *testing.T) {
	longtest.SkipIfShort(t)
	for name, c := range map[string]struct {
		part      time.Duration
		fullQueue bool
	}{
		"short parts":                     {20 * time.Second, false},
		"parts outlast each test request": {43 * time.Second, false},
		"a full queue":                    {20 * time.Second, true},
	} {
		inVirtualFleet(t, name, func(f *virtualFleet) {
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

// Without /ready, a pause can't be told from a hang.
func TestStoppedSGLangWithoutReadyKeepsItsRequestsAndGetsNoMore(t *testing.T) {
	longtest.SkipIfShort(t)
	inVirtualFleet(t, "plain health", func(f *virtualFleet) {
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
		inVirtualFleet(t, name, func(f *virtualFleet) {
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
