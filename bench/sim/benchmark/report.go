package benchmark

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"kvca/bench/sim/load"
	"kvca/proxy/backend"
)

// Report is the result of a run, and the JSON of `kvca bench --json`. A figure that is unknown is
// nil.
type Report struct {
	// Verdict is on KVCA: better, worse or undecided.
	Verdict string  `json:"verdict"`
	Change  *Change `json:"answer_change"`
	// RoundRatios has the ratio of KVCA's mean end-to-end latency to the other side's, for each
	// round that was judged.
	RoundRatios []float64 `json:"round_ratios"`
	Interrupted bool      `json:"interrupted"`
	Warnings    []string  `json:"warnings"`
	// Outage says which engine or side went out of service. That ends a run without a verdict.
	Outage string `json:"outage,omitempty"`
	// EnginesDiffer says that the other side did not use exactly the listed engines. There is no
	// verdict then.
	EnginesDiffer bool `json:"engines_differ,omitempty"`
	// AnswersDiffer says that the sides' responses differ in length. There is no verdict then.
	AnswersDiffer bool `json:"answers_differ,omitempty"`
	// Sides begins with KVCA.
	Sides [2]Side `json:"sides"`
	// HitsFrom is the source of the hit rates: "counters" or "answers" (the responses' usage), or
	// empty if neither has them.
	HitsFrom string `json:"hits_from,omitempty"`

	Setup
	// Nodes is the size of KVCA's cluster.
	Nodes int `json:"nodes"`
	// Duration is the time limit of the whole run in seconds, as given or by default.
	Duration  float64       `json:"duration_s"`
	Model     string        `json:"model"`
	Load      string        `json:"load"`
	Engines   []EngineCheck `json:"engines"`
	PlanFlags string        `json:"plan_flags"`
}

// Setup describes KVCA's side. The caller of Run sets it.
type Setup struct {
	Version string `json:"version"`
	// Config is the name of the configuration file, and IgnoredConfig has all of its keys that had
	// no effect.
	Config        string   `json:"config,omitempty"`
	IgnoredConfig []string `json:"ignored_config,omitempty"`
	// ServeFlags are the flags of `kvca serve` that the workload chose.
	ServeFlags string `json:"serve_flags,omitempty"`
	// ReplacedFlags are those that the workload would have chosen, if Config did not set their
	// options.
	ReplacedFlags string `json:"replaced_flags,omitempty"`
}

// Batch has the figures of the batch that ran concurrently with one side's chats.
type Batch struct {
	// Requests includes Failed.
	Requests int `json:"requests"`
	Failed   int `json:"failed"`
	// PromptRate is the batch's prompt tokens per second, during the period in which chats started.
	PromptRate *float64 `json:"prompt_tokens_per_s"`
	// Elapsed is the mean of the seconds that a round's whole batch took. It is nil if the round
	// was cut short.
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

// Side has one side's figures. Times are in seconds, and cover only successful requests. Only
// HitRate and Batch include a batch.
type Side struct {
	Name string `json:"name"`
	// Requests includes Failed, which includes Unfinished.
	Requests   int `json:"requests"`
	Failed     int `json:"failed"`
	Unfinished int `json:"unfinished"`
	// Answer is the mean end-to-end latency. TPOT is a mean too.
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
	// AnswerTokens is the mean length of a response.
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

// hitSource returns the source of the hit rates. It is the same for both sides, so that they are
// measured alike.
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
		AnswerP90:    quantileSeconds(&s.answerTimes, 0.9),
		TPOT:         ratio(s.decodeTime.Seconds(), float64(s.output-s.answered)),
		AnswerRate:   ratio(float64(s.answered), s.elapsed.Seconds()),
		OutputRate:   ratio(float64(s.output), s.elapsed.Seconds()),
	}
	side.TTFT.P50, side.TTFT.P90 = quantileSeconds(&s.ttft, 0.5), quantileSeconds(&s.ttft, 0.9)
	return side
}

func quantileSeconds(h *load.Histogram, q float64) *float64 {
	if h.Count() == 0 {
		return nil
	}
	return new(h.Quantile(q).Seconds())
}

// The verdicts on KVCA.
const (
	better    = "better"
	worse     = "worse"
	undecided = "undecided"
)

