package holding

import (
	"cmp"
	"math"
	"slices"
	"time"

	"kvca/internal/heuristic"
	"kvca/state/session"
)

const (
	// firstTokenMargin is how long a released request can wait inside its engine and still meet its deadline.
	firstTokenMargin = 15 * time.Second
	// latenessWeight is the routing cost, in seconds of prefill, of each second by which a first token may be late.
	latenessWeight = 4
)

// Schedule determines which queued requests must start now to meet their deadlines. The zero value releases none.
//
// For example, one engine has three queued requests with a deadline at 270 s, and each prompt takes 10 s to prefill.
// The last request must start at 245 s, which leaves firstTokenMargin. The second must start at 235 s, and the first at
// 225 s. Scheduling backward from the latest deadline keeps each request queued for as long as possible, and does not
// release requests faster than the engines can prefill them. If the deadlines cannot all be met, the start times lie in
// the past, and the requests go to the engines as they would without session admission.
type Schedule struct {
	// DueBy is the latest deadline among the requests that must start now.
	DueBy time.Duration
	// usualBytes is the length-weighted mean length of the model's prompts, or 0 if there are no prompts.
	usualBytes float64
}

// Schedule computes the release schedule for the requests that are queued on all nodes.
func (f *Fleet) Schedule() Schedule {
	waiters := f.Table.Waiters(f.Model)
	sum := float64(f.state.Residents.Bytes)
	squares := sum * sum / float64(max(f.state.Residents.Sessions, 1))
	for _, w := range waiters {
		sum += float64(w.PromptBytes)
		squares += float64(w.PromptBytes) * float64(w.PromptBytes)
	}
	s := Schedule{usualBytes: squares / max(sum, 1)}

	waiters = slices.DeleteFunc(waiters, func(w session.Waiter) bool { return w.Deadline == 0 })
	slices.SortFunc(waiters, func(a, b session.Waiter) int { return cmp.Compare(b.Deadline, a.Deadline) })
	start, engines := time.Duration(math.MaxInt64), time.Duration(max(len(f.Caches), 1))
	for _, w := range waiters {
		prefill := s.prefill(f, w.PromptBytes)
		start = min(w.Deadline-prefill-firstTokenMargin, start-prefill/engines)
		if start <= f.Now {
			s.DueBy = w.Deadline
			break
		}
	}
	return s
}

// prefill estimates how long an engine takes to prefill the given number of bytes. Fleet.PrefillRate applies to prompts
// of about usualBytes. Attention makes a longer prompt slower per byte, by a factor between 1 and length/usualBytes.
// The estimate uses the geometric mean of these two bounds.
func (s Schedule) prefill(f *Fleet, bytes int64) time.Duration {
	length := float64(bytes)
	if s.usualBytes > 0 {
		length *= math.Sqrt(max(length/s.usualBytes, 1))
	}
	return prefillTime(length, f.PrefillRate)
}

// HasTimeToWait reports whether a request can be queued and still get its first token by its deadline.
func (f *Fleet) HasTimeToWait(req *Request) bool {
	return f.Now+req.Schedule.prefill(f, req.Bytes)+firstTokenMargin < req.Deadline
}

// Lateness returns the routing cost, in bytes of prefill, of the risk that the request misses its deadline on a cache.
// The engine must first prefill backlog bytes for other requests, and then the novel (uncached) bytes of this request.
// If the running prompts exceed the cache, the excess is evicted and recomputed, so it counts as backlog too.
//
// The estimate is rough, so the cost starts to rise when the prefill would take half of the remaining time. The cost is
// 0 unless this request was queued or other requests are queued now.
func (t *Turn) Lateness(f *Fleet, c *Cache, novel, backlog int64) float64 {
	if t.deadline == 0 || !t.wasQueued && !f.HasWaiters() || !heuristic.Uses("lateness") {
		return 0
	}
	running := c.usage.RunningBytes
	if c.Name != t.place.Cache {
		running += t.needIn(f, c)
	}
	if c.limit.Bytes > 0 {
		backlog += max(running-c.limit.Bytes, 0)
	}
	late := prefillTime(float64(backlog), f.PrefillRate) + t.schedule.prefill(f, novel) - (t.deadline-f.Now)/2
	return latenessWeight * max(late.Seconds(), 0) * f.PrefillRate
}
