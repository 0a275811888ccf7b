package backend

import (
	"slices"
	"time"

	"kvca/proxy/backend/dialect"
)

// metricsHistory summarizes an engine's recent scrapes for status. Backend.mu guards it.
type metricsHistory struct {
	lacksMetrics    bool
	freshness       metricsFreshness
	counters        recentCounters
	kvUsage         recentPeak
	restarts        recentEvents // see Status.RecentRestarts
	processSwitches recentEvents
}

// The last minute is the current time slice and the eleven before it, as for the figures that come
// from responses.
const (
	counterSlice  = 5 * time.Second
	counterSlices = 12
)

// recentCounters is by how much an engine's counters have grown in the last minute.
type recentCounters struct {
	last   dialect.Counters
	lastAt time.Time
	slices [counterSlices]struct {
		number int64
		dialect.Counters
	}
}

// add records a reading. It only sets the base if it is the first, or follows a restart or a minute
// without any.
func (r *recentCounters) add(reading dialect.Counters, now time.Time) {
	growth, ok := reading.Since(r.last)
	if ok && now.Sub(r.lastAt) < counterSlices*counterSlice {
		number := sliceNumber(now)
		slice := &r.slices[number%counterSlices]
		if slice.number != number {
			slice.number, slice.Counters = number, dialect.Counters{}
		}
		slice.Counters = slice.Plus(growth)
	}
	r.last, r.lastAt = reading, now
}

func (r *recentCounters) sum(now time.Time) (sum dialect.Counters) {
	for _, slice := range r.slices {
		if slice.number > sliceNumber(now)-counterSlices {
			sum = sum.Plus(slice.Counters)
		}
	}
	return sum
}

func sliceNumber(t time.Time) int64 { return t.UnixNano() / int64(counterSlice) }

// peakPeriod is the least time for which a recentPeak keeps a value. It keeps none for twice as
// long.
const peakPeriod = time.Minute

// recentPeak is the highest of the recent values of a figure that is never negative.
type recentPeak struct {
	began             time.Time // the start of the current period
	current, previous float64
}

func (p *recentPeak) add(value float64, now time.Time) {
	p.age(now)
	p.current = max(p.current, value)
}

func (p *recentPeak) value(now time.Time) float64 {
	p.age(now)
	return max(p.current, p.previous)
}

func (p *recentPeak) age(now time.Time) {
	switch age := now.Sub(p.began); {
	case age >= 2*peakPeriod:
		*p = recentPeak{began: now}
	case age >= peakPeriod:
		*p = recentPeak{began: p.began.Add(peakPeriod), previous: p.current}
	}
}

const (
	// recentTime is how long restarts count as recent.
	recentTime = 10 * time.Minute
	// maxRecent bounds the events that are kept.
	maxRecent = 100
)

// recentEvents holds the times of the latest events of one kind, the oldest first.
type recentEvents []time.Time

func (r *recentEvents) add(now time.Time) {
	kept := min(r.count(now), maxRecent-1)
	*r = append(slices.Delete(*r, 0, len(*r)-kept), now)
}

// count returns how many lie within recentTime.
func (r recentEvents) count(now time.Time) int {
	old, _ := slices.BinarySearchFunc(r, now.Add(-recentTime), time.Time.Compare)
	return len(r) - old
}