const (
	// leastChange is the minimum distance of the whole confidence interval from zero change that a
	// verdict needs.
	leastChange = 0.02
	// failurePenalty is the latency that a failed request counts as, as a multiple of its round's
	// slowest request on either side.
	failurePenalty = 2
	// toleratedFailures is how much higher the winner's failure rate may be.
	toleratedFailures = 0.01
	// lengthTolerance is the relative amount by which the sides' response lengths may differ.
	lengthTolerance = 0.05
)

// studentT has the 99.5th percentile of Student's t distribution, by the number of rounds.
var studentT = [maxRounds + 1]float64{2: 63.657, 3: 9.925, 4: 5.841, 5: 4.604, 6: 4.032, 7: 3.707, 8: 3.499, 9: 3.355, 10: 3.250}

// Change is the relative change of the mean end-to-end latency with KVCA: -0.3 is 30 % less than
// the other side's. Low and High bound its 99 % confidence interval.
type Change struct {
	Mean float64 `json:"mean"`
	Low  float64 `json:"low"`
	High float64 `json:"high"`
}

// timeRatio returns the ratio of KVCA's mean latency to the other side's, with a penalty for
// failures. ok is false if the round is incomplete or empty.
func (r round) timeRatio() (ratio float64, ok bool) {
	penalty := failurePenalty * max(r[0].slowest, r[1].slowest)
	var means [2]float64
	for side, t := range r {
		means[side] = (t.answerTime + time.Duration(t.failed)*penalty).Seconds() / float64(max(t.answered+t.failed, 1))
	}
	return means[0] / means[1], r.isComplete() && min(means[0], means[1]) > 0
}

// timeRatios has the ratios of the rounds that have one. It is never nil.
func timeRatios(rounds []round) []float64 {
	ratios := []float64{}
	for _, r := range rounds {
		if ratio, ok := r.timeRatio(); ok {
			ratios = append(ratios, ratio)
		}
	}
	return ratios
}

// isClear reports whether further rounds are unnecessary. Testing after each round gives several
// chances to be wrong, so the change must hold in a much wider interval than the verdict's.
func isClear(ratios []float64) bool {
	const widening = 3
	if len(ratios) < minRounds {
		return false
	}
	c := changeOf(ratios)
	mean := math.Log1p(c.Mean)
	return math.Abs(mean)-widening*(math.Log1p(c.High)-mean) > leastChange
}

// changeOf is a paired t-test on the logarithms of the rounds' ratios. It returns nil for fewer
// than two.
func changeOf(ratios []float64) *Change {
	if len(ratios) < 2 {
		return nil
	}
	n := float64(len(ratios))
	var mean, variance float64
	for _, r := range ratios {
		mean += math.Log(r) / n
	}
	for _, r := range ratios {
		deviation := math.Log(r) - mean
		variance += deviation * deviation / (n - 1)
	}
	margin := studentT[len(ratios)] * math.Sqrt(variance/n)
	return &Change{Mean: math.Expm1(mean), Low: math.Expm1(mean - margin), High: math.Expm1(mean + margin)}
}

// answersDiffer reports whether the sides' response lengths differ. It compares the fraction of the
// requested tokens that each side got, which failed requests don't affect.
func answersDiffer(ours, theirs *sums) bool {
	a, b := ratio(float64(ours.output), float64(ours.askedOutput)), ratio(float64(theirs.output), float64(theirs.askedOutput))
	return a != nil && b != nil && max(*a, *b) > (1+lengthTolerance)*min(*a, *b)
}

// verdictOf returns the verdict. No side can win by rejecting load, which would make its other
// responses faster.
func verdictOf(c *Change, ours, theirs Side) string {
	moreFailures := ours.failedShare() - theirs.failedShare()
	switch {
	case c != nil && c.High < -leastChange && moreFailures <= toleratedFailures:
		return better
	case c != nil && c.Low > leastChange && -moreFailures <= toleratedFailures:
		return worse
	}
	return undecided
}

const (
	// countTolerance is the relative amount by which the engines' token counts may differ from
	// those of the responses.
	countTolerance = 0.05
	// toleratedLag is how late one timer in ten may fire.
	toleratedLag = 10 * time.Millisecond
	// leastBytesPerToken gives an upper bound for the prompt tokens of a request that got no
	// response.
	leastBytesPerToken = 3
)

type warningList []string

func (l *warningList) add(applies bool, format string, args ...any) {
	if applies {
		*l = append(*l, fmt.Sprintf(format, args...))
	}
}

