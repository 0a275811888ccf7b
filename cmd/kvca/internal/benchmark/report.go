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
	// AnswersDiffer says that the sides' answers differ in length. There is no verdict then.
	AnswersDiffer bool `json:"answers_differ,omitempty"`
	// Sides begins with KVCA.
	Sides [2]Side `json:"sides"`
	// HitsFrom is counters or answers, or empty if neither has the hits.
	HitsFrom string `json:"hits_from,omitempty"`

	Setup
	// Nodes is the size of KVCA's cluster.
	Nodes int `json:"nodes"`
	// Duration is the bound of the whole run in seconds, as given or announced.
	Duration  float64       `json:"duration_s"`
	Model     string        `json:"model"`
	Load      string        `json:"load"`
	Engines   []EngineCheck `json:"engines"`
	PlanFlags string        `json:"plan_flags"`
}

// Setup describes KVCA's side. The caller of Run sets it.
type Setup struct {
	Version string `json:"version"`
	// Config is the name of the configuration file, and IgnoredConfig has those of its keys that had no effect.
	Config        string   `json:"config,omitempty"`
	IgnoredConfig []string `json:"ignored_config,omitempty"`
	// ServeFlags are the flags of `kvca serve` that the workload chose.
	ServeFlags string `json:"serve_flags,omitempty"`
	// ReplacedFlags are those that the workload would have chosen, if Config did not set their options.
	ReplacedFlags string `json:"replaced_flags,omitempty"`
}

// Batch has the figures of the batch that ran beside one side's chats.
type Batch struct {
	// Requests includes Failed.
	Requests int `json:"requests"`
	Failed   int `json:"failed"`
	// PromptRate is in tokens a second, while chats began.
	PromptRate *float64 `json:"prompt_tokens_per_s"`
	// Elapsed is the mean of the seconds that a round's whole batch took. It is nil if the round was cut short.
	Elapsed *float64 `json:"elapsed_s"`
}

// batchOf returns the zero value if the side has played no batch.
func batchOf(rounds []round, side int) Batch {
	var s sums
	var tokens, window float64
	for _, r := range rounds {
		s.merge(&r[side].batch)
		tokens += float64(r[side].windowTokens.Load())
		window += r[side].window.Seconds()
	}
	if window == 0 {
		return Batch{}
	}
	batch := Batch{Requests: s.answered + s.failed, Failed: s.failed, PromptRate: ratio(tokens, window)}
	if rounds[len(rounds)-1][side].complete {
		batch.Elapsed = ratio(s.elapsed.Seconds(), float64(len(rounds)))
	}
	return batch
}

// Side has one side's figures. Times are in seconds, and of the answered requests. Only HitRate and Batch
// include a batch.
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
	// AnswerTokens is the mean length of an answer.
	AnswerTokens *float64 `json:"answer_tokens"`
	Batch        Batch    `json:"batch,omitzero"`
}

func (s Side) failedShare() float64 {
	return max(float64(s.Failed)/float64(max(s.Requests, 1)), float64(s.Batch.Failed)/float64(max(s.Batch.Requests, 1)))
}

// comparableRounds leaves out an incomplete round, unless there is no other.
func comparableRounds(rounds []round) []round {
	if last := len(rounds) - 1; last > 0 && !rounds[last].isComplete() {
		return rounds[:last]
	}
	return rounds
}

// judge sets the figures and the verdict. It reads Engines and Outage.
func (r *Report) judge(rounds []round) {
	r.RoundRatios = timeRatios(rounds)
	r.HitsFrom = r.hitSource(rounds)
	for i := range r.Sides {
		seen, counted := sumWithBatch(rounds, i), countsOf(rounds, i).total
		r.Sides[i] = sideOf(rounds[0][i].side, sumOf(rounds, i))
		r.Sides[i].Batch = batchOf(rounds, i)
		switch r.HitsFrom {
		case fromCounters:
			r.Sides[i].HitRate = ratio(counted.Hits, counted.Queries)
		case fromAnswers:
			r.Sides[i].HitRate = ratio(float64(seen.cached), float64(seen.prompt))
		}
	}
	switch change := changeOf(r.RoundRatios); {
	case r.Outage != "" || change == nil: // a run that was cut short may leave any engine unused
	case engineUseOf(sumWithBatch(rounds, 1), countsOf(rounds, 1)).differsFromList():
		r.EnginesDiffer = true
	case answersDiffer(sumOf(rounds, 0), sumOf(rounds, 1)):
		r.AnswersDiffer = true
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
		Answer:       ratio(s.answerTime.Seconds(), float64(s.answered)),
		AnswerTokens: ratio(float64(s.output), float64(s.answered)),
		AnswerP90:    quantile(&s.answerTimes, 0.9),
		TPOT:         ratio(s.decodeTime.Seconds(), float64(s.output-s.answered)),
		AnswerRate:   ratio(float64(s.answered), s.elapsed.Seconds()),
		OutputRate:   ratio(float64(s.output), s.elapsed.Seconds()),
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
