package room

import (
	"cmp"
	"math"
	"time"

	"kvca/internal/heuristic"
	"kvca/state/average"
)

const (
	// The speed rises by firstRise of itself with each reading until the engine has fallen behind once. From then on it rises
	// by leastRise, and by riseGrowth times as much with each further reading.
	firstRise  = 0.75
	leastRise  = 0.01
	riseGrowth = 1.25
	// maxLead is how many times the booked prefill the speed may be, unless it holds requests back from an engine with room.
	maxLead = 2.5
	// The bound on pending prefill may then grow to delayLead times what is booked in the engine's quickest time to a first output.
	// Its gauges alone are no proof of room: those of a saturated embedding model are 0.
	delayLead = 1.5

	// toleratedLag is by how many seconds an engine may be behind the timers.
	toleratedLag = 0.15
	// speedCut multiplies the speed at each reading at which the engine is further behind than that.
	speedCut = 0.8
	// minPrefillRate is in bytes a second: 25 tokens.
	minPrefillRate = 100
	// restartRate, in bytes a second, is 10,000 tokens. An engine without gauges has at least that speed after each pause. Its late first
	// outputs may have been silent streams, and nothing else would take their cuts back.
	restartRate = 40_000

	// counterDrift is the part of a difference between the counter and the timers that each reading forgets. Bytes are not quite tokens.
	counterDrift = 0.25
)

// prefillSpeed searches for the speed at which an engine computes prompts, as TCP does for a link. That speed sizes the bound
// on pending prefill, and ends the prefill of an answer that has had no output by then. It rises while it is in use and the
// engine keeps up. It falls when the engine still has prompts to compute that the timers have ended.
//
// A request books its prefill when it is routed to an engine. That is pending (Engine.Prefill) until its first output or its
// timer, and further requests wait in the gateway while too much is pending. The bound is some seconds of prefill at the learned
// speed: Last.limits().prefillSeconds is that of the lowest priority. A reading shows whether the engine lags behind the timers:
// by its gauges of waiting sequences, or by its counter of computed tokens.
type prefillSpeed struct {
	rate float64 // in bytes a second; 0 until a reading has moved it
	rise float64 // its next step, as a part of it; 0 until the engine has fallen behind
	// busyUntil is when the backlog of the last reading will be computed.
	busyUntil time.Duration
	// uncounted is the booked prefill that the engine's counter has not shown.
	uncounted float64
	// quickest is the least time from a booking to its first output, 0 before any.
	quickest time.Duration

	booked bookedPrefill
	mix    promptMix
}

// read adjusts the speed to one reading. isFull says that the engine lacks slots or memory, so that a queue tells no speed. isOver says
// that the engine has computed all prompts that are booked on it.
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

	// The counter lacks the whole of a prompt that is nearly done.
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

// hasPaused reports whether the engine has got no prompt since the last reading, although it has none to compute.
func (s *prefillSpeed) hasPaused(e *Engine, r *Reading) bool {
	return s.booked.total > 0 && s.booked.last == 0 && s.busyUntil == 0 && e.Prefill == 0 && r.Late == 0
}

// followCounter reports whether the engine's counter has passed all booked prefill, as far as bytes can tell.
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

// lagInQueue returns the prefill that waits in the engine although its timers have ended it. Pending sequences may wait, except
// the first.
func (s *prefillSpeed) lagInQueue(e *Engine, r *Reading, rate float64) float64 {
	if !r.HasGauges {
		return s.lagByLateRequests(e, r, rate)
	}
	unexpected := r.ownWaiting(e) - max(e.PendingSequences-1, 0)
	return s.mix.timedSize() * float64(max(unexpected, 0))
}

// lagByLateRequests lets a late request stand for a second of prefill, which lasts until the next reading. But prompts form no queue on an
// engine that gets far fewer than its answers have shown it to compute. It has then deferred that request, or writes unseen. If those
// answers have shown too high a speed, the late ones lower it.
func (s *prefillSpeed) lagByLateRequests(e *Engine, r *Reading, rate float64) float64 {
	isLightlyLoaded := e.HasMeasuredRate && maxLead*max(s.booked.rate.Or(0), s.booked.lastingRate.Or(0)) < e.RateByAnswers()
	if r.Late == 0 || isLightlyLoaded || !heuristic.Uses("late-requests") {
		return 0
	}
	return rate
}

// lagByCounter is lagInQueue by the counter, which shows it before a queue forms. The engine's steps must confirm it, or prompts
// with fewer tokens than expected would slow the timers for good.
func (s *prefillSpeed) lagByCounter(e *Engine, r *Reading) float64 {
	if !r.PromptsFillSteps {
		return 0
	}
	return s.mix.timedPart() * max(s.uncounted-float64(e.Prefill), 0)
}

// probe raises the speed of an engine that keeps up. It goes beyond maxLead where prompts are pending for long on an engine that
// is not busy with them, as behind a slow network, and takes that back once the engine is.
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
	case isAtBound(rate) && heuristic.Uses("round-trip-allowance"):
		onTheWay := delayLead * s.quickest.Seconds() * s.booked.rate.Or(0)
		s.rate = max(rate, min(raised, onTheWay/Last.limits().prefillSeconds))
	default:
		return
	}
	if heuristic.Uses("accelerating-probe") {
		s.rise = min(s.rise*riseGrowth, firstRise)
	}
}

// bookedPrefill measures what all nodes book on an engine.
type bookedPrefill struct {
	last float64 // between the last two readings
	// These are in bytes a second, over about one second and ten.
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

// promptMix has fading sums over the last prompts that this node has booked on an engine. It stands for those of all nodes.
type promptMix struct {
	// booked is their prefill, and counted what the engine will count for it.
	booked, counted float64
	// These are of the requests with a timer.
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

// asBooked returns the prefill that was booked for what the engine has counted.
func (m *promptMix) asBooked(counted int64) float64 {
	return float64(counted) * max(m.booked, 1) / max(m.counted, 1)
}

// timedSize is the mean prefill of a timed sequence. It fades to 0 without any.
func (m *promptMix) timedSize() float64 { return m.timed / max(m.timedSequences, 0.25) }

// timedPart is their part of all prefill, 0 to 1.
func (m *promptMix) timedPart() float64 { return m.timed / max(m.booked, 1) }

// duration is an hour at most.
func duration(seconds float64) time.Duration {
	return time.Duration(min(seconds, time.Hour.Seconds()) * float64(time.Second))
}
