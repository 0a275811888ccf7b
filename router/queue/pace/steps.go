package pace

import "cmp"

const (
	// keptReadings is the window over which the quickest step is taken. It is long, because every step may include
	// prompts for several seconds.
	keptReadings = 12
	// recentReadings is the window for the limit on sequences, and for updates of the idle step.
	recentReadings = 4
	// fewSequences is the number of sequences per rank that hardly slows a step.
	fewSequences = 2
	// maxRise is the largest factor by which the sequences may exceed their number at a measured step.
	maxRise = 4
	// aloneReadings is the number of readings without lower priorities that are needed to measure the idle step. The
	// first ones may still include their prompts.
	aloneReadings = 3
	// aloneSteps is the number of steps that those readings must also cover. A sample is up to three events old, and an
	// event may have 20 tokens.
	aloneSteps = 60
	// maxAloneReadings caps that time on a slow engine, where rare streams would otherwise keep lower priorities out
	// for minutes.
	maxAloneReadings = 6
)

// step is the measured time of a step, with the numbers of sequences of the streams' own priority and of lower
// priorities.
type step struct{ seconds, own, lower float64 }

// steps has an engine's recently measured steps. The zero value has none.
type steps struct {
	kept []step
	// idle is the quickest step. Until isIdleKnown, lower priorities may have slowed it.
	idle        step
	isIdleKnown bool
}

// add records the step of a reading. isAlone says that lower priorities did not slow it.
func (s *steps) add(next step, isAlone bool) {
	s.kept = append(s.last(keptReadings-1), next)
	hasUsualStreams := next.own <= s.idle.own+fewSequences
	switch {
	case !s.isIdleKnown:
		s.idle.own = next.own
		s.idle.seconds = min(cmp.Or(s.idle.seconds, next.seconds), next.seconds)
		s.isIdleKnown = isAlone
	case next.seconds < s.idle.seconds, isAlone && hasUsualStreams:
		s.idle.seconds = s.quickest(recentReadings)
		s.idle.own = min(s.idle.own, next.own)
	case 2*(next.own+2*fewSequences) < s.idle.own:
		// The idle step was measured while many more streams were running.
		s.isIdleKnown = false
	}
}

func (s *steps) last(readings int) []step { return s.kept[max(len(s.kept)-readings, 0):] }

// quickest returns the minimum step of the last readings in seconds, or 0. This windowed minimum filters out prompts,
// which can only make a step longer.
func (s *steps) quickest(readings int) (least float64) {
	for _, r := range s.last(readings) {
		least = min(cmp.Or(least, r.seconds), r.seconds)
	}
	return least
}

// current returns a low estimate of a step without prompts, in seconds. perToken is the mean time per token, and
// inPrefill is the estimated fraction of the time that prompts take. If every event spans a prompt, even the quickest
// step includes one. So beside few sequences, the step is capped at the part of a token's time that prompts don't
// explain.
func (s *steps) current(perToken, inPrefill float64) float64 {
	measured := s.quickest(keptReadings)
	if r := s.last(1); len(r) > 0 && r[0].lower > r[0].own+fewSequences { // these sequences explain a long step, and inPrefill may be too high
		return measured
	}
	return min(measured, max(s.idle.seconds, max(s.quickest(recentReadings), perToken)*(1-inPrefill)))
}

// sequencesWithin returns how many sequences of lower priorities may run until the next reading, if a step may take the
// given seconds. It extrapolates linearly from the recent steps. few is added on both sides, so that the number can
// grow from 0.
func (s *steps) sequencesWithin(seconds, few float64) (most float64) {
	idle := 0.0
	if s.isIdleKnown {
		idle = s.idle.seconds
	}
	for _, r := range s.last(recentReadings) {
		most = max(most, (r.lower+few)*min((seconds-idle)/max(r.seconds-idle, 1e-9), maxRise)-few)
	}
	return most
}
