package fleet

import (
	"sync"
	"time"

	"kvca/state"
	"kvca/state/average"
	"kvca/state/session"
)

const (
	// repeatMemory is over about how many requests the sums go. They need minRepeats prompts that were
	// recent, the last of them within repeatsValidFor.
	repeatMemory    = 64
	minRepeats      = 12
	repeatsValidFor = 3 * time.Minute
	// holdableMemory is over about how many repeated prompts the mix of clients is measured. A few busy sessions must not decide it.
	holdableMemory = 256
	// A fleet is overloaded if it computes overloadedLoss of the recent bytes again, that is as large a share of
	// all that it computes, and overloadedQueue of the requests wait for others, in the engine or in the gateway.
	overloadedLoss  = 0.3
	overloadedQueue = 0.5
	// Thrashing begins earlier: when as many requests wait, the fleet computes thrashingLoss of the recent bytes again, and that is
	// thrashingWaste of all that it computes.
	thrashingLoss, thrashingWaste = 0.1, 0.2
)

// modelRepeats has the sums of one model. The zero value has none.
type modelRepeats struct {
	mu  sync.Mutex
	all repeats
	// ofSessions leaves out single calls. Many of those behind one system prompt always hit, and would hide that sessions thrash.
	ofSessions repeats
}

// repeats sums up the latest requests, in bytes of CBR.
type repeats struct {
	repeated, lost, computed float64
	// requests are those that had repeated bytes. queued are those of them that waited.
	requests, queued float64
	last             time.Duration  // when the latest of them ended
	pauses           session.Pauses // before each of them
	pauseCount       int64          // since the node's start
	// refill is the time in which the latest one's backend computes as much as its cache holds, 0 if that is unknown.
	refill time.Duration
	// backend is the latest one's.
	backend state.BackendNumber
	// holdable are the repeated bytes that --session-wait auto may hold, and unholdable the others. They fade by holdableMemory.
	holdable, unholdable float64
}

// RepeatSample is one request that has ended, in bytes of CBR.
type RepeatSample struct {
	// Computed is what its engine did not have cached. Repeated is how much of its prompt this node had routed a short while before, and
	// Lost how much of that the engine had evicted.
	Computed, Repeated, Lost int64
	Queued                   bool // it waited for other requests
	Holdable                 bool // --session-wait auto may hold it
	FollowUp                 bool // it continues a conversation
	Backend                  state.BackendNumber
	// Pause is the time since the answer to that earlier prompt. Refill is as in repeats.
	Pause, Refill time.Duration
}

// AddRepeat adds a request to the sums that Overload and Thrashing read.
func (m *Model) AddRepeat(one *RepeatSample, now time.Duration) {
	m.repeats.mu.Lock()
	defer m.repeats.mu.Unlock()
	m.repeats.all.add(one, now)
	switch s := &m.repeats.ofSessions; {
	case one.Holdable || one.FollowUp:
		s.add(one, now)
	case now-s.last <= repeatsValidFor:
		s.computed += float64(one.Computed)
	}
}

func (s *repeats) add(one *RepeatSample, now time.Duration) {
	const fade = 1 - 1.0/repeatMemory
	s.computed = s.computed*fade + float64(one.Computed)
	s.lost *= fade
	s.lost += float64(one.Lost)
	s.repeated = s.repeated*fade + float64(one.Repeated)
	if one.Repeated == 0 {
		return
	}
	s.requests = s.requests*fade + 1
	s.queued *= fade
	if one.Queued {
		s.queued++
	}
	s.holdable *= 1 - 1.0/holdableMemory
	s.unholdable *= 1 - 1.0/holdableMemory
	if one.Holdable {
		s.holdable += float64(one.Repeated)
	} else {
		s.unholdable += float64(one.Repeated)
	}
	s.last = now
	s.pauses.Add(one.Pause)
	s.pauseCount++
	s.refill = one.Refill
	s.backend = one.Backend
}

// Overload is what a node's latest requests show of one model's caches. A fleet is overloaded when it is busy computing prompts
// that it has just had. A node tells that from its own requests, whether or not --session-wait lets sessions wait for room in a
// cache.
type Overload struct {
	// Recomputed is the share of recently sent prompts that engines computed again, 0 to 1. It is 0 while there
	// are too few of them to tell.
	Recomputed float64
	// Overloaded says that this takes much of the fleet's time.
	Overloaded bool
	// HoldingPays says that the sessions' pauses are short enough for --session-wait to raise throughput. It is true
	// as well while the size of the caches is unknown, or too few pauses are known.
	HoldingPays bool
}

// Overload judges the model's latest requests at one of so many nodes. It returns the zero value if they are too few or too old.
func (m *Model) Overload(nodes int, now time.Duration) Overload {
	m.repeats.mu.Lock()
	defer m.repeats.mu.Unlock()
	s := &m.repeats.all
	if !s.areEnough(now) {
		return Overload{}
	}
	isUnknown := s.refill == 0 || s.pauseCount < minRepeats*int64(nodes)
	return Overload{
		Recomputed:  s.lost / s.repeated,
		Overloaded:  s.lost >= overloadedLoss*max(s.repeated, s.computed) && s.mostlyQueue(),
		HoldingPays: isUnknown || s.pausesPay(nodes),
	}
}

// Thrashing is what --session-wait auto reads of a node's latest requests for one model.
type Thrashing struct {
	// HoldingWouldCure says that sessions evict each other, and that holding them is known to pay. The other fields are 0 without it.
	HoldingWouldCure bool
	// Holdable is the share of the repeated prompts that auto may hold, 0 to 1.
	Holdable float64
	// Backend has answered the last of them.
	Backend state.BackendNumber
}

// Thrashing judges the model's latest requests at one of so many nodes.
func (m *Model) Thrashing(nodes int, now time.Duration) Thrashing {
	m.repeats.mu.Lock()
	defer m.repeats.mu.Unlock()
	s := &m.repeats.ofSessions
	thrashes := s.areEnough(now) && s.lost >= max(thrashingLoss*s.repeated, thrashingWaste*s.computed) && s.mostlyQueue()
	if !thrashes || !s.pausesPay(nodes) {
		return Thrashing{}
	}
	return Thrashing{HoldingWouldCure: true, Holdable: s.holdable / (s.holdable + s.unholdable), Backend: s.backend}
}

// areEnough reports whether the requests are many and recent enough to judge.
func (s *repeats) areEnough(now time.Duration) bool {
	return s.requests >= minRepeats && s.repeated > 0 && now-s.last <= repeatsValidFor
}

func (s *repeats) mostlyQueue() bool { return s.queued >= overloadedQueue*s.requests }

// pausesPay reports whether it pays to keep a paused session's room in the cache. It is false while the cache's size is unknown.
// Where the turn before went through another node, its whole time is part of what this node took for a pause.
// Among eight nodes, about one pause in eight is a true one.
func (s *repeats) pausesPay(nodes int) bool {
	return s.pauses.Shortest(1/float64(nodes)).BestKeep(s.refill) > 0
}

var keptShareKind = average.Kind{Memory: 16, Max: 1}

// CountRepeat adds a request that b has answered to its KeptShare.
func (b *Backend) CountRepeat(one *RepeatSample) {
	b.capacity.keptShare.AddRatio(keptShareKind, float64(one.Repeated-one.Lost), float64(one.Repeated), 1)
}

// KeptShare is how much b has had cached of the latest prompts that this node has sent again, 0 to 1. It is 1 before the first.
func (b *Backend) KeptShare() float64 { return b.capacity.keptShare.Or(1) }
