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
	// sameStep is the time within which events are assumed to come from the same step.
	sameStep = time.Millisecond
	// beatTime is the same for reports from several nodes.
	beatTime = 200 * time.Millisecond
)

// Timer measures the time per token of one stream, in samples of several gaps between events. A gap counts only once a
// further event has come, because the number of tokens in the last event is uncertain. The zero value has seen no
// event.
type Timer struct {
	counted, latest Mark
	// The current sample has count gaps, each divided by its tokens. tokens and took are the sums over the sample.
	gaps   [sampleGaps]time.Duration
	count  int
	tokens float64
	took   time.Duration
}

// Mark is a stream's progress at one time: its estimated total of tokens, and Pacer.Beats of its engine.
type Mark struct {
	Tokens float64
	Beats  int64
	At     time.Duration
}

// Add records an event, and reports whether MoveSample is due. A full sample ignores further events until then.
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

// countGap adds the gap between the last two events to the sample. It skips a gap in which the engine ran more steps
// than the stream got tokens, since the stream's output was then hidden and not stalled. The tolerance is two beats,
// one for each end of a real stall.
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
