package pace

import (
	"cmp"

	"kvca/internal/heuristic"
)

const (
	// keptReadings is how long a step is kept to tell stalls from steps, since for some seconds all steps may have prompts.
	keptReadings = 12
	// recentReadings is how long a step counts for the limit on sequences.
	recentReadings = 4
	// fewSequences of lower priorities on a rank hardly slow its step.
	fewSequences = 2
	// maxRise is the largest factor by which sequences may exceed those of a measured step.
	maxRise = 4
	// aloneReadings is how many readings without lower priorities show the idle step. The first ones may still have their prompts.
	aloneReadings = 3
	// aloneSteps is how many steps that time must have too. A sample is up to three events old, and an event may have 20 tokens.
	aloneSteps = 60
	// maxAloneReadings bounds that on a slow engine, where rare streams would keep lower priorities out for minutes.
	maxAloneReadings = 6
	// outdatedFactor is how many idle steps a nearly empty engine must take for the idle step to be measured again.
	outdatedFactor = 1.5
)

// step is the measured time of a step, with the sequences of the streams' own priority and of lower ones.
type step struct{ seconds, own, lower float64 }

// steps has an engine's measured steps. The zero value has none.
type steps struct {
	kept []step
	// idle is the quickest step. Until isIdleKnown, lower priorities may have slowed it.
	idle        step
	isIdleKnown bool
}

// add takes the step of a reading. isAlone says that lower priorities have not slowed it. current is the step so far, without prompts.
func (s *steps) add(next step, isAlone bool, current float64) {
	s.kept = append(s.last(keptReadings-1), next)
	hasUsualStreams := next.own <= s.idle.own+fewSequences
	switch {
	case !s.isIdleKnown:
		s.idle.own = next.own
		s.idle.seconds = min(cmp.Or(s.idle.seconds, next.seconds), next.seconds)
		s.isIdleKnown = isAlone
	case hasUsualStreams && next.lower <= fewSequences && min(s.quickest(keptReadings), current) > outdatedFactor*s.idle.seconds &&
		heuristic.Uses("idle-step-outdated"):
		s.idle = next
		s.isIdleKnown = false
	case next.seconds < s.idle.seconds, isAlone && hasUsualStreams:
		s.idle.seconds = s.quickest(recentReadings)
		s.idle.own = min(s.idle.own, next.own)
	case 2*(next.own+2*fewSequences) < s.idle.own && heuristic.Uses("idle-step-after-peak"):
		// The idle step was measured while many more streams were running.
		s.isIdleKnown = false
	}
}

func (s *steps) last(readings int) []step { return s.kept[max(len(s.kept)-readings, 0):] }

// quickest returns the seconds of the quickest step in the last readings, or 0. Prompts can only make a step longer.
func (s *steps) quickest(readings int) (least float64) {
	for _, r := range s.last(readings) {
		least = min(cmp.Or(least, r.seconds), r.seconds)
	}
	return least
}

// current returns the seconds of a step without prompts, and errs low. It follows a rise at once only where prompts, which seem to take
// that part of the time, can't be the cause. Every event may span a prompt, so beside few sequences a step is at most what prompts leave of a token's time.
func (s *steps) current(perToken, inPrefill float64) float64 {
	measured := s.quickest(keptReadings)
	if r := s.last(1); len(r) > 0 && r[0].lower > r[0].own+fewSequences { // these explain a long step, and inPrefill errs high
		return measured
	}
	if !heuristic.Uses("step-without-prompts") {
		return measured
	}
	return min(measured, max(s.idle.seconds, max(s.quickest(recentReadings), perToken)*(1-inPrefill)))
}

// sequencesWithin returns how many sequences of lower priorities may run until the next reading, if a step may take so many seconds.
// It takes a further sequence to cost no more than the running ones do.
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
