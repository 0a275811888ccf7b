package pace

import (
	"cmp"
	"math"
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
	// ampleSteps is the part of the time in steps below which that bound shrinks. If steps have 10 % of the time, 8 % more
	// prompts leave them 3 %, and a token takes over three times as long.
	ampleSteps = 0.5
)

// tokenTimes has fading sums: so many tokens took so many seconds, of which their steps explain stepSeconds.
type tokenTimes struct{ tokens, seconds, stepSeconds float64 }

func (t *tokenTimes) add(keep, tokens, seconds, step float64) {
	t.tokens = keep*t.tokens + tokens
	t.seconds = keep*t.seconds + seconds
	t.stepSeconds = keep*t.stepSeconds + tokens*step
}

// perToken returns the mean seconds of a token, or 0.
func (t *tokenTimes) perToken() float64 { return ratio(t.seconds, t.tokens) }

// inSteps returns the part of the time that was no stall, 0 to 1.
func (t *tokenTimes) inSteps() float64 { return min(ratio(t.stepSeconds, t.seconds), 1) }

// stalls measures for how long prompts stop the streams. Its sums fade, and cover only the time in which streams ran.
type stalls struct {
	// So much prefill was booked in so many seconds.
	prefill, seconds float64
	// unread is for how many seconds streams have run since the last tokens.
	unread float64
	// lasting covers stallMemory, and recent covers recentMemory.
	lasting, recent tokenTimes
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
	s.lasting.add(keep, tokens, seconds, step)
	s.recent.add(math.Exp(-s.unread/recentMemory), tokens, seconds, step)
	s.unread = 0
}

// learnSpeed moves the speed to what the stalls show, or to least if that is more. isHeld says that lower priorities get next to no
// prompts, so that nothing tests a higher speed.
func (s *stalls) learnSpeed(assumed, least float64, isHeld bool) {
	duty := 1 - s.lasting.inSteps()
	weight := assumedDuty * assumedDuty / (assumedDuty + duty)
	shown := (s.prefillRate() + weight*assumed) / (duty + weight)
	most := cmp.Or(s.speed, assumed)
	if !isHeld {
		most *= 1 + speedRise*min(s.recent.inSteps()/ampleSteps, 1)
	}
	s.speed = min(max(shown, least), most)
}

// prefillRate returns the bytes a second that were booked beside the streams.
func (s *stalls) prefillRate() float64 { return ratio(s.prefill, s.seconds) }

// perToken returns the mean seconds of the tokens within stallMemory, or 0.
func (s *stalls) perToken() float64 { return s.lasting.perToken() }

// ratio is 0 if both are 0.
func ratio(part, whole float64) float64 { return part / cmp.Or(whole, 1) }
