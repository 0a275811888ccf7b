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

// Timer times the events of one stream. The gap before the last event never counts, since that event may have fewer tokens than the
// others. The zero value has seen none.
type Timer struct {
	// The sample is from began to ended. The gap from there to latest counts once a further event has come.
	began, ended, latest mark
	gaps                 [sampleGaps]time.Duration // for one event each
	count                int
}

// mark is the number of a stream's events at one time.
type mark struct {
	events int64
	at     time.Duration
}

// Events returns how many it has seen.
func (t *Timer) Events() int64 { return t.latest.events }

// Add notes that the stream has had so many events in all. It reports whether MoveSample is due, and ignores events until then.
func (t *Timer) Add(events int64, now time.Duration) (isDue bool) {
	switch {
	case t.latest.events == 0:
		t.began = mark{events, now}
		t.ended = t.began
	case events <= t.latest.events || now-t.latest.at < sameStep || t.count == sampleGaps:
		return t.count == sampleGaps
	case t.latest != t.ended:
		t.gaps[t.count] = (t.latest.at - t.ended.at) / time.Duration(t.latest.events-t.ended.events)
		t.count++
		t.ended = t.latest
	}
	t.latest = mark{events, now}
	return t.count == sampleGaps || t.ended.at-t.began.at >= sampleTime
}

// MoveSample adds the gaps since the last call to a node's totals.
func (t *Timer) MoveSample(to *ledger.Work) {
	if t.count == 0 {
		return
	}
	slices.Sort(t.gaps[:t.count])
	events, median := t.ended.events-t.began.events, t.gaps[(t.count-1)/2]
	to.Events += events
	to.Micros += (t.ended.at - t.began.at).Microseconds()
	to.LogSteps += events * int64(ledger.StepScale*math.Log(float64(max(median.Microseconds(), 1))))
	t.began = t.ended
	t.count = 0
}
