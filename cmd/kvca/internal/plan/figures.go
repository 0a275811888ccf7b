package plan

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"kvca/bench/sim"
	"kvca/bench/trace"
	"kvca/cmd/kvca/internal/recording"
)

// warmUpShare is the part of the requests that no figure counts: simulated caches start empty, and the
// recorded ones did not.
const warmUpShare = 0.1

// Figures sum up a recording or a run.
type Figures struct {
	// HitRate is the cached share of the prompt tokens, and ComputedTokens the rest.
	HitRate        float64 `json:"hit_rate"`
	ComputedTokens int     `json:"computed_tokens"`
	// Times to the first token are in seconds, 0 if nothing was streamed.
	TTFTMean float64 `json:"ttft_mean_s"`
	TTFTP90  float64 `json:"ttft_p90_s"`
}

// answers are in the order of arrival, and lack the warm-up.
type answers []sim.Answer

func afterWarmUp(all []sim.Answer) answers {
	slices.SortStableFunc(all, func(a, b sim.Answer) int { return cmp.Compare(a.Arrived, b.Arrived) })
	return all[int(warmUpShare*float64(len(all))):]
}

func recorded(lines []*recording.Line) answers {
	all := make([]sim.Answer, len(lines))
	for i, l := range lines {
		all[i] = sim.Answer{
			Arrived: millis(float64(l.Timestamp)), TTFT: millis(l.TTFT), Duration: millis(l.Duration),
			PromptTokens: l.Input, CachedTokens: l.Cached, OutputTokens: l.Output,
		}
	}
	return afterWarmUp(all)
}

// simulator makes runs until one fails. After that, each has no answers.
type simulator struct {
	ctx context.Context
	err error
}

func (s *simulator) run(cfg sim.Config, t *trace.Trace) answers {
	if s.err != nil {
		return nil
	}
	all := make([]sim.Answer, 0, t.Requests())
	cfg.OnAnswer = func(a sim.Answer) { all = append(all, a) }
	var result *sim.Result
	if result, s.err = sim.Run(s.ctx, cfg, t); s.err == nil && result.Failed > 0 {
		s.err = fmt.Errorf("%d requests failed on %d simulated engines", result.Failed, cfg.Backends)
	}
	return afterWarmUp(all)
}

func computed(a sim.Answer) float64 { return float64(a.PromptTokens - a.CachedTokens) }
func ttft(a sim.Answer) float64     { return a.TTFT.Seconds() }

func (all answers) streamed() answers {
	return slices.DeleteFunc(slices.Clone(all), func(a sim.Answer) bool { return a.TTFT == 0 })
}

// quantile is 0 without answers.
func (all answers) quantile(q float64, of func(sim.Answer) float64) float64 {
	values := make([]float64, max(len(all), 1))
	for i, a := range all {
		values[i] = of(a)
	}
	slices.Sort(values)
	return values[int(q*float64(len(values)-1))]
}

func (all answers) figures() (f Figures) {
	cached, streamed := 0, all.streamed()
	for _, a := range all {
		cached += a.CachedTokens
		f.ComputedTokens += int(computed(a))
	}
	for _, a := range streamed {
		f.TTFTMean += ttft(a) / float64(len(streamed))
	}
	f.HitRate, f.TTFTP90 = float64(cached)/float64(max(cached+f.ComputedTokens, 1)), streamed.quantile(0.9, ttft)
	return f
}
