package room

import (
	"cmp"
	"math"
	"time"

	"kvca/state/average"
)

const (
	// Until the first backoff, the speed grows by firstRise (75 %) per reading, like TCP's slow start. After a backoff
	// it grows by leastRise (1 %), and that step is multiplied by riseGrowth with each further reading.
	firstRise  = 0.75
	leastRise  = 0.01
	riseGrowth = 1.25
	// maxLead caps the speed at this multiple of the recently booked prefill, because an unused speed has not been
	// tested.
	maxLead = 2.5
	// delayLead allows an exception to maxLead for a slow network. The limit on pending prefill may grow to this
	// multiple of the bandwidth-delay product: the booked rate times the shortest time to a first output. The gauges
	// alone can't prove that the engine has capacity, because a saturated embedding model reports zeros.
	delayLead = 1.5

	// toleratedLag is how many seconds an engine may be behind the timers without causing a backoff.
	toleratedLag = 0.15
	// speedCut is the backoff factor. It multiplies the speed at each reading at which the engine is further behind
	// than toleratedLag.
	speedCut = 0.8
	// minPrefillRate is the lowest speed, in bytes per second: 25 tokens.
	minPrefillRate = 100
	// restartRate is the lowest speed after a pause on an engine without gauges, in bytes per second: 10,000 tokens.
	// The late first outputs that caused earlier backoffs may only have been hidden output, and nothing else would undo
	// those backoffs.
	restartRate = 40_000

	// counterDrift is the fraction of the difference between the engine's counter and the timers that is forgotten at
	// each reading, because bytes only approximate tokens.
	counterDrift = 0.25
)

// prefillSpeed searches for the speed at which one engine computes prompts, as TCP's congestion control does for a
// link. It raises the speed while the engine keeps up, and backs off multiplicatively when the engine falls behind.
//
// For example, the speed is 40 kB per second, and a request books 20 kB of prefill. That prefill is pending
// (Engine.Prefill) until the request's first output, or until a timer ends it after 0.5 s. The timer is needed because
// a non-streaming response does not show when its prefill ends. Low-priority requests wait in the gateway while more
// than 0.2 s of prefill is pending (limitsOf). So the speed decides how fast they are admitted.
//
// If the speed is too high, the engine still has prompts to compute whose timers have ended. That difference is the
// lag. A reading shows it by the gauge of waiting sequences, by the counter of computed tokens, or by late first
// outputs.
type prefillSpeed struct {
	rate float64 // in bytes per second; 0 until a reading has changed it
	rise float64 // the next increase, as a fraction of rate; 0 until the first backoff
	// busyUntil is when the engine will have worked off the lag of the last reading.
	busyUntil time.Duration
	// uncounted is the booked prefill that the engine's counter has not shown yet.
	uncounted float64
	// quickest is the shortest time from a booking to its first output, or 0 before any output.
	quickest time.Duration

	booked bookedPrefill
	mix    promptMix
}

// read adjusts the speed to one reading. isFull says that the engine lacks slots or memory, so that its queue says
// nothing about its speed. isOver says that the engine has computed all prompts that are booked on it.
func (s *prefillSpeed) read(e *Engine, r *Reading, isFull bool) (isOver bool) {
	s.booked.read(r)
	isOver = s.followCounter(e, r)
	if !r.HasGauges && s.hasPaused(e, r) {
		s.rate = max(s.rate, e.PrefillRate, restartRate)
	}
	rate := cmp.Or(s.rate, e.PrefillRate)
	inQueue, byCounter := s.lagInQueue(e, r, rate), s.lagByCounter(e, r)
	lag := max(inQueue, byCounter)
	s.busyUntil = 0
	if lag > 0 {
		s.busyUntil = r.At + duration((float64(e.Prefill)+lag)/rate)
	}

	// The counter shows a prompt only once all of it is computed, so it may be one prompt behind.
	tolerated := toleratedLag * min(rate, maxLead*s.booked.rate.Or(0))
	if !isFull && max(inQueue, byCounter-s.mix.timedSize()) > tolerated {
		s.rate = max(speedCut*rate, minPrefillRate)
		s.rise = leastRise
		return false
	}
	if lag <= tolerated && (!r.HasCounter || r.Computed > 0) {
		s.probe(e, r, rate, isFull)
	}
	return isOver
}

// hasPaused reports whether the engine has no prompt to compute, and has been sent none since the last reading.
func (s *prefillSpeed) hasPaused(e *Engine, r *Reading) bool {
	return s.booked.total > 0 && s.booked.last == 0 && s.busyUntil == 0 && e.Prefill == 0 && r.Late == 0
}

// followCounter updates uncounted, and reports whether the engine's counter has caught up with nearly all booked
// prefill.
func (s *prefillSpeed) followCounter(e *Engine, r *Reading) bool {
	pending := float64(e.Prefill)
	if !r.HasCounter || e.Foreign > 0 {
		s.uncounted = pending
		return false
	}
	s.uncounted = max(s.uncounted+s.booked.last-s.mix.asBooked(r.Computed), 0)
	if s.uncounted < pending/8 && r.Waiting == 0 && r.Running >= e.Sequences {
		return true
	}
	s.uncounted += counterDrift * (pending - s.uncounted)
	return false
}

