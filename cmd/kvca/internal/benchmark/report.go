package benchmark

import (
	"slices"

	"kvca/bench/load"
)

// Report is the result of a run, and the JSON of `kvca bench --json`. A figure that is unknown is nil.
type Report struct {
	// Verdict is on KVCA: better, worse or undecided.
	Verdict string  `json:"verdict"`
	Change  *Change `json:"answer_change"`
	// RoundRatios has KVCA's mean answer time over the other side's, for each round that was judged.
	RoundRatios []float64 `json:"round_ratios"`
	Interrupted bool      `json:"interrupted"`
	Warnings    []string  `json:"warnings"`
	// Outage says which engine or side went out of service. That ends a run without a verdict.
	Outage string `json:"outage,omitempty"`
	// EnginesDiffer says that the other side did not use exactly the listed engines. There is no verdict then.
	EnginesDiffer bool `json:"engines_differ,omitempty"`
	// Sides begins with KVCA.
	Sides [2]Side `json:"sides"`
	// HitsFrom is counters or answers, or empty if neither has the hits.
	HitsFrom string `json:"hits_from,omitempty"`

	// Version is KVCA's, and Config the name of its configuration file. The caller sets both.
	Config    string        `json:"config,omitempty"`
	Version   string        `json:"version"`
	Model     string        `json:"model"`
	Load      string        `json:"load"`
	Engines   []EngineCheck `json:"engines"`
	PlanFlags string        `json:"plan_flags"`
}

// Side has one side's figures. Times are in seconds, and of the answered requests.
type Side struct {
	Name string `json:"name"`
	// Requests includes Failed, which includes Unfinished.
	Requests   int `json:"requests"`
	Failed     int `json:"failed"`
	Unfinished int `json:"unfinished"`
	// Answer and TPOT are means.
	Answer    *float64 `json:"answer_s"`
	AnswerP90 *float64 `json:"answer_p90_s"`
	TTFT      struct {
		P50 *float64 `json:"p50"`
		P90 *float64 `json:"p90"`
	} `json:"ttft_s"`
	TPOT       *float64 `json:"tpot_s"`
	AnswerRate *float64 `json:"answers_per_s"`
	OutputRate *float64 `json:"output_tokens_per_s"`
	// HitRate is the share of prompt tokens that came from a cache, from 0 to 1.
	HitRate *float64 `json:"hit_rate"`
}

func (s Side) failedShare() float64 { return float64(s.Failed) / float64(max(s.Requests, 1)) }

// comparableRounds leaves out an incomplete round, unless there is no other.
func comparableRounds(rounds []round) []round {
	if last := len(rounds) - 1; last > 0 && !rounds[last].isComplete() {
		return rounds[:last]
	}
	return rounds
}

// judge sets the figures and the verdict. It reads Engines and Outage.
func (r *Report) judge(rounds []round) {
	r.RoundRatios = []float64{}
	for _, round := range rounds {
		if ratio, ok := round.timeRatio(); ok {
			r.RoundRatios = append(r.RoundRatios, ratio)
		}
	}
	r.HitsFrom = r.hitSource(rounds)
	for i := range r.Sides {
		seen, counted := sumOf(rounds, i), countsOf(rounds, i).total
		r.Sides[i] = sideOf(rounds[0][i].side, seen)
		switch r.HitsFrom {
		case fromCounters:
			r.Sides[i].HitRate = ratio(counted.Hits, counted.Queries)
		case fromAnswers:
			r.Sides[i].HitRate = ratio(float64(seen.cached), float64(seen.prompt))
		}
	}
	switch change := changeOf(r.RoundRatios); {
	case r.Outage != "" || change == nil: // a run that was cut short may leave any engine unused
	case engineUseOf(sumOf(rounds, 1), countsOf(rounds, 1)).differsFromList():
		r.EnginesDiffer = true
	default:
		r.Change = change
	}
	r.Verdict = verdictOf(r.Change, r.Sides[0], r.Sides[1])
}

// hitSource is the same for both sides, so that they are measured alike.
func (r *Report) hitSource(rounds []round) string {
	switch {
	case !countsOf(rounds, 0).lacksHits && !countsOf(rounds, 1).lacksHits:
		return fromCounters
	case !slices.ContainsFunc(r.Engines, func(e EngineCheck) bool { return e.HitsFrom != fromAnswers }):
		return fromAnswers
	}
	return ""
}

func sideOf(name string, s *sums) Side {
	side := Side{
		Name: name, Requests: s.answered + s.failed, Failed: s.failed, Unfinished: s.unfinished,
		Answer:     ratio(s.answerTime.Seconds(), float64(s.answered)),
		AnswerP90:  quantile(&s.answerTimes, 0.9),
		TPOT:       ratio(s.decodeTime.Seconds(), float64(s.output-s.answered)),
		AnswerRate: ratio(float64(s.answered), s.elapsed.Seconds()),
		OutputRate: ratio(float64(s.output), s.elapsed.Seconds()),
	}
	side.TTFT.P50, side.TTFT.P90 = quantile(&s.ttft, 0.5), quantile(&s.ttft, 0.9)
	return side
}

func quantile(h *load.Histogram, q float64) *float64 {
	if h.Count() == 0 {
		return nil
	}
	return new(h.Quantile(q).Seconds())
}
