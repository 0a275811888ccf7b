package pace

import (
	"cmp"
	"math"
)

const (
	// stallMemory is over how many seconds of streaming the stalls are measured.
	stallMemory = 12.0
	// assumedDuty is how much the assumed speed of prefill counts without any stall, as a part of the time.
	assumedDuty = 0.03
	// speedRise bounds the growth of the speed in one reading. A stall shows seconds after its prompt was booked, so a batch
	// that begins would else seem to cost nothing.
	speedRise = 1.08
)

// stalls measures for how long prompts stop the streams. Its sums fade, and cover only the time in which streams ran.
type stalls struct {
	prefill, seconds float64
	unread           float64 // the part of seconds since the last tokens
	// So many tokens took tokenSeconds, of which their steps explain stepSeconds.
	tokens, tokenSeconds, stepSeconds float64
	// speed is the prefill that stalls the streams for one second. It is 0 before any token.
	speed float64
}

// addTokens counts tokens that took so many seconds together, at that step.
func (s *stalls) addTokens(tokens, seconds, step, assumedSpeed float64) {
	for _, sum := range []*float64{&s.prefill, &s.seconds, &s.tokens, &s.tokenSeconds, &s.stepSeconds} {
		*sum *= math.Exp(-s.unread / stallMemory)
	}
	s.unread = 0
	s.tokens += tokens
	s.tokenSeconds += seconds
	s.stepSeconds += tokens * step
	duty := max(1-s.stepSeconds/s.tokenSeconds, 0)
	weight := assumedDuty * assumedDuty / (assumedDuty + duty)
	s.speed = min((ratio(s.prefill, s.seconds)+weight*assumedSpeed)/(duty+weight), speedRise*cmp.Or(s.speed, assumedSpeed))
}

// perToken returns the mean seconds of the last tokens, or 0.
func (s *stalls) perToken() float64 { return ratio(s.tokenSeconds, s.tokens) }

// ratio is 0 if both are 0.
func ratio(part, whole float64) float64 { return part / cmp.Or(whole, 1) }
