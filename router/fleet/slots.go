package fleet

import (
	"cmp"
	"math"
	"sync"
	"sync/atomic"

	"kvca/state/average"
)

// engineQueue is what the scrapes have shown of one engine's requests. The bypass are those that no node has booked there.
// Its lock comes after that of the backend's account of memory.
type engineQueue struct {
	mu           sync.Mutex
	running      int64 // at the last scrape
	mostRunning  int64 // at any scrape
	learnedSlots int64 // by room.Learner, 0 unknown
	leastBypass  int64 // the bypass when a peer fell silent, as far as each scrape since has confirmed it
	lastUnbooked int64 // how much of leastBypass the last scrape showed

	secondsPerSlot average.Mean // from the end of one request to the next, while all slots are taken
	waiting        atomic.Int64 // at the last scrape
	orphans        atomic.Int64 // the silent peers' part of leastBypass; written under mu
}

// engineSlots returns the first of these that is known: the slots as told, as learned, as a number of SetMaxActive implies,
// and as assumed. The caller holds the queue's lock.
//
// Requests beyond an engine's slots wait in its own queue, however little they have to compute. A backend has two such numbers:
//
//   - engineSlots is what the engine runs, as far as is known. It prices the wait in the engine.
//   - AllowedSlots is what the gateway lets it have. It keeps requests in the gateway's queue.
//
// Take a vLLM that tells no number, under --max-active 32. Both are 32 at first. If requests then queue behind 16 running ones,
// its engineSlots become 16, and its AllowedSlots stay.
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

// publishSlots stores engineSlots where decisions read it without a lock, and returns it. Call it after any of its inputs has changed.
func publishSlots(b *Backend) Sourced[int] {
	b.queue.mu.Lock()
	defer b.queue.mu.Unlock()
	slots := engineSlots(b)
	b.slots.Store(int32(min(slots.Value, MaxRunning)))
	return slots
}

// AllowedSlots returns how many requests b may have at once under that argument of SetMaxActive. Slots that are only learned
// or assumed limit nothing, so under AutoMaxActive it is 0 unless they are told.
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

// recordQueue takes the running requests of a scrape, and the slots that the scrapes have taught.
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

// LastWaiting returns how many requests waited inside b's engine at its last scrape, or 0 if it does not tell. It takes no lock.
func (b *Backend) LastWaiting() int64 { return b.queue.waiting.Load() }
