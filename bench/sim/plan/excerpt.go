package plan

import (
	"fmt"
	"time"

	"kvca/bench/sim/engine"
	"kvca/bench/sim/recording"
)

// excerpt is the part of a recording that a plan replays.
type excerpt struct {
	lines []*recording.Line
	// whole means that the excerpt has all requests of the file, or of the time range that the user
	// chose.
	whole bool
	// settle is how long a fleet takes to reach its steady state. rounds is how many times the
	// lines are replayed to fill that time.
	settle time.Duration
	rounds int
}

const (
	// requestsPerEngine limits the simulated part of a recording. A fleet counts as at least
	// minEngines.
	requestsPerEngine = 2500
	minEngines        = 8
	// tokensPerEngine bounds its prompt tokens likewise.
	tokensPerEngine = 100_000_000
	// settleAnswers is how long a fleet must run to reach its steady state, as a multiple of the
	// response time. It fills up slowly, since each further request slows the others down.
	settleAnswers = 20
	// maxSettleTime and maxSettleRequests limit the traffic that is replayed to reach the steady
	// state.
	maxSettleTime     = time.Hour
	maxSettleRequests = 100_000
	// minRepeated is the shortest recording that is treated as sustained traffic and repeated. A
	// shorter one may be a burst.
	minRepeated = 45 * time.Second
	// warmingFactor is the limit for the uncached fraction of prompt tokens in a recording's first
	// half, relative to its second half. Above it, the caches were still warming up.
	warmingFactor = 1.3
)

// maxRequests returns how many of the lines a plan replays for a fleet of the given size.
func maxRequests(lines []*recording.Line, engines int) int {
	tokens := 1
	for _, l := range lines {
		tokens += l.Input
	}
	return max(min(requestsPerEngine, tokensPerEngine*len(lines)/tokens), recording.MinRequests) * max(engines, minEngines)
}

// newExcerpt selects the peak of a recording. If the peak is the whole recording and is short, it
// is repeated.
func newExcerpt(r *recording.Recording, engines int, profile engine.Profile) excerpt {
	peak := recording.Peak(r.Lines)
	e := excerpt{settle: settleTime(peak, profile), rounds: 1}
	toSettle := float64(len(peak)) * e.settle.Seconds() / max(span(peak), minRepeated).Seconds()
	requests := int(min(toSettle, maxSettleRequests))
	e.lines = recording.Densest(peak, max(requests, maxRequests(peak, engines)))
	e.whole = len(e.lines) == len(r.Lines) && !r.Partial
	if e.whole && span(e.lines) >= minRepeated {
		var bytes int64
		for _, l := range e.lines {
			bytes += l.Bytes()
		}
		e.rounds = max(min((requests+len(e.lines)/2)/len(e.lines), int(recording.MaxPartBytes/bytes)), 1)
	}
	return e
}

// settleTime returns settleAnswers times the mean response time on an idle engine. The mean is
// weighted by duration, because long responses are more likely to be running at any moment.
func settleTime(lines []*recording.Line, p engine.Profile) time.Duration {
	var sum, squares float64
	for _, l := range lines {
		answer := float64(l.Novel())*p.PerPromptToken.Seconds() + float64(l.Output)*p.DecodeStep.Seconds()
		sum += answer
		squares += answer * answer
	}
	return recording.Millis(1000 * min(settleAnswers*squares/sum, maxSettleTime.Seconds()))
}

// inRounds repeats a workload e.rounds times.
func (e *excerpt) inRounds(once workload) workload {
	if e.rounds <= 1 {
		return once
	}
	meanGap := span(e.lines) / time.Duration(len(e.lines)-1)
	return once.repeat(e.rounds, span(e.lines)+meanGap)
}

// whyTooShort returns the reason why a longer recording may give a different plan, or "" if nothing
// suggests that.
func (e *excerpt) whyTooShort(requests int) string {
	half := len(e.lines) / 2
	outlier := outlierAnswer(e.lines)
	switch {
	case requests < recording.MinRequests:
		return fmt.Sprintf("it has fewer than %d requests", recording.MinRequests)
	case outlier > 0 && span(e.lines) < e.settle:
		return fmt.Sprintf("one response of %d tokens is longer than all others together: if a model looped there, delete that line", outlier)
	case !e.whole:
		return ""
	case span(e.lines) < minRepeated && span(e.lines) < e.settle:
		return "it ends before the engines have filled up, so the plan is for one such burst, and lasting traffic may need more engines"
	case span(e.lines) < maxSettleTime/2 && novelShare(e.lines[half/5:half]) > warmingFactor*novelShare(e.lines[half:]):
		return "its prompts repeat more and more often, so a longer file may need fewer engines"
	}
	return ""
}

// outlierAnswer returns the tokens of the longest response if it outweighs all others together, and
// otherwise 0. A response's weight is the square of its length, since both its memory and its
// duration grow with the length.
func outlierAnswer(lines []*recording.Line) int {
	var longest int
	var weights float64
	for _, l := range lines {
		longest = max(longest, l.Output)
		weights += float64(l.Output) * float64(l.Output)
	}
	if 2*float64(longest)*float64(longest) <= weights {
		return 0
	}
	return longest
}

// novelShare returns the fraction of the prompt tokens that are not cached.
func novelShare(lines []*recording.Line) float64 {
	var novel, all int
	for _, l := range lines {
		novel += l.Novel()
		all += l.Input
	}
	return float64(novel) / float64(all)
}
