package plan

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"kvca/bench/sim"
	"kvca/bench/sim/recording"
	"kvca/internal/quantile"
)

// Figures summarize a recording or a run. Times are in seconds.
type Figures struct {
	// HitRate is the cached share of the prompt tokens, and ComputedTokens the rest.
	HitRate        float64 `json:"hit_rate"`
	ComputedTokens int     `json:"computed_tokens"`
	// TierHitRate is the share of the prompt tokens that came from a CPU tier. Only a simulation
	// knows it.
	TierHitRate float64 `json:"tier_hit_rate,omitempty"`
	// These are 0 if no response was streamed.
	TTFTMean float64 `json:"ttft_mean_s"`
	TTFTP90  float64 `json:"ttft_p90_s"`
	TPOTP90  float64 `json:"tpot_p90_s"`
	// AnswerMean is the mean end-to-end latency.
	AnswerMean float64 `json:"answer_mean_s"`
}

// warmUpShare is the initial fraction of the requests that all figures ignore, because simulated
// engines start idle and the recorded ones did not.
const warmUpShare = 0.1

// answers are responses in arrival order, without the warm-up.
type answers []sim.Answer

// afterWarmUp sorts all by arrival, and drops the warm-up.
func afterWarmUp(all []sim.Answer) answers {
	slices.SortStableFunc(all, func(a, b sim.Answer) int { return cmp.Compare(a.Arrived, b.Arrived) })
	return all[int(warmUpShare*float64(len(all))):]
}

func recorded(lines []*recording.Line) answers { return afterWarmUp(answersOf(lines)) }

// answersOf converts all lines into responses. The first one arrives at time 0. Backend is the
// line's Engine.
func answersOf(lines []*recording.Line) []sim.Answer {
	all := make([]sim.Answer, len(lines))
	for i, l := range lines {
		all[i] = sim.Answer{
			Arrived: recording.Millis(float64(l.Timestamp - lines[0].Timestamp)), TTFT: recording.Millis(l.TTFT), Duration: recording.Millis(l.Duration),
			PromptTokens: l.Input, CachedTokens: l.Cached, OutputTokens: l.Output, Waited: l.After != 0 && l.Unanswered == "",
			Backend: l.Engine,
		}
	}
	return all
}

// Progress counts the work that is done so far. Any goroutine may read it.
type Progress struct {
	// Lines are the lines of the file that were read.
	Lines atomic.Int64
	// Runs counts the simulations of a fleet, and Requests counts the responses in all of them.
	Runs, Requests atomic.Int64
	// Setups is the number of setups that the plan compares, and SetupsDone the number that it has
	// sized.
	Setups, SetupsDone atomic.Int64
}

// simulator runs simulations and keeps the first error. After an error, every run returns no
// responses.
type simulator struct {
	ctx      context.Context
	progress *Progress
	err      error
	// promptTokens counts the prompt tokens of all runs, which largely determine their CPU time.
	promptTokens int
}

func (s *simulator) run(cfg sim.Config, w workload) answers { return afterWarmUp(s.runWhole(cfg, w)) }

// runWhole returns the responses to all of the workload's requests, in order of completion.
func (s *simulator) runWhole(cfg sim.Config, w workload) []sim.Answer {
	all, _ := s.runUntil(cfg, w, func(sim.Answer) bool { return false })
	return all
}

