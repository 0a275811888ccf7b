package kvsync

import (
	"sync"
	"sync/atomic"
	"time"

	"kvca/cluster/wire"
	"kvca/state/kvindex"
)

// Feed is a source that this node reads and publishes. It has the write methods of kvindex.Source,
// and replicates each change to the subscribed peers.
type Feed struct {
	x       *Service
	state   *sourceState
	backend string
	model   string
	agent   string // empty: the feed is this node's own
	*kvindex.Source

	// subscribers counts the peers with an active stream.
	subscribers atomic.Int32

	mu        sync.Mutex // guards the fields below
	live      bool
	liveSince time.Duration // when live changed last
	problem   string
	ended     bool
	changes        // since the last flush
	listed    bool // in Service.changed
}

// SetLive sets whether the feed reflects the engine's current cache.
func (f *Feed) SetLive(on bool) {
	f.x.mu.Lock()
	defer f.x.mu.Unlock()
	if f.setLive(on) && f.agent == "" {
		f.x.choosePublisher(f.state)
	}
}

// setLive is SetLive with Service.mu held. It reports whether the state changed.
func (f *Feed) setLive(on bool) bool {
	f.mu.Lock()
	changed := !f.ended && f.live != on
	if changed {
		f.live, f.liveSince = on, f.x.host.Now()
	}
	f.mu.Unlock()
	if changed {
		f.Source.SetLive(on)
		f.offerAgain()
	}
	return changed
}

// SetProblem records why the feed does not work, or "" if it does.
func (f *Feed) SetProblem(problem string) {
	f.x.mu.Lock()
	defer f.x.mu.Unlock()
	f.setProblem(problem)
}

func (f *Feed) setProblem(problem string) {
	f.mu.Lock()
	changed := f.problem != problem
	f.problem = problem
	f.mu.Unlock()
	if changed {
		f.offerAgain()
	}
}

// offerAgain resends the offer to all peers. The caller holds Service.mu.
func (f *Feed) offerAgain() {
	if f.x.feeds[f.state.id] != f {
		return
	}
	for _, p := range f.x.host.Peers() {
		f.x.peer(p).senders.offerAgain(f)
	}
	f.x.host.ScheduleFlush()
}

// Close ends the source: what it held is forgotten, here and at the peers.
func (f *Feed) Close() {
	f.x.mu.Lock()
	defer f.x.mu.Unlock()
	f.x.closeFeed(f)
	if pl := f.state; pl.own == f {
		pl.own = nil
		f.x.choosePublisher(pl)
		f.x.forgetIfUnused(pl)
	}
}

// isUsable reports whether the feed is live or, with grace, was live or opened within ownGrace.
func (f *Feed) isUsable(now time.Duration, grace bool) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.live || grace && now-f.liveSince < ownGrace
}

func (f *Feed) offer() wire.SourceOffer {
	f.mu.Lock()
	defer f.mu.Unlock()
	return wire.SourceOffer{ID: f.state.id, Live: f.live, Model: f.model, Problem: f.problem}
}

// maxPendingBytes bounds a source's unsent changes. Beyond it the subscribers get a new copy.
const maxPendingBytes = 512 << 10

const (
	flushBytes = 32 << 10 // of pending changes, which then go out early
	pageBytes  = 12 << 10 // of one part, so that urgent frames never wait long behind it
)

// onChange collects the source's changes. It is called with the source's lock held.
func (f *Feed) onChange(blockSize int, changes []kvindex.Held, reset bool) {
	if f.subscribers.Load() == 0 {
		return // a later subscriber gets the change with its copy
	}
	f.mu.Lock()
	if reset {
		f.batch, f.cuts, f.lost, f.reset = f.batch[:0], nil, false, true
	}
	if f.blockSize = blockSize; len(f.batch)+maxBlockBytes*len(changes) > maxPendingBytes {
		f.batch, f.cuts, f.lost = f.batch[:0], nil, true
	}
	if !f.lost {
		f.append(changes)
	}
	full := len(f.batch) >= flushBytes
	list := !f.listed && !f.ended
	f.listed = f.listed || list
	f.mu.Unlock()
	if list {
		f.x.changed.mu.Lock()
		f.x.changed.list = append(f.x.changed.list, f)
		f.x.changed.mu.Unlock()
		f.x.host.ScheduleFlush()
	}
	if full {
		f.x.host.FlushEarly()
	}
}

func (f *Feed) append(changes []kvindex.Held) {
	last := 0
	if n := len(f.cuts); n > 0 {
		last = f.cuts[n-1]
	}
	for i := range changes {
		if f.batch = wire.AppendHeld(f.batch, &changes[i]); len(f.batch)-last >= pageBytes {
			last = len(f.batch)
			f.cuts = append(f.cuts, last)
		}
	}
}

// maxBlockBytes is the most that one block takes on the wire.
const maxBlockBytes = 8 + 1 + 5 + 5

// changes is a batch of changes to a source.
type changes struct {
	batch     []byte
	cuts      []int // offsets at which the batch can be split
	blockSize int
	reset     bool // the source was emptied before them
	lost      bool // they overflowed
}

// feedChanges is one feed's batch.
type feedChanges struct {
	f *Feed
	changes
}

func (f *Feed) takeChanges() feedChanges {
	f.mu.Lock()
	defer f.mu.Unlock()
	n := feedChanges{f, f.changes}
	f.changes, f.listed = changes{blockSize: f.blockSize}, false
	return n
}

// changedFeeds lists the feeds that have changed.
type changedFeeds struct {
	mu   sync.Mutex
	list []*Feed
}
