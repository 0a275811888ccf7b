package pace

import "math"

const (
	// A load is the sum of the running contexts, divided by the engine's memory. It exceeds 1 where prefixes are shared.
	// There are loadLevels levels of it, of which the first ends near firstLevel and each is about 1.4 times as wide as the last.
	loadLevels = 24
	firstLevel = 0.05
	// assumedGrowth is by how many idle steps a load of 1 slows a step until two loads were seen. It is that of a small model on
	// a large GPU. maxGrowth bounds what is learned.
	assumedGrowth = 3.0
	maxGrowth     = 6.0
	// leastDistance is how far two loads must be apart to tell the growth.
	leastDistance = 0.08
	// Steps that were all seen above the load nearIdle say little of an idle one, since sequences count too. The assumed growth then
	// holds lower priorities back until the engine has been that empty once, or farRatio times as empty as before.
	farRatio = 3
	nearIdle = 0.4
	// Below that, mostAssumed idle steps at most are put down to the load. So lower priorities may add more, which shows the true growth.
	mostAssumed = 0.2
	// stepNoise is the factor up to which a longer step is taken for chance, and not for prefill in most steps.
	stepNoise = 1.15
	// maxMisfits is about two minutes of samples.
	maxMisfits = 120
)

// stepModel is the time of an engine's step without prefill, as a line over its load. The zero value knows nothing.
type stepModel struct {
	levels [loadLevels]stepSample
	// The line, in seconds.
	idle, perLoad float64
	quickest      float64 // the measured step that it starts from
	misfits       int     // samples in a row that were far above it
	// wasNearIdle says that a sample had the load nearIdle at most, or that lower priorities could hardly give way any further.
	wasNearIdle bool
}

type stepSample struct{ load, seconds float64 }

func (m *stepModel) at(load float64) float64 { return m.idle + m.perLoad*load }

// isPlausible reports whether a sample is too short to have prefill. Below the quickest measured step the line is only assumed, so
// it must not reject the samples that would correct it.
func (m *stepModel) isPlausible(s stepSample) bool {
	return s.seconds < max(m.at(s.load), stepNoise*m.quickest)
}

// isOutdated reports whether the engine may have become slower. Only a new measurement tells that from prefill in most steps.
func (m *stepModel) isOutdated() bool { return m.misfits >= maxMisfits }

// add learns from a sample. Prefill can only make it longer, so shorter ones count more. isClean says that lower priorities had no
// prefill in its time.
func (m *stepModel) add(s stepSample, isClean bool) {
	const quickly, slowly = 0.4, 0.1
	m.wasNearIdle = m.wasNearIdle || s.load <= nearIdle
	m.misfits++
	if s.seconds < stepNoise*stepNoise*m.at(s.load) {
		m.misfits = 0
	}
	level := &m.levels[min(int(2*math.Log2(1+s.load/(2*firstLevel))), loadLevels-1)]
	weight := 0.0
	switch expected := level.seconds + m.perLoad*(s.load-level.load); {
	case level.seconds == 0 || 2*s.seconds < expected:
		weight = 1
	case s.seconds < expected:
		weight = quickly
	case isClean || s.seconds < stepNoise*expected:
		weight = slowly
	}
	level.load += weight * (s.load - level.load)
	level.seconds += weight * (s.seconds - level.seconds)
	m.fitLine(*level)
}

// fitLine draws the line from the quickest level through the current one, or through a higher one if those two are close.
func (m *stepModel) fitLine(current stepSample) {
	low := current
	for _, l := range m.levels {
		if l.seconds > 0 && l.seconds*(1+l.load/10) < low.seconds*(1+low.load/10) { // of two equal ones the emptier
			low = l
		}
	}
	growthFrom := func(growth float64) float64 { return low.seconds * growth / (1 + growth*low.load) }
	m.perLoad = math.Inf(1)
	second := low.load + leastDistance
	if !m.wasNearIdle {
		second = farRatio * low.load
	}
	for _, l := range m.levels {
		if l.seconds > 0 && l.load >= max(second, current.load) {
			m.perLoad = min(m.perLoad, max(l.seconds-low.seconds, 0)/(l.load-low.load), growthFrom(maxGrowth))
		}
	}
	switch {
	case !math.IsInf(m.perLoad, 1):
	case !m.wasNearIdle:
		m.perLoad = growthFrom(assumedGrowth)
	default:
		m.perLoad = growthFrom(min(assumedGrowth, mostAssumed/low.load))
	}
	m.idle = low.seconds - m.perLoad*low.load
	m.quickest = low.seconds
}