// lagInQueue returns the prefill that waits in the engine although its timers have ended. Sequences that are still
// pending are expected to wait, except for the first one.
func (s *prefillSpeed) lagInQueue(e *Engine, r *Reading, rate float64) float64 {
	if !r.HasGauges {
		return s.lagByLateRequests(e, r, rate)
	}
	unexpected := r.ownWaiting(e) - max(e.PendingSequences-1, 0)
	return s.mix.timedSize() * float64(max(unexpected, 0))
}

// lagByLateRequests estimates the lag without gauges. Any late request counts as one second of lag, which lasts until
// the next reading. The exception is an engine that gets far less prefill than the model's measured speed. It can't
// have a queue of prompts, so it has deferred the late request or is generating hidden output.
func (s *prefillSpeed) lagByLateRequests(e *Engine, r *Reading, rate float64) float64 {
	isLightlyLoaded := e.HasMeasuredRate && maxLead*max(s.booked.rate.Or(0), s.booked.lastingRate.Or(0)) < e.RateByAnswers()
	if isLightlyLoaded || r.Late == 0 {
		return 0
	}
	return rate
}

// lagByCounter estimates the lag from the counter of computed tokens, which shows it before a queue forms. The engine's
// steps must also be full of prefill, or prompts with fewer tokens than expected would lower the speed for ever.
func (s *prefillSpeed) lagByCounter(e *Engine, r *Reading) float64 {
	if !r.PromptsFillSteps {
		return 0
	}
	return s.mix.timedPart() * max(s.uncounted-float64(e.Prefill), 0)
}

// probe raises the speed of an engine that keeps up. It exceeds maxLead if prompts stay pending for long although the
// engine is not busy with them, as behind a slow network. It takes that excess back once the engine is busy.
func (s *prefillSpeed) probe(e *Engine, r *Reading, rate float64, isFull bool) {
	raised, lead := rate*(1+cmp.Or(s.rise, firstRise)), maxLead*s.booked.rate.Or(0)
	isAtBound := func(rate float64) bool {
		return s.booked.last > 0 && float64(e.Prefill) >= Last.limits().prefillSeconds*rate
	}
	isBusy := r.ownWaiting(e) > 0 || r.PromptsFillSteps
	switch {
	case rate < lead:
		s.rate = min(raised, lead)
	case isFull:
		return
	case isBusy && isAtBound(lead):
		s.rate = max(speedCut*rate, lead, minPrefillRate)
		return
	case isAtBound(rate):
		onTheWay := delayLead * s.quickest.Seconds() * s.booked.rate.Or(0)
		s.rate = max(rate, min(raised, onTheWay/Last.limits().prefillSeconds))
	default:
		return
	}
	s.rise = min(s.rise*riseGrowth, firstRise) // growing steps recover soon from an engine's stall
}

// bookedPrefill measures the rate at which all nodes book prefill on an engine.
type bookedPrefill struct {
	last float64 // the bytes that were booked between the last two readings
	// These moving averages are in bytes per second, over about two seconds and ten seconds.
	rate, lastingRate average.Mean

	hasRead bool
	readAt  time.Duration
	total   int64 // Reading.Booked at that time
}

var (
	recentRate  = average.Kind{Memory: 2, Max: math.Inf(1)}
	lastingRate = average.Kind{Memory: 11, Max: math.Inf(1)}
)

func (b *bookedPrefill) read(r *Reading) {
	if b.hasRead {
		seconds := max(r.At-b.readAt, 0).Seconds()
		b.last = float64(max(r.Booked-b.total, 0))
		b.rate.AddRatio(recentRate, b.last, seconds, 1)
		b.lastingRate.AddRatio(lastingRate, b.last, seconds, 1)
	}
	b.hasRead = true
	b.readAt = r.At
	b.total = r.Booked
}

// promptMix has exponentially decaying sums over the last prompts that this node has booked on an engine. They are
// taken as a sample of all nodes' prompts.
type promptMix struct {
	// booked is the prompts' prefill, and counted is what the engine will count for them, which differs for media.
	booked, counted float64
	// These sums cover only the requests with a timer.
	timed, timedSequences float64
}

func (m *promptMix) add(d *Size, prefill int64, isTimed bool) {
	const keep = 1 - 1.0/16
	m.booked = keep*m.booked + float64(prefill)
	m.counted = keep*m.counted + float64(d.TruePrefill(prefill))
	m.timed *= keep
	m.timedSequences *= keep
	if isTimed {
		m.timed += float64(prefill)
		m.timedSequences += float64(d.Sequences)
	}
}

// asBooked converts prefill that the engine has counted into booked prefill.
func (m *promptMix) asBooked(counted int64) float64 {
	return float64(counted) * max(m.booked, 1) / max(m.counted, 1)
}

// timedSize returns the mean prefill of a sequence with a timer. It decays to 0 if there are no such sequences.
func (m *promptMix) timedSize() float64 { return m.timed / max(m.timedSequences, 0.25) }

// timedPart returns the fraction of all prefill that has a timer.
func (m *promptMix) timedPart() float64 { return m.timed / max(m.booked, 1) }

// duration converts seconds into a Duration of at most an hour.
func duration(seconds float64) time.Duration {
	return time.Duration(min(seconds, time.Hour.Seconds()) * float64(time.Second))
}
