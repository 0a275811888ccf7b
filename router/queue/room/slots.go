package room

import (
	"cmp"
	"math"
)

const (
	// If an engine's slots are unknown, low priorities are admitted gradually. They start with firstSequences per
	// data-parallel rank. At each reading they may exceed the recent peak by as many sequences as end within
	// entrySeconds, so one step too many delays higher priorities for only that long. As a fraction of the peak, the
	// step is between leastEntry and mostEntry.
	firstSequences = 13
	entrySeconds   = 2
	leastEntry     = 0.04
	mostEntry      = 1.0
	// peakFade multiplies the peak of the running sequences at each reading. The peak fades slowly, so
	// that a batch that arrives in waves need not ramp up for each wave.
	peakFade = 0.99
	// A queue reveals the ceiling only if at least nearPeak of the peak is running, and the same fraction of the booked
	// sequences that aren't waiting. If fewer are running, the queue is probably caused by long prompts.
	nearPeak = 0.8
	// lastingReadings is the number of consecutive readings from which a queue counts as lasting.
	lastingReadings = 2
	// restReadings is how many readings pass before the next probe, for each reading that the last queue lasted. So
	// probes delay higher priorities for only a small fraction of the time. maxRestReadings caps that pause.
	restReadings    = 10
	maxRestReadings = 120
	// probeStep is the fraction of the ceiling that a probe adds at each reading.
	probeStep = 0.04
)

// slotBounds has what readings have shown about the number of sequences that an engine can run. The zero value limits
// nothing.
type slotBounds struct {
	// ceiling is the number of sequences that ran when the engine last had a lasting queue. It is 0 if clearly more
	// have run since.
	ceiling int64
	// probe is the number of sequences by which low priorities may exceed their fraction of the ceiling.
	probe float64
	// next is the number of sequences up to which low priorities are admitted before the next reading. 0 means no
	// limit.
	next float64
}

// allowed returns the number of sequences up to which requests of priority r are admitted, or infinity. Priorities
// without headroom may exceed the ceiling a little, so that the engine either confirms it by a queue or runs more. A
// lone tenant is not limited, because it competes with no other, and its conversations would lose their caches by
// moving to free slots elsewhere.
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

// slotSearch learns the number of slots of an engine that does not report it.
//
// For example, an engine runs 32 sequences while others wait, for two readings in a row. The ceiling is then 32, and
// the lowest priority may fill 80 % of it. After a pause, a probe admits a few more sequences at each reading. If a
// queue forms again, the next pause is twice as long (exponential backoff). If clearly more than 32 run, the ceiling is
// forgotten. It does not matter whether the engine really lacks slots, adapters or memory for recurrent states.
type slotSearch struct {
	slotBounds
	peak               float64 // a decaying maximum of the running sequences
	entry              float64 // the step beyond peak, as a fraction of it; 0 means mostEntry
	running, sequences int64   // at the last reading
	withWaiters        int     // consecutive readings with waiting sequences
	queued             int     // consecutive readings for which isQueue was true
	computed           int64   // the prefill that the engine computed during those readings
	rest               int     // readings until the next probe
	wholeRest          int     // the value of rest just after the last queue
	isBlind            bool    // the last reading had no gauges
}

// setRequestTime sets the step of gradual admission from the duration of a low-priority request, which is 0 if none has
// ended.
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

// nextStep returns slotBounds.next for an engine that has no queue and works on taken sequences.
func (s *slotSearch) nextStep(e *Engine, taken float64) float64 {
	if e.Slots > 0 {
		return 0
	}
	replicas, step := float64(max(e.Replicas, 1)), cmp.Or(s.entry, mostEntry)
	return max(math.Round((1+step)*max(s.peak, taken))+replicas, firstSequences*replicas)
}

// readBlind handles a reading without gauges. It keeps the ceiling, and treats a late request as a queue.
func (s *slotSearch) readBlind(e *Engine, r *Reading) {
	if !s.isBlind || r.Late > 0 {
		s.probe = 0
		s.rest = maxRestReadings
	}
	s.isBlind = true
	s.next = 0
	s.readRoom(e)
}

// isQueue reports whether sequences wait for capacity on all ranks. Some gauges also count new arrivals that only wait
// for the next engine step, and those must not set a ceiling. So a queue that arrivals could explain counts only if the
// known slots are full, or after shortQueueReadings.
func (s *slotSearch) isQueue(e *Engine, r *Reading) bool {
	const (
		stepSeconds        = 0.2
		shortQueueReadings = 5
	)
	beyondOneEach := r.Waiting - int64(max(e.Replicas, 1))
	// While prompts fill the steps, as with responses of one token, sequences wait for prefill and not
	// for slots.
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

// readQueue handles a reading at which sequences wait, while the engine works on taken sequences.
func (s *slotSearch) readQueue(e *Engine, r *Reading, taken float64) {
	if isClearlyMore(r.Running, s.running) { // the engine is still starting more sequences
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
	if s.mayBeBehindPrompts(e, r) {
		return
	}
	isNearPeak := running >= nearPeak*max(s.peak, float64(e.Sequences-r.Waiting))
	// Set no ceiling if memory is the cause, since later requests may be smaller. The first waiting request blocks the
	// others, and is likely to be the longest.
	lacksMemory := r.lacksMemoryFor(r.LongestPrompt)
	if running > 0 && isNearPeak && !lacksMemory {
		s.ceiling = max(r.Running, s.running, min(s.ceiling, int64(math.Ceil(s.peak))))
		s.planProbe()
	}
}

// mayBeBehindPrompts reports whether running prefills could explain the queue. An engine's counter of prompt tokens
// stands still during a long prompt, but also while all slots generate long responses. The two cases differ only once
// the queue outlasts the booked prefill.
func (s *slotSearch) mayBeBehindPrompts(e *Engine, r *Reading) bool {
	if !r.HasCounter { // only the bookings show that most running sequences are still in prefill
		return e.PendingSequences > r.Waiting+r.Running/2
	}
	isAtCeiling := s.ceiling > 0 && !isClearlyMore(s.ceiling, r.Running)
	return !isAtCeiling && s.computed == 0 && float64(e.Prefill) > float64(s.queued)*e.PrefillRate
}

// planProbe postpones the next probe after a queue at the ceiling. If a probe caused the queue, the pause is doubled.
func (s *slotSearch) planProbe() {
	if s.probe > 0 {
		s.wholeRest *= 2
	}
	s.probe = 0
	s.wholeRest = min(max(s.wholeRest, restReadings*s.queued), maxRestReadings)
	s.rest = s.wholeRest
}

// readRoom handles a reading at which no sequence waits for a slot.
func (s *slotSearch) readRoom(e *Engine) {
	s.rest = max(s.rest-1, 0)
	isInUse := float64(e.Sequences+e.Foreign) >= s.allowed(Last)/2
	if s.ceiling > 0 && s.rest == 0 && isInUse {
		s.probe += probeStep * float64(s.ceiling)
	}
}

// isClearlyMore compares two counts of running sequences with a tolerance, because each count misses the sequences that
// have just ended.
func isClearlyMore(running, than int64) bool { return running > than+(than+8)/16 }