// warnings lists what may have distorted the result. It is never nil.
func (b *Benchmark) warnings(r *Report, w *workload, rounds []round) []string {
	list := warningList{}
	list.add(r.Outage != "", "The run ended early, because %s", r.Outage)
	list.add(r.Interrupted, "The run was interrupted after %s.", showRounds(len(r.RoundRatios)))
	if r.Outage == "" && !r.Interrupted {
		warnOfDuration(&list, rounds, seconds(r.Duration))
	}
	rounds = comparableRounds(rounds)
	list.add(len(b.Engines) == 1 && b.Engines[0].Ranks < 2, "With one engine, a balancer has nothing to choose. List each engine with --backend.")
	for side, e := range b.Sides {
		seen := sumWithBatch(rounds, side)
		b.warnOfClients(&list, e.Name, seen)
		b.warnOfCounts(&list, e.Name, seen, countsOf(rounds, side))
	}
	warnOfLag(&list, sumOf(rounds, 0), sumOf(rounds, 1))
	if countsOf(rounds, 0).lacksGenerated || countsOf(rounds, 1).lacksGenerated {
		busy := slices.ContainsFunc(rounds[0][0].before, func(r backend.Reading) bool { return r.Requests > 0 })
		list.add(busy, "Engines had other traffic before the first round. Take them out of production for the run.")
		list.add(!busy, "An engine has no token counters, or they were reset during the run. "+
			"So the benchmark can't detect other clients, or a balancer that has different engines than the listed ones.")
	}
	return append(list, w.warnings...)
}

// warnOfDuration warns if the rounds took longer than planned.
func warnOfDuration(list *warningList, rounds []round, duration time.Duration) {
	whole := len(rounds)
	if last := rounds[whole-1]; !last.isComplete() {
		whole--
		for _, t := range last {
			open := t.unfinished + t.batch.unfinished
			list.add(open > 0, "The duration ended in round %d, which is left out of the verdict. Through %s, %d requests were unfinished, and the slowest had taken %v.",
				t.round+1, t.side, open, max(t.slowest, t.batch.slowest).Round(time.Second))
		}
	}
	enough := withSpareTime(duration * plannedRounds / time.Duration(max(whole, 1)))
	list.add(whole < minRounds, "The load took longer than the check suggested, so the run completed only %s. "+
		"Use fewer --sessions, or give this load's sessions and lengths with %s.", showRounds(whole), durationFlag(min(enough, MaxDuration)))
}

func (b *Benchmark) warnOfClients(list *warningList, side string, s *sums) {
	if most := s.errors.commonest(); most.n > 0 {
		list.add(true, "Through %s, %d requests failed, %d of them with: %s", side, s.failed-s.unfinished, most.n, b.errorText(most.example))
	}
	list.add(float64(s.output) < 0.9*float64(s.askedOutput), "Through %s, responses had %d of the %d tokens that were asked for, since ignore_eos had no effect. "+
		"The sides' responses may differ in length.", side, s.output, s.askedOutput)
}

func warnOfLag(list *warningList, ours, theirs *sums) {
	lag := max(ours.lag.Quantile(0.9), theirs.lag.Quantile(0.9))
	list.add(lag > toleratedLag, "The benchmark did not get enough CPU, and 10 %% of its timers were more than %v late. "+
		"Run it on an idle machine, or with fewer --sessions.", lag.Round(time.Millisecond))
}

// warnOfCounts compares the tokens that the engines counted with the tokens of a side's responses.
func (b *Benchmark) warnOfCounts(list *warningList, side string, s *sums, c engineCounts) {
	if c.lacksGenerated || s.output == 0 {
		return
	}
	excess := c.total.Generated/float64(s.output+s.lostOutput) - 1
	if !c.lacksPrompt {
		excess = max(excess, c.total.Prompt/float64(max(s.prompt+s.lostBodyBytes/leastBytesPerToken, 1))-1)
	}
	list.add(excess > countTolerance, "In the rounds of %s the engines had other traffic, and counted %.0f %% more tokens than this side's requests had. "+
		"Take them out of production for the run.", side, 100*excess)
	use := engineUseOf(s, c)
	list.add(use.reachesOthers(), "%s reaches other engines: the listed ones did not generate %.0f %% of its responses' tokens. "+
		"List all of its engines with --backend.", side, 100*use.unlistedShare)
	var unused []string
	for _, i := range use.unused {
		unused = append(unused, b.Engines[i].Name)
	}
	list.add(len(unused) > 0, "%s sent nothing to %s. A balancer may not list those engines, or may route by the client's address.", side, strings.Join(unused, ", "))
}
