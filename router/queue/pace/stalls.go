package pace

import (
	"cmp"
	"math"

	"kvca/state/average"
)

const (
	// stallMemory is the time constant of the moving averages of stalls, in seconds of streaming.
	stallMemory = 12.0
	// recentMemory is the time constant for the most recent tokens.
	recentMemory = 1.5
	// assumedDuty is the weight of the prior, the engine's prefill speed, while there are no stalls. It is a fraction
	// of the time.
	assumedDuty = 0.03
	// speedRise caps the growth of the speed at 8 % per reading. A stall shows only seconds after its prompt was
	// booked, so a batch that has just begun would otherwise seem to cost nothing.
	speedRise = 0.08
)

// decayingByTime is for averages that decay only with time, and not with each sample.
var decayingByTime = average.Kind{Memory: math.Inf(1), Max: math.Inf(1)}

// stalls measures how long prompts stop the streams. Its moving averages cover only the time in which streams ran.
//
// For example, 10 kB of prompts are booked per second, and stalls take 20 % of the streams' time. The speed is then 50
// kB per second of stall. That is not the engine's prefill speed, which package room owns and which is only the prior
// here. A prompt that shares a step with the streams may stall them for less than its prefill takes, and time that the
// step does not explain counts as a stall too.
type stalls struct {
	// prefill is a decaying sum of the booked bytes, and seconds is the matching sum of the time.
	prefill, seconds float64
	// unread is how many seconds streams have run since the last timed tokens.
	unread float64
	// lasting and recent are the seconds per token, over stallMemory and recentMemory.
	lasting, recent average.Mean
	// stepPart is the fraction of the tokens' time that their steps explain, over stallMemory.
	stepPart average.Mean
	// speed is the prefill, in bytes, that stalls the streams for one second. It is 0 until the streams have been paced
	// or timed.
	speed float64
}

// addPrefill counts the bytes that were booked during some seconds of streaming.
func (s *stalls) addPrefill(bytes, seconds float64) {
	s.prefill += bytes
	s.seconds += seconds
	s.unread += seconds
}

// addTokens counts tokens that took the given seconds in total, while a step without prompts took step seconds.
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

// learnSpeed sets the speed to what the stalls show, but to no less than least. assumed is the prior. isHeld says that
// lower priorities get almost no prefill, so they don't test a higher speed. The speed then rises only as far as the
// streams' own prompts prove it, without the prior.
func (s *stalls) learnSpeed(assumed, least float64, isHeld bool) {
	duty := 1 - s.inSteps()
	weight := assumedDuty * assumedDuty / (assumedDuty + duty)
	shown := (s.prefillRate() + weight*assumed) / (duty + weight)
	before := cmp.Or(s.speed, assumed)
	most := before * (1 + speedRise)
	if isHeld {
		most = min(most, max(before, s.prefillRate()/(duty+assumedDuty)))
	}
	s.speed = min(max(shown, least), most)
}

// prefillRate returns the bytes per second that were booked beside the streams.
func (s *stalls) prefillRate() float64 { return ratio(s.prefill, s.seconds) }

// perToken returns the mean seconds per token over stallMemory, or 0.
func (s *stalls) perToken() float64 { return s.lasting.Or(0) }

// inSteps returns the fraction of the time that was not a stall, from 0 to 1.
func (s *stalls) inSteps() float64 { return min(s.stepPart.Or(0), 1) }

// ratio returns part divided by whole, or 0 if both are 0.
func ratio(part, whole float64) float64 { return part / cmp.Or(whole, 1) }
