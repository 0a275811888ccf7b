package holding

import (
	"cmp"
	"math"
	"slices"
	"time"

	"kvca/state/session"
)

const (
	// firstTokenMargin is how long a released request may wait in its engine, and still get its first token in time.
	firstTokenMargin = 15 * time.Second
	// latenessWeight is the routing cost of a second by which a first token may be late, in seconds of prefill.
	latenessWeight = 4
)

// Schedule says which queued requests must start now. The zero value releases none.
//
// Say one engine has three queued requests with a deadline at 270 s, and each prompt takes 10 s. The last one must start at 245 s,
// which leaves firstTokenMargin. The one before it must start at 235 s, and the first at 225 s. Planning backward from the latest deadline
// keeps each request queued for as long as possible, and never releases more than the engines can compute. If the deadlines can't all be
// met, the start times are in the past, and the requests go to the engines as they would without session admission.
type Schedule struct {
	// DueBy is the latest deadline among the requests that must start now.
	DueBy time.Duration
	// usualBytes is the mean length of the model's prompts in bytes of CBR, weighted by length. It is 0 if there are none.
	usualBytes float64
}

// Schedule plans the release of the requests that are queued on any node.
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

// prefill estimates how long an engine takes to compute so many bytes of CBR. Fleet.PrefillRate holds for prompts of the usual length.
// Attention makes a longer prompt slower per byte, by a factor between 1 and its relative length. The estimate takes the geometric mean.
func (s Schedule) prefill(f *Fleet, bytes int64) time.Duration {
	length := float64(bytes)
	if s.usualBytes > 0 {
		length *= math.Sqrt(max(length/s.usualBytes, 1))
	}
	return prefillTime(length, f.PrefillRate)
}

// HasTimeToWait reports whether a request could be queued, and still get its first token by its deadline.
func (f *Fleet) HasTimeToWait(req *Request) bool {
	return f.Now+req.Schedule.prefill(f, req.Bytes)+firstTokenMargin < req.Deadline
}

// Lateness is the routing cost, in bytes of prefill, of the risk that the request misses its deadline at a cache. The engine has to compute
// backlog bytes first, and then novel bytes of the request. Running prompts that exceed the cache get evicted, and count as backlog too.
//
// The estimate is rough, so the cost begins at half of the time that is left. It is 0 unless some request is or was queued.
func (t *Turn) Lateness(f *Fleet, c *Cache, novel, backlog int64) float64 {
	if t.deadline == 0 || !t.wasQueued && !f.HasWaiters() {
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
