package load

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"sync/atomic"
	"time"
)

// SchedulerState says whether a fake backend computes. Its health check, model list and metrics answer
// in every state, as vLLM's do.
type SchedulerState string

// The states of a scheduler.
const (
	// Running computes.
	Running SchedulerState = "running"
	// Asleep finishes the answers that have begun, and holds all other requests. Its metrics say so.
	Asleep SchedulerState = "asleep"
	// Hung computes nothing.
	Hung SchedulerState = "hung"
)

// schedulerPoll is the time between two looks of a request at a scheduler that stands still.
const schedulerPoll = 20 * time.Millisecond

// scheduler is what a fake backend has of an engine's scheduler.
type scheduler struct {
	asleep, hung atomic.Bool
	tokens       atomic.Int64 // one for each step of a request
}

// step returns when the scheduler computes a token of a request, and false if its client has left first.
func (s *scheduler) step(ctx context.Context, first bool) bool {
	for s.hung.Load() || first && s.asleep.Load() {
		if Sleep(ctx, schedulerPoll) != nil {
			return false
		}
	}
	s.tokens.Add(1)
	return true
}

// setState is the switch: POST /fake/scheduler?state=hung.
func (s *scheduler) setState(w http.ResponseWriter, r *http.Request) {
	state := SchedulerState(r.URL.Query().Get("state"))
	if state != Running && state != Asleep && state != Hung {
		http.Error(w, fmt.Sprintf("state %q is unknown, want running, asleep or hung", state), http.StatusBadRequest)
		return
	}
	s.asleep.Store(state == Asleep)
	s.hung.Store(state == Hung)
}

func (s *scheduler) writeMetrics(w io.Writer, model string) {
	awake := 1
	if s.asleep.Load() {
		awake = 0
	}
	_, _ = fmt.Fprintf(w, "# TYPE vllm:generation_tokens_total counter\nvllm:generation_tokens_total{model_name=%q} %d\n"+
		"# TYPE vllm:engine_sleep_state gauge\nvllm:engine_sleep_state{sleep_state=\"awake\"} %d\n"+
		"vllm:engine_sleep_state{sleep_state=\"weights_offloaded\"} %d\n", model, s.tokens.Load(), awake, 1-awake)
}

// complete answers /v1/completions with one token, which is all that a gateway's canary asks for.
func (b *fakeBackend) complete(w http.ResponseWriter, r *http.Request) {
	_, _ = io.Copy(io.Discard, http.MaxBytesReader(w, r.Body, b.cfg.MaxBodyBytes))
	if b.scheduler.step(r.Context(), true) {
		w.Header().Set("Content-Type", "application/json")
		_, _ = fmt.Fprintf(w, `{"object":"text_completion","model":%q,"choices":[{"index":0,"text":".","finish_reason":"length"}]}`, b.cfg.Model)
	}
}
