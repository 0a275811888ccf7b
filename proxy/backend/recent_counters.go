package backend

import "time"

// The last minute is the slice under way and the eleven before it, as for the figures that come from answers.
const (
	counterSlice  = 5 * time.Second
	counterSlices = 12
)

// recentCounters is by how much an engine's counters have grown in the last minute.
type recentCounters struct {
	last   Counters
	lastAt time.Time
	slices [counterSlices]struct {
		number int64
		Counters
	}
}

// add takes a reading. It only sets the base if it is the first, or follows a restart or a minute without any.
func (r *recentCounters) add(reading Counters, now time.Time) {
	growth, ok := reading.Since(r.last)
	if ok && now.Sub(r.lastAt) < counterSlices*counterSlice {
		number := sliceNumber(now)
		slice := &r.slices[number%counterSlices]
		if slice.number != number {
			slice.number, slice.Counters = number, Counters{}
		}
		slice.Counters = slice.Plus(growth)
	}
	r.last, r.lastAt = reading, now
}

func (r *recentCounters) sum(now time.Time) (sum Counters) {
	for _, slice := range r.slices {
		if slice.number > sliceNumber(now)-counterSlices {
			sum = sum.Plus(slice.Counters)
		}
	}
	return sum
}

func sliceNumber(t time.Time) int64 { return t.UnixNano() / int64(counterSlice) }