// runUntil is like runWhole, but stops early once isEnough returns true. isEnough is called with
// each of the workload's responses.
func (s *simulator) runUntil(cfg sim.Config, w workload, isEnough func(sim.Answer) bool) (all []sim.Answer, isStopped bool) {
	if s.err != nil {
		return nil, false
	}
	ctx, stop := context.WithCancel(s.ctx)
	defer stop()
	t, warmUp := w.withWarmUp()
	all = make([]sim.Answer, 0, t.Requests())
	cfg.OnAnswer = func(a sim.Answer) {
		all = append(all, a)
		s.promptTokens += a.PromptTokens
		s.progress.Requests.Add(1)
		if len(all) > warmUp && isEnough(a) {
			isStopped = true
			stop()
		}
	}
	switch result, err := sim.Run(ctx, cfg, t); {
	case isStopped:
	case err != nil:
		s.err = err
	case result.Failed > 0:
		s.err = fmt.Errorf("%d requests failed on %d simulated engines", result.Failed, cfg.Backends)
	}
	s.progress.Runs.Add(1)
	return all[min(warmUp, len(all)):], isStopped
}

// lateAnswers counts the responses of a run that exceed the p90 latency targets.
type lateAnswers struct {
	ttft, tpot float64 // in seconds; a tpot of 0 is no target
	requests   int     // of the whole run
	answered   int
	// warmAt is the time at which the warm-up's number of requests had ended. Every later arrival
	// is certain to be past the warm-up.
	warmAt             time.Duration
	lateTTFT, lateTPOT int
}

// add counts the next response, and reports whether the run is now certain to miss a target.
func (l *lateAnswers) add(a sim.Answer) (hasMissed bool) {
	warmUp := int(warmUpShare * float64(l.requests))
	l.answered++
	if l.answered <= warmUp {
		l.warmAt = a.Arrived + a.Duration
	}
	if a.Arrived <= l.warmAt {
		return false
	}
	if ttft(a) > l.ttft {
		l.lateTTFT++
	}
	if l.tpot > 0 && a.TTFT > 0 && a.OutputTokens > 1 && tpot(a) > l.tpot {
		l.lateTPOT++
	}
	return max(l.lateTTFT, l.lateTPOT) > (l.requests-warmUp)/10+1
}

func computed(a sim.Answer) float64 { return float64(a.PromptTokens - a.CachedTokens) }
func ttft(a sim.Answer) float64     { return a.TTFT.Seconds() }
func duration(a sim.Answer) float64 { return a.Duration.Seconds() }
func arrival(a sim.Answer) float64  { return a.Arrived.Seconds() }
func end(a sim.Answer) float64      { return (a.Arrived + a.Duration).Seconds() }

// tpot returns the time per output token. The response must be streamed and have more than one
// token.
func tpot(a sim.Answer) float64 { return (a.Duration - a.TTFT).Seconds() / float64(a.OutputTokens-1) }

func (all answers) where(holds func(sim.Answer) bool) answers {
	return slices.DeleteFunc(slices.Clone(all), func(a sim.Answer) bool { return !holds(a) })
}

func (all answers) streamed() answers {
	return all.where(func(a sim.Answer) bool { return a.TTFT > 0 })
}

// decoded returns the streamed responses of more than one token.
func (all answers) decoded() answers {
	return all.where(func(a sim.Answer) bool { return a.TTFT > 0 && a.OutputTokens > 1 })
}

// quantile returns 0 if there are no responses.
func (all answers) quantile(q float64, of func(sim.Answer) float64) float64 {
	return quantile.Of(all, q, of)
}

// mean returns 0 if there are no responses.
func (all answers) mean(of func(sim.Answer) float64) (mean float64) {
	for _, a := range all {
		mean += of(a) / float64(len(all))
	}
	return mean
}

func (all answers) figures() Figures {
	streamed := all.streamed()
	f := Figures{
		TTFTMean: streamed.mean(ttft), TTFTP90: streamed.quantile(0.9, ttft), TPOTP90: all.decoded().quantile(0.9, tpot),
		AnswerMean: all.mean(duration),
	}
	cached := 0
	for _, a := range all {
		cached += a.CachedTokens
		f.ComputedTokens += int(computed(a))
	}
	f.HitRate = float64(cached) / float64(max(cached+f.ComputedTokens, 1))
	f.TierHitRate = all.mean(loadedTokens) / max(all.mean(promptTokens), 1)
	return f
}
