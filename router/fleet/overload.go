package fleet

import (
	"sync"
	"time"

	"kvca/state"
	"kvca/state/average"
	"kvca/state/session"
)

const (
	// The sums in repeats decay exponentially, and span about repeatMemory requests. They are valid only with at least
	// minRepeats repeated prompts, of which the last has ended within repeatsValidFor.
	repeatMemory    = 64
	minRepeats      = 12
	repeatsValidFor = 3 * time.Minute
	// holdableMemory is about how many repeated prompts the measured mix of clients spans. It is longer than
	// repeatMemory, so that a few busy sessions do not dominate the mix.
	holdableMemory = 256
	// A fleet is overloaded if the recomputed bytes are at least overloadedLoss of both the repeated bytes and all
	// computed bytes, and at least overloadedQueue of the repeating requests were queued, in the engine or in the
	// gateway.
	overloadedLoss  = 0.3
	overloadedQueue = 0.5
	// Thrashing has the same condition on queueing, but lower thresholds for the recomputed bytes: thrashingLoss of the
	// repeated bytes, and thrashingWaste of all computed bytes.
	thrashingLoss, thrashingWaste = 0.1, 0.2
)

// modelRepeats has one model's statistics of repeated prompts. The zero value is empty.
type modelRepeats struct {
	mu  sync.Mutex
	all repeats
	// ofSessions counts standalone requests only in computed. Many standalone requests with one system prompt always
	// hit the cache, and would hide that sessions are thrashing.
	ofSessions repeats
}

// repeats has exponentially decaying sums over the latest requests. repeated, lost and computed are in bytes, as in
// RepeatSample.
type repeats struct {
	repeated, lost, computed float64
	// requests counts the requests that repeated a recent prompt, and queued counts how many of them had to wait.
	requests, queued float64
	last             time.Duration  // when the latest such request ended
	pauses           session.Pauses // the pauses before these requests
	pauseCount       int64          // the number of pauses since the node started
	// refill is the time that backend needs to prefill as much as fits into its cache, or 0 if unknown.
	refill time.Duration
	// backend has served the latest request that repeated a prompt.
	backend state.BackendNumber
	// holdable is the repeated bytes of the requests that --session-wait auto may queue, and unholdable is the other
	// repeated bytes. Both decay with holdableMemory.
	holdable, unholdable float64
}

// RepeatSample describes one finished request. Its lengths are in bytes.
type RepeatSample struct {
	// Computed is the part of the prompt that was not cached. Repeated is the prefix that this node had routed shortly
	// before, and Lost is the part of Repeated that the engine had evicted.
	Computed, Repeated, Lost int64
	Queued                   bool // the request waited for other requests
	Holdable                 bool // --session-wait auto may queue the request
	FollowUp                 bool // the request continues a conversation
	Backend                  state.BackendNumber
	// Pause is the time since the response to the earlier prompt. Refill is the time that the backend needs to prefill
	// as much as fits into its cache, or 0 if unknown.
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

// Overload is the state of one model's caches, according to a node's latest requests. A fleet is overloaded when it
// spends much of its time recomputing prompts that it has recently evicted. Each node detects this from its own
// requests, whether or not session admission (--session-wait) is enabled.
type Overload struct {
	// Recomputed is the fraction of the repeated bytes that engines had to recompute, from 0 to 1. It is 0 while there
	// are too few samples.
	Recomputed float64
	// Overloaded is true if recomputation takes much of the fleet's time, and requests are queueing.
	Overloaded bool
	// HoldingPays is true if the pauses between turns are short enough for --session-wait to raise throughput. It is
	// also true while the cache size is unknown, or too few pauses have been measured.
	HoldingPays bool
}

// Overload evaluates the model's latest requests on this node. nodes is the size of the cluster. It returns the zero
// value if the requests are too few or too old.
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

// Thrashing is the input from which --session-wait auto decides whether to start session admission for a model.
type Thrashing struct {
	// HoldingWouldCure is true if sessions evict each other, and queueing some of them is known to raise throughput. If
	// it is false, the other fields are 0.
	HoldingWouldCure bool
	// Holdable is the fraction of the repeated bytes whose requests --session-wait auto may queue, from 0 to 1.
	Holdable float64
	// Backend has served the latest repeated prompt.
	Backend state.BackendNumber
}

// Thrashing evaluates the model's latest requests on this node. nodes is the size of the cluster.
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

// areEnough reports whether there are enough recent samples to evaluate.
func (s *repeats) areEnough(now time.Duration) bool {
	return s.requests >= minRepeats && s.repeated > 0 && now-s.last <= repeatsValidFor
}

func (s *repeats) mostlyQueue() bool { return s.queued >= overloadedQueue*s.requests }

// pausesPay reports whether pauses are short enough that reserving cache space for a paused session raises throughput.
// It is false while the cache size is unknown.
//
// If a session's previous turn went through another node, this node measures that whole turn as part of a pause. With
// eight nodes, only about one measured pause in eight is a real one, so only the shortest eighth is used.
func (s *repeats) pausesPay(nodes int) bool {
	return s.pauses.Shortest(1/float64(nodes)).BestKeep(s.refill) > 0
}

var keptShareKind = average.Kind{Memory: 16, Max: 1}

// CountRepeat adds a request that b has served to b's KeptShare.
func (b *Backend) CountRepeat(one *RepeatSample) {
	b.capacity.keptShare.AddRatio(keptShareKind, float64(one.Repeated-one.Lost), float64(one.Repeated), 1)
}

// KeptShare returns the fraction of the recently repeated bytes that b still had cached, from 0 to 1. It covers only
// this node's requests, and is 1 before the first sample.
func (b *Backend) KeptShare() float64 { return b.capacity.keptShare.Or(1) }
