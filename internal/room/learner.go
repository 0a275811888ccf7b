package room

import (
	"cmp"
	"time"
)

// Reading is what an engine has shown at one moment, usually by its metrics.
type Reading struct {
	// At is the time, on any clock that the calls of one Learner share.
	At time.Duration
	// Booked is all prefill that the nodes have ever booked on the engine. It may wrap around.
	Booked int64

	// HasGauges says that the next four fields are set.
	HasGauges bool
	// Usage is the part of its memory that is in use, 0 if that is unknown.
	Usage float64
	// Running and Waiting count sequences, foreign ones included.
	Running, Waiting int64
	// PromptsFillSteps says that its counters show prefill as what the waiting sequences wait for.
	PromptsFillSteps bool

	// Computed is the prefill that it has ended since the last reading, if it HasCounter.
	Computed   int64
	HasCounter bool

	// Late is how many requests of the gateway have had no output by their Engine.Deadline. Only an engine without gauges needs it.
	Late int64
}

// ownWaiting is how many sequences would wait if the foreign ones came last.
func (r *Reading) ownWaiting(e *Engine) int64 { return max(r.Waiting-e.Foreign, 0) }

// lacksMemory reports whether one more sequence like the running ones would fill the memory.
func (r *Reading) lacksMemory() bool {
	const fullUsage = 0.95
	return r.Usage+r.Usage/float64(max(r.Running, 1)) > fullUsage
}

// Learner keeps what the readings of one engine have shown. The zero value knows nothing.
type Learner struct {
	gauge    gauge
	speed    prefillSpeed
	slots    slotSearch
	scarcity scarcity
	hasQueue bool
}

// Complete adds what is learned to an engine whose other fields are set. Its PrefillRate stays until readings have moved it.
func (l *Learner) Complete(e *Engine, now time.Duration) {
	e.gauge = l.gauge
	e.untold = l.slots.slotBounds
	e.scarcity = l.scarcity
	e.throughput = l.speed.booked.lastingRate
	e.quickest = l.speed.quickest
	e.hasQueue = l.hasQueue
	e.modelRate = e.PrefillRate
	e.PrefillRate = cmp.Or(l.speed.rate, e.PrefillRate)
	e.Prefill = max(e.Prefill, int64((l.speed.busyUntil-now).Seconds()*e.PrefillRate))
}

// Read learns from a reading, of which it expects about one a second. e is the engine at that moment, before Complete. The
// result says that the engine has computed all prompts that are booked on it.
func (l *Learner) Read(e *Engine, r *Reading) (isPrefillOver bool) {
	l.hasQueue = r.ownWaiting(e) > 0
	l.gauge.read(e, r)
	l.slots.read(e, r)
	complete := *e
	l.Complete(&complete, r.At)
	lacking := complete.lacking(r)
	l.scarcity.add(lacking)
	return l.speed.read(e, r, r.HasGauges && !r.PromptsFillSteps && (lacking == Slots || r.lacksMemory()))
}

// ReadSlots is Read for a gateway that books no room, and so learns only the slots. Of e it needs Slots, Replicas, Sequences
// and Foreign.
func (l *Learner) ReadSlots(e *Engine, r *Reading) { l.slots.read(e, r) }

// LearnedSlots returns how many sequences the engine ran beside its last lasting queue, or 0. The number ends once clearly more run,
// or within about two busy minutes without a queue: routing by too low a number would never show that more can run.
func (l *Learner) LearnedSlots() int64 { return l.slots.ceiling }

// AddBooking counts a request that this node has booked with so much prefill. isTimed says that a timer may end that prefill.
func (l *Learner) AddBooking(d *Size, prefill int64, isTimed bool) {
	l.speed.mix.add(d, prefill, isTimed)
	if d.Rank.LeavesHeadroom() {
		l.slots.setRequestTime(d.Forecast.Seconds)
	}
}

// AddOutput counts a request whose first output has come so long after its booking.
func (l *Learner) AddOutput(after time.Duration) {
	l.speed.quickest = max(min(cmp.Or(l.speed.quickest, after), after), 1)
}
