package proxy

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"kvca/bench/simtest/longtest"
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
