package accounting

import (
	"cmp"
	"slices"
	"sync/atomic"
	"time"

	"kvca/internal/waitlist"
)

// Entry is a request in flight. The zero value is not open, and its methods do nothing. They belong to the request's goroutine.
type Entry struct {
	book   *Book
	pair   Pair
	class  int
	stream stream
	// index is its place in Book.open, which Book.mu guards.
	index int
	// waitsSince is the time since the book's start, and at least 1. It is 0 while the request does not wait.
	waitsSince atomic.Int64
}

// Open counts a request as in flight, until e.Close. class is its tenant's, or waitlist.FlexClass.
func (b *Book) Open(e *Entry, tenant, model string, class int) {
	e.class = class
	e.book = b
	e.pair = Pair{cmp.Or(tenant, NoTenant), model}
	b.mu.Lock()
	defer b.mu.Unlock()
	e.index = len(b.open)
	b.open = append(b.open, e)
}

func (e *Entry) isFlex() bool { return e.class == waitlist.FlexClass }

// BeginWait counts the request as waiting in the gateway, until EndWait.
func (e *Entry) BeginWait() {
	if e.book != nil {
		e.waitsSince.CompareAndSwap(0, max(int64(time.Since(e.book.started)), 1))
	}
}

// EndWait ends what BeginWait has begun.
func (e *Entry) EndWait() { e.waitsSince.Store(0) }

// Close ends what Book.Open has begun.
func (e *Entry) Close() {
	b := e.book
	if b == nil {
		return
	}
	e.book = nil
	b.mu.Lock()
	defer b.mu.Unlock()
	b.countStream(e)
	last := len(b.open) - 1
	b.open[last].index = e.index
	b.open[e.index] = b.open[last]
	b.open = slices.Delete(b.open, last, last+1)
}

// shortestWait is more than routing takes, so that a request counts as waiting only if something holds it.
const shortestWait = 100 * time.Millisecond

// flight is the requests of a tenant or a model at one moment.
type flight struct {
	// InFlight includes Waiting.
	InFlight    int64         `json:"in_flight,omitempty"`
	Waiting     int64         `json:"waiting,omitempty"`
	LongestWait time.Duration `json:"longest_wait,omitempty"`
	// Releases up to 0.7.0 lack the rest. LongestNonFlexWait holds only beside FlexWaiting: see nonFlexWait.
	FlexRunning        int64         `json:"flex_running,omitempty"`
	FlexWaiting        int64         `json:"flex_waiting,omitempty"`
	LongestNonFlexWait time.Duration `json:"longest_non_flex_wait,omitempty"`
}

// nonFlexWait is the longest wait of the requests that are not flex.
func (f *flight) nonFlexWait() time.Duration {
	if f.FlexWaiting == 0 {
		return f.LongestWait
	}
	return f.LongestNonFlexWait
}

func (f *flight) add(other flight) {
	f.LongestNonFlexWait = max(f.nonFlexWait(), other.nonFlexWait())
	f.FlexRunning += other.FlexRunning
	f.FlexWaiting += other.FlexWaiting
	f.InFlight += other.InFlight
	f.Waiting += other.Waiting
	f.LongestWait = max(f.LongestWait, other.LongestWait)
}

// eachFlight calls do for each open entry. b.mu is held.
func (b *Book) eachFlight(do func(Pair, flight)) {
	now := time.Since(b.started)
	for _, e := range b.open {
		f := flight{InFlight: 1}
		if since := time.Duration(e.waitsSince.Load()); since > 0 && now-since >= shortestWait {
			f.Waiting = 1
			f.LongestWait = now - since
		}
		if e.isFlex() {
			f.FlexWaiting = f.Waiting
			f.FlexRunning = 1 - f.Waiting
		}
		do(e.pair, f)
	}
}

// WaitingByModel counts the requests that wait in this node.
func (b *Book) WaitingByModel() map[string]int64 {
	waiting := make(map[string]int64)
	b.mu.Lock()
	defer b.mu.Unlock()
	b.eachFlight(func(pair Pair, f flight) { waiting[pair.Model] += f.Waiting })
	return waiting
}
