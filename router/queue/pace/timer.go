package pace

import (
	"math"
	"slices"
	"time"

	"kvca/state/ledger"
)

const (
	// A sample ends after sampleGaps gaps between events, or after sampleTime.
	sampleGaps = 15
	sampleTime = time.Second
	// sameStep is the time within which events are taken to be of one step.
	sameStep = time.Millisecond
	// beatTime is the same for the reports of several nodes.
	beatTime = 200 * time.Millisecond
)

// Timer times the tokens of one stream. A gap counts once a further event has come, since the tokens of the last one are uncertain.
// The zero value has seen none.
type Timer struct {
	counted, latest Mark
	// The sample has count gaps, each divided by its tokens, and their sums.
	gaps   [sampleGaps]time.Duration
	count  int
	tokens float64
	took   time.Duration
}

// Mark is a stream's progress at one time: its estimated tokens in all, and Pacer.Beats of its engine.
type Mark struct {
	Tokens float64
	Beats  int64
	At     time.Duration
}

// Add notes an event. It reports whether MoveSample is due, and ignores events until then.
func (t *Timer) Add(m Mark) (isDue bool) {
	switch {
	case m.Tokens <= t.latest.Tokens || t.count == sampleGaps:
	case t.latest.Tokens > 0 && m.At-t.latest.At < sameStep:
		t.latest.Tokens = m.Tokens
	default:
		t.countGap()
		t.counted, t.latest = t.latest, m
	}
	return t.count == sampleGaps || t.took >= sampleTime
}

// countGap leaves out a gap in which the engine took more steps than the stream got tokens. A beat may fall on either end of a real stall.
func (t *Timer) countGap() {
	tokens, took := t.latest.Tokens-t.counted.Tokens, t.latest.At-t.counted.At
	if t.counted.Tokens == 0 || float64(t.latest.Beats-t.counted.Beats) > tokens+2 {
		return
	}
	t.gaps[t.count] = time.Duration(float64(took) / tokens)
	t.count++
	t.tokens += tokens
	t.took += took
}

// MoveSample adds the gaps since the last call to a node's totals.
func (t *Timer) MoveSample(to *ledger.Work) {
	if t.count == 0 {
		return
	}
	slices.Sort(t.gaps[:t.count])
	tokens, median := int64(math.Round(t.tokens)), t.gaps[(t.count-1)/2]
	to.Events += tokens
	to.Micros += t.took.Microseconds()
	to.LogSteps += tokens * int64(ledger.StepScale*math.Log(float64(max(median.Microseconds(), 1))))
	*t = Timer{counted: t.counted, latest: t.latest}
}
