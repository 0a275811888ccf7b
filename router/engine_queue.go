package router

import (
	"cmp"
	"sync"
)

// An engine runs a limited number of requests at once: its slots. Further ones wait in
// its own queue, however little they have to compute. This file learns the slots from the
// engine's metrics where they are not described, and prices that wait.

const (
	// slotReadings is how many readings in a row must show a queue behind the most
	// requests that ever ran, for that number to be taken as the slots.
	slotReadings = 2
	// fewerSlotsReadings is the same for a lower number: the engine was set up anew. Long
	// prompts also make a queue, but the running requests then vary.
	fewerSlotsReadings = 60
)

// engineQueue is what is learned of one engine's queue.
type engineQueue struct {
	mu       sync.Mutex
	peak     int64 // most requests seen running
	running  int64 // at the last reading
	slots    int   // learned, 0 unknown
	readings int   // in a row with a queue behind that many

	departures rate // requests a second, while all slots are taken
}

// SetQueue records one reading of how many requests the engine runs and how many wait in
// its queue.
func (b *Backend) SetQueue(running, waiting int64) {
	e := b.queue
	e.mu.Lock()
	defer e.mu.Unlock()
	defer b.publishSlots()
	if running != e.running || waiting <= 0 {
		e.running, e.readings = running, 0
	}
	if running > e.peak {
		e.peak = running
		e.slots = 0
	}
	if waiting <= 0 || running <= 0 {
		return
	}
	if e.readings++; e.readings >= fewerSlotsReadings || e.readings >= slotReadings && running == e.peak {
		e.peak = running
		e.slots = int(running)
	}
}

// knownSlots returns the slots as described, or else as learned, or else as assumed. The caller
// holds the queue's lock, as for publishSlots.
func (b *Backend) knownSlots() Sourced[int] {
	described := b.described().Slots
	learned := Count(b.queue.slots, FromTraffic)
	if described.From == FromDefault {
		return cmp.Or(learned, described)
	}
	return cmp.Or(described, learned)
}

func (b *Backend) publishSlots() { b.slots.Store(int32(min(b.knownSlots().Value, maxRunning))) }

// slotWait is how long the request would wait for a slot of the eligible backend i, as
// the bytes of CBR that the model computes in that time. The backend's novel-block load
// is part of that wait and counts already, so it is taken off.
func (q *selection) slotWait(i int, m *model) float64 {
	f := &q.states[i]
	ahead := f.ahead()
	if ahead == 0 {
		return 0
	}
	return max(q.waitBytes(i, ahead, m)-float64(q.loads[i].Novel)*f.slowness, 0)
}

// waitBytes is the time in which the eligible backend i ends so many requests, in the same unit.
// Its slots must be known.
func (q *selection) waitBytes(i int, requests int64, m *model) float64 {
	seconds := float64(requests) / q.eligible[i].queue.departures.perSecond(float64(q.states[i].slots))
	return seconds * m.prefillSpeed().Value
}

// ahead is how many requests must end before the backend has a slot for one more; 0 if its
// slots are unknown.
func (f *backendState) ahead() int64 {
	if f.slots == 0 {
		return 0
	}
	return max(f.active+1-int64(f.slots), 0)
}

// copySharers is between how many requests the cost of copying the shared prefix is
// split, at least 1. While all its holders have a queue, a copy serves as many as wait
// for each slot, in the engine and in the gateway.
// A prefix with two continuations is no more than an edited conversation.
func (q *selection) copySharers() float64 {
	d := &q.discount
	if d.shared == 0 || q.longest < d.sharedBytes {
		return 1
	}
	sharers := int64(d.fan[d.shared-1]) - 1
	for i := 0; i < len(q.states) && sharers > 1; i++ {
		if f := &q.states[i]; q.held[i] >= d.sharedBytes {
			waiting := f.ahead()
			if waiting > 0 {
				waiting += int64(q.req.Waiting)
			}
			sharers = min(sharers, max(waiting/int64(max(f.slots, 1)), 1))
		}
	}
	return float64(sharers)
}
