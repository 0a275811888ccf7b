package room

import (
	"cmp"
	"math"

	"kvca/internal/heuristic"
)

const (
	// On an engine whose slots are unknown, lower priorities begin with firstSequences for each data-parallel rank. With each
	// reading they go beyond the most that it has run by as many as end in entrySeconds. One step too many then keeps higher
	// priorities out for that long. The step is leastEntry to mostEntry of those sequences, and one for each rank.
	firstSequences = 13
	entrySeconds   = 2
	leastEntry     = 0.04
	mostEntry      = 1.0
	// peakFade is the part of the most running sequences that a reading keeps.
	peakFade = 0.99
	// A queue shows a ceiling only behind nearPeak of that number, and of the sequences that don't wait. Fewer run behind long prompts.
	nearPeak = 0.8
	// A queue has lasted from lastingReadings on.
	lastingReadings = 2
	// restReadings is for how many readings no probe follows, for each reading that the last queue lasted. So probes delay
	// higher priorities for a small part of the time. maxRestReadings bounds that.
	restReadings    = 10
	maxRestReadings = 120
	// probeStep is the part of the ceiling that a probe adds with each reading.
	probeStep = 0.04
)

// slotBounds is what readings say of the sequences that an engine can run. The zero value bounds nothing.
type slotBounds struct {
	// ceiling is how many it ran beside its last lasting queue, and 0 if it has run clearly more since.
	ceiling int64
	// probe is by how many lower priorities may exceed their part of the ceiling.
	probe float64
	// next is how many it may have for a request of a lower priority to enter before the next reading. 0 is any number.
	next float64
}

// allowed returns the sequences up to which requests of that priority enter, or infinity. Those that leave no headroom
// exceed the ceiling a little, so that the engine's queue confirms it or more sequences run. A lone tenant has no order to keep,
// and its conversations would lose their caches by taking free slots elsewhere.
func (b *slotBounds) allowed(r Priority) float64 {
	ceiling := float64(b.ceiling)
	switch {
	case ceiling == 0 || r == Alone:
		return math.Inf(1)
	case !r.LeavesHeadroom():
		return ceiling + max(math.Floor(ceiling/8), 2)
	}
	return math.Floor(r.limits().fill*ceiling + b.probe)
}

// slotSearch finds an engine's slotBounds. It does not ask what the engine lacks: slots, adapters, or room for states.
//
// The ceiling is how many sequences ran while others had to queue. A probe lets a few more in, to test whether that still holds.
type slotSearch struct {
	slotBounds
	peak               float64 // the most running sequences of late
	entry              float64 // the step beyond it, as a part of it; 0 stands for mostEntry
	running, sequences int64   // at the last reading
	withWaiters        int     // readings in a row at which any may have waited for room
	queued             int     // readings in a row with a queue
	computed           int64   // the prefill that those have counted
	rest               int     // readings until the next probe
	wholeRest          int     // the same at the last queue
	isBlind            bool    // the last reading had no gauges
}

// setRequestTime records for how many seconds a request of a lower priority runs, 0 if none has ended.
func (s *slotSearch) setRequestTime(seconds float64) {
	s.entry = leastEntry
	if seconds > 0 {
		s.entry = min(max(entrySeconds/seconds, leastEntry), mostEntry)
	}
}

// read is Learner.Read for the slots.
func (s *slotSearch) read(e *Engine, r *Reading) {
	if !r.HasGauges {
		s.readBlind(e, r)
		return
	}
	s.isBlind = false
	if !heuristic.Uses("running-peak") {
		s.peak = 0
	}
	s.peak = max(peakFade*s.peak, float64(r.Running))
	if isClearlyMore(r.Running, s.ceiling) || s.probe > float64(s.ceiling) {
		s.ceiling = 0
		s.probe = 0
		s.wholeRest = 0
	}
	// The gauge lacks the sequences that end in their first step, such as embeddings.
	taken := float64(max(r.Running, min(e.Sequences, s.sequences)-r.Waiting))
	if s.isQueue(e, r) {
		s.readQueue(e, r, taken)
	} else {
		s.queued = 0
		s.readRoom(e)
		s.next = s.nextStep(e, taken)
	}
	s.running = r.Running
	s.sequences = e.Sequences
}

