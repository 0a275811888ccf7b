package accounting

import (
	"cmp"
	"slices"
	"sync/atomic"
	"time"
)

// Entry is a request in flight. The zero value is not open, and its methods do nothing. They belong to the request's goroutine.
type Entry struct {
	book *Book
	pair Pair
	// index is its place in Book.open, which Book.mu guards.
	index int
	// waitsSince is the time since the book's start, and at least 1. It is 0 while the request does not wait.
	waitsSince atomic.Int64
}

// Open counts a request as in flight, until e.Close.
func (b *Book) Open(e *Entry, tenant, model string) {
	e.book = b
	e.pair = Pair{cmp.Or(tenant, NoTenant), model}
	b.mu.Lock()
	defer b.mu.Unlock()
	e.index = len(b.open)
	b.open = append(b.open, e)
}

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
}

func (f *flight) add(other flight) {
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
		do(e.pair, f)
	}
}
