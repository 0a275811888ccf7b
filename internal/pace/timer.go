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
)

// Timer times the events of one stream. The zero value has seen none.
type Timer struct {
	began, last     time.Duration // the sample, and its last gap
	atBegin, atLast int64         // the stream's events at those times
	gaps            [sampleGaps]time.Duration
	count           int // of gaps
}

// Events returns how many it has seen.
func (t *Timer) Events() int64 { return t.atLast }

// Add notes that the stream has had so many events in all. It reports whether a sample is due.
func (t *Timer) Add(events int64, now time.Duration) (isDue bool) {
	switch {
	case t.atLast == 0:
		t.began, t.atBegin = now, events
	case events <= t.atLast || now-t.last < sameStep || t.count == sampleGaps:
		return t.count == sampleGaps
	default:
		t.gaps[t.count] = (now - t.last) / time.Duration(events-t.atLast)
		t.count++
	}
	t.last, t.atLast = now, events
	return t.count == sampleGaps || now-t.began >= sampleTime
}

// MoveSample adds the gaps since the last call to a node's totals.
func (t *Timer) MoveSample(to *ledger.Work) {
	if t.count == 0 {
		return
	}
	slices.Sort(t.gaps[:t.count])
	events, median := t.atLast-t.atBegin, t.gaps[(t.count-1)/2]
	to.Events += events
	to.Micros += (t.last - t.began).Microseconds()
	to.LogSteps += events * int64(ledger.StepScale*math.Log(float64(max(median.Microseconds(), 1))))
	t.began, t.atBegin = t.last, t.atLast
	t.count = 0
}