// nextStep returns slotBounds.next for an engine without a queue that works on so many sequences.
func (s *slotSearch) nextStep(e *Engine, taken float64) float64 {
	if e.Slots > 0 {
		return 0
	}
	replicas, step := float64(max(e.Replicas, 1)), cmp.Or(s.entry, mostEntry)
	return max(math.Round((1+step)*max(s.peak, taken))+replicas, firstSequences*replicas)
}

// readBlind keeps the ceiling of an engine that has lost its gauges. A late request then stands for a queue.
func (s *slotSearch) readBlind(e *Engine, r *Reading) {
	if !s.isBlind || r.Late > 0 {
		s.probe = 0
		s.rest = maxRestReadings
	}
	s.isBlind = true
	s.next = 0
	s.readRoom(e)
}

// isQueue reports whether sequences wait for room on all ranks. Some gauges also count arrivals that only wait for the next step,
// which must set no ceiling. So a queue as short as that counts only at the known slots, or from shortQueueReadings on.
func (s *slotSearch) isQueue(e *Engine, r *Reading) bool {
	const (
		stepSeconds        = 0.2
		shortQueueReadings = 5
	)
	beyondOneEach := r.Waiting - int64(max(e.Replicas, 1))
	if beyondOneEach < 0 || r.PromptsFillSteps {
		s.withWaiters = 0
		return false
	}
	s.withWaiters++
	arrivals := stepSeconds * s.entry / entrySeconds * float64(r.Running)
	known := cmp.Or(s.ceiling, e.Slots)
	isAtSlots := known > 0 && !isClearlyMore(known, r.Running)
	return isAtSlots || float64(beyondOneEach) > math.Round(arrivals) || s.withWaiters >= shortQueueReadings
}

// readQueue takes a reading at which sequences wait, while the engine works on so many.
func (s *slotSearch) readQueue(e *Engine, r *Reading, taken float64) {
	if isClearlyMore(r.Running, s.running) { // it still takes more
		s.queued = 0
	}
	if s.queued == 0 {
		s.computed = 0
	}
	s.queued++
	s.computed += r.Computed
	if s.queued < lastingReadings {
		return
	}
	s.next = max(taken, 1)
	running := float64(r.Running)
	if s.mayBeBehindPrompts(e, r) || !heuristic.Uses("learned-slots") {
		return
	}
	// The gauge bounds a full memory better, since later requests may be smaller. The first waiter holds up the others, and is
	// likely to be the longest.
	if running > 0 && running >= nearPeak*max(s.peak, float64(e.Sequences-r.Waiting)) && !r.lacksMemoryFor(r.LongestPrompt) {
		s.ceiling = max(r.Running, s.running, min(s.ceiling, int64(math.Ceil(s.peak))))
		s.planProbe()
	}
}

// mayBeBehindPrompts reports whether running prompts could explain the queue. The counters of an engine stand still during a long
// prompt, as they do while all slots write long answers. Only a queue that outlasts the booked prefill tells those apart.
func (s *slotSearch) mayBeBehindPrompts(e *Engine, r *Reading) bool {
	if !r.HasCounter { // only the bookings show that most running sequences are still in prefill
		return e.PendingSequences > r.Waiting+r.Running/2
	}
	isAtCeiling := s.ceiling > 0 && !isClearlyMore(s.ceiling, r.Running)
	return !isAtCeiling && s.computed == 0 && float64(e.Prefill) > float64(s.queued)*e.PrefillRate
}

// planProbe puts the next probe off after a queue at the ceiling, for twice as long as before if a probe has caused it.
func (s *slotSearch) planProbe() {
	if s.probe > 0 {
		s.wholeRest *= 2
	}
	s.probe = 0
	s.wholeRest = min(max(s.wholeRest, restReadings*s.queued), maxRestReadings)
	s.rest = s.wholeRest
}

// readRoom takes a reading at which no sequence waits for a slot.
func (s *slotSearch) readRoom(e *Engine) {
	s.rest = max(s.rest-1, 0)
	isInUse := float64(e.Sequences+e.Foreign) >= s.allowed(Last)/2
	if s.ceiling > 0 && s.rest == 0 && isInUse {
		s.probe += probeStep * float64(s.ceiling)
	}
}

// isClearlyMore compares two counts of running sequences. Each lacks those that have just ended.
func isClearlyMore(running, than int64) bool { return running > than+(than+8)/16 }
