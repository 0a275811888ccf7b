package recording

import (
	"time"

	"kvca/bench/sim/trace"
)

const (
	// MinRequests is how many requests a reliable 90th percentile needs.
	MinRequests = 200
	// peakFactor is how many times the work a second a shorter peak must have to replace a longer one.
	// Chance alone does not give steady traffic such a peak.
	peakFactor = 1.5
	// contextPerToken is the context whose reading, for one output token, costs an engine about as much as
	// a prompt token. The profiles have 400 to 1,600.
	contextPerToken = 1000
	// longPromptTokens is about the length from which a cached prompt costs more than its new tokens.
	longPromptTokens = 32_000
	// MaxPartBytes bounds the memory of the part of a file that a plan plays, as Line.Bytes counts it.
	MaxPartBytes = 128 << 20
)

// peakLengths are those that a peak can have, longest first.
var peakLengths = []time.Duration{time.Hour, 15 * time.Minute, 5 * time.Minute}

// demand sums up the requests that arrived in a moment.
type demand struct {
	at       float64 // ms
	requests int
	work     float64 // prompt tokens, and output tokens as so many prompt tokens
	bytes    int64
}

func (d *demand) add(other demand) {
	d.requests += other.requests
	d.work += other.work
	d.bytes += other.bytes
}

func (d *demand) remove(other demand) {
	d.add(demand{requests: -other.requests, work: -other.work, bytes: -other.bytes})
}

// Bytes estimates the memory of a line and of its request in the simulator.
func (l *Line) Bytes() int64 {
	return int64(384 + len(l.Model) + 16*len(l.Units) + 8*(l.Input+l.Output)/trace.UnitTokens)
}

// Novel estimates the prompt tokens that an engine has to compute.
func (l *Line) Novel() int { return max(l.Input-max(l.Cached, l.Repeated, 0), 0) }

func (l *Line) demand() demand {
	perOutput := 1 + float64(l.Input+l.Output/2)/contextPerToken
	return demand{at: float64(l.Timestamp), requests: 1, work: float64(l.Novel()) + float64(l.Output)*perOutput, bytes: l.Bytes()}
}

func demandsOf(lines []*Line) []demand {
	all := make([]demand, len(lines))
	for i, l := range lines {
		all[i] = l.demand()
	}
	return all
}

// Peak returns the hour of the lines that has the most work, or a shorter time that stands out from it.
// The lines ascend by time, and there is at least one.
func Peak(lines []*Line) []*Line {
	lengths := peakLengths
	// In five minutes, long agents hardly fill the caches. The most work is where they start, and the most load much later.
	if HasLongPrompts(lines) {
		lengths = lengths[:len(lengths)-1]
	}
	from, to := peak(demandsOf(lines), lengths)
	return lines[from:to]
}

// HasLongPrompts reports whether over a tenth of the lines have longPromptTokens or more.
func HasLongPrompts(lines []*Line) bool {
	long := 0
	for _, l := range lines {
		if l.Input >= longPromptTokens {
			long++
		}
	}
	return 10*long > len(lines)
}

// Densest returns the consecutive lines with the most work a second, at most so many and MaxPartBytes.
func Densest(lines []*Line, maxRequests int) []*Line {
	from, to := densest(demandsOf(lines), maxRequests, MaxPartBytes)
	return lines[from:to]
}

// peak returns the range of Peak. It has MinRequests if there are so many.
func peak(all []demand, lengths []time.Duration) (from, to int) {
	whole, rate := all[len(all)-1].at-all[0].at+1, -1.0
	for _, length := range lengths {
		ms := min(float64(length.Milliseconds()), whole)
		if i, j, work := mostWork(all, ms); work/ms > peakFactor*rate {
			from, to = i, j
			rate = work / ms
		}
	}
	return widen(all, from, to)
}

// mostWork returns the range of that many ms that has the most work.
func mostWork(all []demand, ms float64) (from, to int, work float64) {
	var sum demand
	first := 0
	for last, d := range all {
		sum.add(d)
		for ; d.at-all[first].at >= ms; first++ {
			sum.remove(all[first])
		}
		if sum.work >= work {
			from, to = first, last+1
			work = sum.work
		}
	}
	return from, to, work
}

// widen adds the nearest requests to a range until it has MinRequests.
func widen(all []demand, from, to int) (int, int) {
	var sum demand
	for _, d := range all[from:to] {
		sum.add(d)
	}
	start, end := all[from].at, all[to-1].at
	for sum.requests < MinRequests && to-from < len(all) {
		if to == len(all) || from > 0 && start-all[from-1].at <= all[to].at-end {
			from--
			sum.add(all[from])
		} else {
			sum.add(all[to])
			to++
		}
	}
	return from, to
}

// densest returns the range with the most work a second among those that are as long as the bounds allow.
// It has at least one moment, even if that exceeds them.
func densest(all []demand, maxRequests int, maxBytes int64) (from, to int) {
	var sum demand
	best, end := -1.0, 0
	for first := 0; end < len(all); first++ {
		for end == first || end < len(all) && sum.requests+all[end].requests <= maxRequests && sum.bytes+all[end].bytes <= maxBytes {
			sum.add(all[end])
			end++
		}
		if rate := sum.work / (all[end-1].at - all[first].at + firstBucketMillis); rate > best {
			from, to = first, end
			best = rate
		}
		sum.remove(all[first])
	}
	return from, to
}
