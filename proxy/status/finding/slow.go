package finding

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"kvca/internal/quantile"
	stats "kvca/proxy/status/backendstats"
)

// An engine is slow if it takes slowFactor times as long as the median of its kind. More work
// explains a longer time, and queues make times grow faster than work, so the factor rises with the
// square of the work.
const (
	slowFactor = 3
	// An engine is compared if it has minAnswers, in minSlices parts of the minute. One stall ends
	// many at once.
	minAnswers = 5
	minSlices  = 3
	// fullUsage is the cache usage above which requests wait for space.
	fullUsage = 0.9
)

// kindOfEngine is equal for engines that should be equally fast.
type kindOfEngine struct {
	models, engine, role string
	weight               float64
	ranks                int
}

func kindOf(b *Backend) kindOfEngine {
	return kindOfEngine{strings.Join(b.BaseModels, ","), b.Engine, b.Role, b.Weight, len(b.Ranks)}
}

// timing is one of the times by which engines are compared.
type timing struct {
	name       string
	sum, count stats.Counter
	// logs and answers give the geometric mean, which must be slow too.
	logs, answers stats.Counter
	// noticeable is the least difference that matters.
	noticeable time.Duration
	// sizes are the counters whose mean for a request makes this time longer.
	sizes []stats.Counter
	// hasWait says that this time includes the wait for space in the cache.
	hasWait bool
}

// timings begin with the one that says most about the hardware.
var timings = []timing{
	{"for each output token", stats.LaterTokenMicros, stats.LaterTokens, stats.LaterTokenLogs, stats.DecodedAnswers, 5 * time.Millisecond, nil, false},
	{"to the first token", stats.FirstTokenMicros, stats.FirstTokens, stats.FirstTokenLogs, stats.FirstTokens, 200 * time.Millisecond, []stats.Counter{stats.ComputedTokens}, true},
	{"end to end", stats.AnswerMicros, stats.TimedAnswers, stats.AnswerLogs, stats.TimedAnswers, 200 * time.Millisecond, []stats.Counter{stats.ComputedTokens, stats.OutputTokens}, true},
}

// slowEngines compares each engine with the others of its kind. A server that loads models on
// demand is left out, since its times depend on whatever models it was asked for. So is an engine
// whose metrics have had a gap: a full cache may explain its times unseen, or it may have got less
// work than it can take.
func slowEngines(backends []Backend, paces []Pace) (found []Finding) {
	kinds := make(map[kindOfEngine][]*Backend)
	for i := range backends {
		b := &backends[i]
		// Only a server that loads models on demand reports which are loaded.
		switches := len(b.BaseModels) > 1 && b.Capacity.Loaded.From != ""
		if !switches && !b.HadMetricsGap && b.Minute[stats.Slices] >= minSlices {
			kinds[kindOf(b)] = append(kinds[kindOf(b)], b)
		}
	}
	for _, group := range kinds {
		hasPriorities := slices.ContainsFunc(paces, func(p Pace) bool { return p.BesideLower && slices.Contains(group[0].Models, p.Model) })
		for _, t := range timings {
			found = append(found, t.slowAmong(group, hasPriorities)...)
		}
	}
	slices.SortStableFunc(found, func(a, b Finding) int { return strings.Compare(a.Backend, b.Backend) })
	return slices.CompactFunc(found, func(a, b Finding) bool { return a.Backend == b.Backend })
}

