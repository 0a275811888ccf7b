package fleet

import (
	"cmp"
	"math"
	"sync"
	"sync/atomic"

	"kvca/state/average"
)

// engineQueue has what scrapes have shown about one engine's requests. Bypass requests are those that no node has
// booked on the engine. Take its lock after the lock of the backend's Account.
type engineQueue struct {
	mu           sync.Mutex
	running      int64 // at the last scrape
	mostRunning  int64 // at any scrape
	learnedSlots int64 // from room.Learner, or 0 if unknown
	leastBypass  int64 // the bypass when a peer fell silent, as far as later scrapes confirm it
	lastUnbooked int64 // how much of leastBypass the last scrape showed

	secondsPerSlot average.Mean // between the ends of two requests, while all slots are taken
	waiting        atomic.Int64 // at the last scrape
	orphans        atomic.Int64 // the silent peers' part of leastBypass; written under mu
}

// engineSlots returns the number of sequences that b's engine runs at once. It uses the first known value of these:
// configured or reported, learned, implied by a fixed --max-active, or the default. The caller holds the queue's lock.
//
// A backend has two numbers of slots:
//
//   - engineSlots is how many sequences the engine runs. Further requests wait in the engine's own queue, and routing
//     prices that wait.
//   - AllowedSlots is how many the gateway sends it. Further requests wait in the gateway's queue.
//
// For example, a vLLM reports no number, and --max-active is 32. Both values are 32 at first. If requests then queue
// behind 16 running ones, engineSlots becomes 16, and AllowedSlots stays 32.
func engineSlots(b *Backend) Sourced[int] {
	described := b.Described().Slots
	if described.From != "" && described.From != FromDefault {
		return described
	}
	var implied Sourced[int]
	if f := b.Fleet(); f != nil {
		implied = Count(b.AllowedSlots(f.MaxActive()), FromMaxActive)
	}
	if b.queue.mostRunning > int64(implied.Value) {
		implied = Sourced[int]{}
	}
	return cmp.Or(Count(int(b.queue.learnedSlots), FromTraffic), implied, described)
}

// publishSlots stores engineSlots where decisions read it without a lock, and returns it. Call it after any of its
// inputs has changed.
func publishSlots(b *Backend) Sourced[int] {
	b.queue.mu.Lock()
	defer b.queue.mu.Unlock()
	slots := engineSlots(b)
	b.slots.Store(int32(min(slots.Value, MaxRunning)))
	return slots
}

// AllowedSlots returns how many requests b may have at once. most is a value of SetMaxActive. Slots that are only
// learned or assumed don't count, so under AutoMaxActive the result is 0 unless the slots are configured or reported.
func (b *Backend) AllowedSlots(most int) int {
	told := b.Described().Slots
	share := int(min(math.Ceil(float64(max(most, 0))*b.Speed()), MaxRunning))
	switch {
	case told.From == FromConfig, told.From == FromEngine && most == AutoMaxActive:
		return min(told.Value, MaxRunning)
	case told.From == FromEngine:
		return min(told.Value, share)
	}
	return share
}

// recordQueue records a scrape's running requests, and the number of slots that has been learned.
func recordQueue(b *Backend, running int64) {
	defer publishSlots(b)
	a, q := b.Account(), b.queue
	a.mu.Lock()
	defer a.mu.Unlock()
	q.mu.Lock()
	defer q.mu.Unlock()
	q.running = running
	q.mostRunning = max(q.mostRunning, running)
	q.learnedSlots = a.learner.LearnedSlots()
}

// LastWaiting returns how many requests were waiting inside b's engine at its last scrape, or 0 if the engine does not
// report that. It takes no lock.
func (b *Backend) LastWaiting() int64 { return b.queue.waiting.Load() }
