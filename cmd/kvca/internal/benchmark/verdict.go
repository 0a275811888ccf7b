package benchmark

import (
	"math"
	"time"
)

// The verdicts on KVCA.
const (
	better    = "better"
	worse     = "worse"
	undecided = "undecided"
)

const (
	// leastChange is by how much the whole interval must differ from no change.
	leastChange = 0.02
	// failurePenalty is the time of a failed request, in times of its round's slowest request on either side.
	failurePenalty = 2
	// toleratedFailures is how much larger a share of its requests the winner may fail.
	toleratedFailures = 0.01
	// lengthTolerance is by what share the sides' answers may differ in length.
	lengthTolerance = 0.05
)

// studentT has the 99.5th percentile of Student's t distribution, by the number of rounds.
var studentT = [maxRounds + 1]float64{2: 63.657, 3: 9.925, 4: 5.841, 5: 4.604, 6: 4.032, 7: 3.707, 8: 3.499, 9: 3.355, 10: 3.250}

// Change is KVCA's mean answer time against the other side's: -0.3 is 30 % less. Low and High bound its
// 99 % confidence interval.
type Change struct {
	Mean float64 `json:"mean"`
	Low  float64 `json:"low"`
	High float64 `json:"high"`
}

// timeRatio returns KVCA's mean time over the other side's, with failures. ok is false if the round says nothing.
func (r round) timeRatio() (ratio float64, ok bool) {
	penalty := failurePenalty * max(r[0].slowest, r[1].slowest)
	var means [2]float64
	for side, t := range r {
		means[side] = (t.answerTime + time.Duration(t.failed)*penalty).Seconds() / float64(max(t.answered+t.failed, 1))
	}
	return means[0] / means[1], r.isComplete() && min(means[0], means[1]) > 0
}

// timeRatios has those of the rounds that have one. It is never nil.
func timeRatios(rounds []round) []float64 {
	ratios := []float64{}
	for _, r := range rounds {
		if ratio, ok := r.timeRatio(); ok {
			ratios = append(ratios, ratio)
		}
	}
	return ratios
}

// isClear reports whether further rounds are needless. A run that looks after each round has several chances to be
// wrong, so the change must hold in a much wider interval than the verdict's.
func isClear(ratios []float64) bool {
	const widening = 3
	if len(ratios) < minRounds {
		return false
	}
	c := changeOf(ratios)
	mean := math.Log1p(c.Mean)
	return math.Abs(mean)-widening*(math.Log1p(c.High)-mean) > leastChange
}

// changeOf is a paired t-test on the logarithms of the rounds' ratios. It returns nil for fewer than two.
func changeOf(ratios []float64) *Change {
	if len(ratios) < 2 {
		return nil
	}
	n := float64(len(ratios))
	var mean, variance float64
	for _, r := range ratios {
		mean += math.Log(r) / n
	}
	for _, r := range ratios {
		deviation := math.Log(r) - mean
		variance += deviation * deviation / (n - 1)
	}
	margin := studentT[len(ratios)] * math.Sqrt(variance/n)
	return &Change{Mean: math.Expm1(mean), Low: math.Expm1(mean - margin), High: math.Expm1(mean + margin)}
}

// answersDiffer compares the shares of the tokens asked for that the sides got, which failed requests don't change.
func answersDiffer(ours, theirs *sums) bool {
	a, b := ratio(float64(ours.output), float64(ours.askedOutput)), ratio(float64(theirs.output), float64(theirs.askedOutput))
	return a != nil && b != nil && max(*a, *b) > (1+lengthTolerance)*min(*a, *b)
}

// verdictOf lets no side win by refusing load, which makes its other answers faster.
func verdictOf(c *Change, ours, theirs Side) string {
	moreFailures := ours.failedShare() - theirs.failedShare()
	switch {
	case c != nil && c.High < -leastChange && moreFailures <= toleratedFailures:
		return better
	case c != nil && c.Low > leastChange && -moreFailures <= toleratedFailures:
		return worse
	}
	return undecided
}