// slowAmong returns the engines of one kind for which this time is too long. hasPriorities says
// that they serve several priorities.
func (t *timing) slowAmong(group []*Backend, hasPriorities bool) (found []Finding) {
	group = slices.DeleteFunc(slices.Clone(group), func(b *Backend) bool { return !t.describes(b) })
	if len(group) < 2 {
		return nil
	}
	usual := max(median(group, t.of), 1)
	for _, b := range group {
		own, factor := t.of(b), t.of(b)/usual
		if factor < slowFactor || own-usual < float64(t.noticeable.Microseconds()) || t.hasWait && b.PeakKVUsage >= fullUsage {
			continue
		}
		if work := t.work(b, group, factor); factor < slowFactor*work*work || !t.isSteady(b, group) {
			continue
		}
		if hasPriorities && !finishesLess(b, group) {
			continue
		}
		found = append(found, Finding{
			Kind: SlowEngine, Backend: b.ID,
			Problem: fmt.Sprintf("%s takes %.1f times as long as other engines of its model, without more work: %s %s, against %s.", b.ID, factor, readable(own), t.name, readable(usual)),
			Cost:    fmt.Sprintf("%d responses were that slow in the last minute.", b.Minute[stats.Answers]),
			Advice:  "Look for a throttled or shared GPU, and compare its start flags. Drain it in the meantime, or give it a lower weight if its hardware is slower.",
		})
	}
	return found
}

// describes reports whether enough of an engine's responses have this time. A few chats alongside a
// non-streaming batch show what happened to run alongside them, and not the engine's speed.
func (t *timing) describes(b *Backend) bool {
	return b.Minute[t.answers] >= max(minAnswers, b.Minute[stats.Answers]/2)
}

// of returns an engine's mean time in microseconds.
func (t *timing) of(b *Backend) float64 { return b.Minute.Ratio(t.sum, t.count) }

// isSteady reports whether an engine's typical response was slow in both halves of the minute,
// against engines that responded in the same half. So a few stalls don't count, nor does a change
// of load: when a batch begins and chats gather on one engine, the others' streams are all from
// before the batch.
func (t *timing) isSteady(b *Backend, group []*Backend) bool {
	for half := range 2 {
		typical := func(b *Backend) float64 { return b.Minute.GeometricByHalf(t.logs, t.answers)[half] }
		answering := slices.DeleteFunc(slices.Clone(group), func(b *Backend) bool { return typical(b) == 0 })
		if len(answering) == 0 || typical(b) < slowFactor*median(answering, typical) {
			return false
		}
	}
	return true
}

// finishesLess reports whether an engine gets at most half of the usual work done, with no fewer
// requests. With several priorities, a long time proves nothing by itself: pacing keeps the chats'
// engines nearly empty, and fills the others with the batch.
func finishesLess(b *Backend, group []*Backend) bool {
	others := slices.DeleteFunc(slices.Clone(group), func(other *Backend) bool { return other == b })
	active := func(b *Backend) float64 { return float64(b.Active) }
	tokens := func(b *Backend) float64 {
		return float64(b.Minute[stats.ComputedTokens] + b.Minute[stats.OutputTokens])
	}
	return active(b) >= median(others, active) && 2*tokens(b) <= median(others, tokens)
}

// work returns how many times the usual work an engine has, by the measure in which it has most,
// and at least 1. Requests that have not ended count too: an engine that is factor times as slow
// holds that many times as many.
func (t *timing) work(b *Backend, group []*Backend, factor float64) float64 {
	times := func(of func(*Backend) float64) float64 { return (of(b) + 1) / (median(group, of) + 1) }
	most := max(times(func(b *Backend) float64 { return max(float64(b.Active), b.Running+b.Waiting) })/factor, 1)
	for _, c := range []stats.Counter{stats.ComputedTokens, stats.OutputTokens, stats.ContextTokens} {
		most = max(most, times(func(b *Backend) float64 { return float64(b.Minute[c]) }))
	}
	for _, c := range t.sizes {
		most = max(most, times(func(b *Backend) float64 { return b.Minute.Ratio(c, stats.Answers) }))
	}
	return most
}

// median takes the lower of two middle values, so that one of two engines can stand out.
func median(group []*Backend, of func(*Backend) float64) float64 {
	return quantile.Of(group, 0.5, of)
}

func readable(micros float64) string {
	switch {
	case micros < 10e3:
		return fmt.Sprintf("%.1f ms", micros/1e3)
	case micros < 1e6:
		return fmt.Sprintf("%.0f ms", micros/1e3)
	}
	return fmt.Sprintf("%.1f s", micros/1e6)
}
