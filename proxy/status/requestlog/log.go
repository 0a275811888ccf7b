// Package requestlog keeps a node's recent requests in memory, and searches the requests of all
// nodes for GET /requests.
//
// A [Log] has the last 10,000 requests. Of earlier requests it keeps 1,000 that were slow and 1,000
// that got no complete response. It keeps no prompt, and truncates every text that a client can
// choose, so it stays under 12 MiB. Adding a request allocates nothing once the log is full, unless
// the request was retried.
//
// It also knows when each API key was last used: see [KeyUses].
//
// A search is a [Query]. Each node runs it from its own log, and [List.AddPeers] merges the
// responses.
//
// Requests that wait or run are not in the log: it asks for them at each search. A load that
// another node has caused shows as prefill until this node has seen the swap.
package requestlog

import (
	"container/heap"
	"math"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"kvca/proxy/status/accounting"
	"kvca/proxy/status/observe"
)

const (
	// keptRecent is how many of the latest requests a log has, whatever their result.
	keptRecent = 10_000
	// keptLonger is how many earlier requests it has of each kind: slow ones, and those without a
	// complete response.
	keptLonger = 1000
	// pageSize is how many recent requests are allocated together, and read in one acquisition of
	// the lock.
	pageSize = 250
	// minSlow is the duration below which a request never counts as slow.
	minSlow = time.Second
	// failureRounds is how many more rounds of keptRecent requests a failure is kept than a
	// rejection, so that a flood of wrong keys does not remove it.
	failureRounds = 8
)

// Log is a node's recent requests. It keeps no end users unless it is told to. It is safe for
// concurrent use.
type Log struct {
	started    time.Time
	unfinished func() []observe.Unfinished // nil for none
	keepsUsers atomic.Bool

	mu     sync.Mutex
	added  uint64
	recent [keptRecent / pageSize]*[pageSize]entry // a ring
	// These have requests that have left the ring.
	slow, unanswered archive
	lastUses         lastUses
}

// New returns the empty log of a node that started at the given time. unfinished may be nil.
func New(started time.Time, unfinished func() []observe.Unfinished) *Log {
	return &Log{started: started, unfinished: unfinished, lastUses: make(lastUses)}
}

// KeepUsers says whether end users are kept and shown. Switching it off also hides those that are
// kept.
func (l *Log) KeepUsers(on bool) { l.keepsUsers.Store(on) }

// Add keeps a finished request. It leaves out what the gateway has served itself without an error,
// such as a load balancer's health check.
func (l *Log) Add(r *observe.Record) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lastUses.note(r.Key, r.Began.UnixNano())
	if r.Attempts == 0 && r.Model == "" && r.Status < http.StatusBadRequest {
		return
	}
	at := l.added % keptRecent
	if l.recent[at/pageSize] == nil {
		l.recent[at/pageSize] = new([pageSize]entry)
	}
	e := &l.recent[at/pageSize][at%pageSize]
	if l.added >= keptRecent {
		l.retire(e)
	}
	l.added++
	e.fill(r, l.added, l.keepsUsers.Load())
}

// retire offers a request that leaves the ring to its archive. The caller holds the lock.
func (l *Log) retire(e *entry) {
	switch {
	case e.result != accounting.Answered:
		l.unanswered.offer(e)
	case e.timeline.total() >= minSlow:
		l.slow.offer(e)
	}
}

// each calls visit for every request, mostly the latest first, and holds the lock meanwhile. It
// lets other requests end between pages, and visits none twice. visit must not keep the entry.
func (l *Log) each(visit func(*entry)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	next := l.added // the entry with this number is the next to visit
	for ; next > 0 && next+keptRecent > l.added; next-- {
		at := (next - 1) % keptRecent
		visit(&l.recent[at/pageSize][at%pageSize])
		if at%pageSize == 0 {
			l.mu.Unlock()
			l.mu.Lock()
		}
	}
	for _, a := range []*archive{&l.slow, &l.unanswered} {
		for _, kept := range *a {
			if kept.number <= next {
				visit(&kept.entry)
			}
		}
	}
}

// completeSince returns the time since which the log has every request.
func (l *Log) completeSince() time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.added <= keptRecent {
		return l.started.UTC()
	}
	at := l.added % keptRecent
	oldest := &l.recent[at/pageSize][at%pageSize]
	// The ring is ordered by the requests' end times.
	return time.Unix(0, oldest.began).Add(oldest.timeline.total()).UTC()
}

// eachUnfinished is each for the requests that wait or run. It holds no lock.
func (l *Log) eachUnfinished(visit func(*entry)) {
	if l.unfinished == nil {
		return
	}
	var e entry
	for _, u := range l.unfinished() {
		e.fill(&u.Record, 0, l.keepsUsers.Load())
		e.stage = u.Stage
		visit(&e)
	}
}

// archive is a heap of at most keptLonger requests, with the one that is dropped next on top.
type archive []*archived

type archived struct {
	entry
	rank float64
}

// rankOf says how long a request deserves to stay, in rounds of keptRecent requests. Each doubling
// of its delay adds a round: a request that waited 8 s leaves together with one that waits 2 s and
// comes 20,000 requests later. So no threshold has to fit the traffic, and every request leaves at
// some time.
func rankOf(e *entry) float64 {
	rank := float64(e.number)/keptRecent + math.Log2(max(e.delay, minSlow/10).Seconds())
	if e.result == accounting.Failed {
		rank += failureRounds
	}
	return rank
}

// offer keeps e unless all kept requests rank higher. e then holds the request that was dropped,
// whose buffer can be used again.
func (a *archive) offer(e *entry) {
	rank := rankOf(e)
	if len(*a) < keptLonger {
		heap.Push(a, &archived{*e, rank})
		*e = entry{}
		return
	}
	if top := (*a)[0]; rank > top.rank {
		top.entry, *e = *e, top.entry
		top.rank = rank
		heap.Fix(a, 0)
	}
}

// Len implements heap.Interface.
func (a *archive) Len() int { return len(*a) }

// Less implements heap.Interface.
func (a *archive) Less(i, j int) bool { return (*a)[i].rank < (*a)[j].rank }

// Swap implements heap.Interface.
func (a *archive) Swap(i, j int) { (*a)[i], (*a)[j] = (*a)[j], (*a)[i] }

// Push implements heap.Interface.
func (a *archive) Push(kept any) { *a = append(*a, kept.(*archived)) }

// Pop implements heap.Interface.
func (a *archive) Pop() any {
	last := (*a)[len(*a)-1]
	*a = (*a)[:len(*a)-1]
	return last
}
