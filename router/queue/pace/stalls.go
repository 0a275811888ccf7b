package pace

import (
	"cmp"
	"math"

	"kvca/internal/heuristic"
	"kvca/state/average"
)

const (
	// stallMemory is over how many seconds of streaming the stalls are measured.
	stallMemory = 12.0
	// recentMemory is the same for the time of the most recent tokens.
	recentMemory = 1.5
	// assumedDuty is how much the assumed speed of prefill counts without any stall, as a part of the time.
	assumedDuty = 0.03
	// speedRise bounds the growth of the speed in one reading, as a part of it. A stall shows seconds after its prompt was booked, so a
	// batch that begins would else seem to cost nothing.
	speedRise = 0.08
)

// decayingByTime is for averages that decay only with time, and not with each sample.
var decayingByTime = average.Kind{Memory: math.Inf(1), Max: math.Inf(1)}

// stalls measures for how long prompts stop the streams. Its sums fade, and cover only the time in which streams ran.
type stalls struct {
	// So much prefill was booked in so many seconds.
	prefill, seconds float64
	// unread is for how many seconds streams have run since the last tokens.
	unread float64
	// lasting and recent are the seconds per token, over stallMemory and recentMemory.
	lasting, recent average.Mean
	// stepPart is the fraction of the tokens' time that their steps explain, over stallMemory.
	stepPart average.Mean
	// speed is the prefill that stalls the streams for one second. It is 0 until they have been paced or timed.
	speed float64
}

// addPrefill counts the bytes that were booked in so many seconds of streaming.
func (s *stalls) addPrefill(bytes, seconds float64) {
	s.prefill += bytes
	s.seconds += seconds
	s.unread += seconds
}

// addTokens counts tokens that took so many seconds together, at that step.
func (s *stalls) addTokens(tokens, seconds, step float64) {
	keep := math.Exp(-s.unread / stallMemory)
	s.prefill *= keep
	s.seconds *= keep
	s.lasting.Decay(keep)
	s.lasting.AddRatio(decayingByTime, seconds, tokens, 1)
	s.stepPart.Decay(keep)
	s.stepPart.AddRatio(decayingByTime, tokens*step, seconds, 1)
	s.recent.Decay(math.Exp(-s.unread / recentMemory))
	s.recent.AddRatio(decayingByTime, seconds, tokens, 1)
	s.unread = 0
}

// learnSpeed moves the speed to what the stalls show, or to least if that is more. isHeld says that lower priorities get next to no
// prompts, so that nothing tests a higher speed.
func (s *stalls) learnSpeed(assumed, least float64, isHeld bool) {
	duty := 1 - s.inSteps()
	weight := assumedDuty * assumedDuty / (assumedDuty + duty)
	shown := (s.prefillRate() + weight*assumed) / (duty + weight)
	most := cmp.Or(s.speed, assumed)
	if !isHeld {
		most *= 1 + speedRise
	}
	s.speed = max(shown, least)
	if heuristic.Uses("stall-speed-ramp") {
		s.speed = min(s.speed, most)
	}
}

// prefillRate returns the bytes a second that were booked beside the streams.
func (s *stalls) prefillRate() float64 { return ratio(s.prefill, s.seconds) }

// perToken returns the mean seconds of the tokens within stallMemory, or 0.
func (s *stalls) perToken() float64 { return s.lasting.Or(0) }

// inSteps returns the fraction of the time that was not a stall, from 0 to 1.
func (s *stalls) inSteps() float64 { return min(s.stepPart.Or(0), 1) }

// ratio is 0 if both are 0.
func ratio(part, whole float64) float64 { return part / cmp.Or(whole, 1) }
