package recording

import (
	"time"

	"kvca/bench/sim/trace"
)

const (
	// MinRequests is how many requests a reliable 90th percentile needs.
	MinRequests = 200
	// peakFactor is the factor by which a shorter peak's work rate must exceed a longer peak's to
	// replace it. Chance alone does not give steady traffic such a peak.
	peakFactor = 1.5
	// contextPerToken is the context length at which decoding one token costs an engine about as
	// much as prefilling one. The profiles have 400 to 1,600.
	contextPerToken = 1000
	// longPromptTokens is about the length from which a cached prompt costs more than its new
	// tokens.
	longPromptTokens = 32_000
	// MaxPartBytes bounds the memory of the part of a file that a plan replays, as Line.Bytes
	// counts it.
	MaxPartBytes = 128 << 20
)

// peakLengths are the possible durations of a peak, longest first.
var peakLengths = []time.Duration{time.Hour, 15 * time.Minute, 5 * time.Minute}

// demand sums up the requests that arrived at one time, or in one bucket of a survey.
type demand struct {
	at       float64 // ms
	requests int
	work     float64 // uncached prompt tokens, plus output tokens converted to prompt tokens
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

// Peak returns the hour of the lines that has the most work, or a shorter period with a much higher
// rate. lines must be sorted by time, and not empty.
func Peak(lines []*Line) []*Line {
	lengths := peakLengths
	// Long-context agents hardly fill the caches in five minutes. They cause the most prefill work
	// when they start, but the most load much later.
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

// Densest returns the consecutive lines with the most work per second, up to maxRequests and
// MaxPartBytes.
func Densest(lines []*Line, maxRequests int) []*Line {
	from, to := densest(demandsOf(lines), maxRequests, MaxPartBytes)
	return lines[from:to]
}

// peak returns the index range for Peak. The range has at least MinRequests, if there are that
// many.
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

// mostWork returns the index range of the window of ms milliseconds that has the most work.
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

// densest returns the range with the most work per second among those that are as long as the
// limits allow. The range has at least one element, even if that exceeds the limits.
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
