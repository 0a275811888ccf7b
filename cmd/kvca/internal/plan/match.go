package plan

import (
	"fmt"
	"math"
	"slices"
)

// A match is good within these differences of the hit rate, and of times relative to the recorded ones.
const hitTolerance, meanTolerance, p90Tolerance = 0.03, 0.15, 0.25

// goalTolerance is the share of its goal by which a time to the first token may always differ.
const goalTolerance = 0.025

func (f *Fit) judgeMatch() {
	f.Recorded, f.Simulated = f.recorded.figures(), f.simulated.figures()
	switch {
	case !f.timed():
	case len(f.misses()) > 0:
		f.Match = "poor"
	default:
		f.Match = "good"
	}
}

// misses describes each simulated figure that is too far from the recorded one.
func (f *Fit) misses() (misses []string) {
	want, got := f.Recorded, f.Simulated
	if math.Abs(got.HitRate-want.HitRate) > hitTolerance {
		misses = append(misses, fmt.Sprintf("the hit rate is %.2f against a recorded %.2f", got.HitRate, want.HitRate))
	}
	tiny := goalTolerance * f.goal.Seconds()
	return slices.Concat(misses,
		missesTime("the mean TTFT", got.TTFTMean, want.TTFTMean, max(meanTolerance*want.TTFTMean, tiny)),
		missesTime("the TTFT p90", got.TTFTP90, want.TTFTP90, max(p90Tolerance*want.TTFTP90, tiny)),
		missesTime("the mean answer", got.AnswerMean, want.AnswerMean, meanTolerance*want.AnswerMean))
}

// missesTPOT is misses for the figure that only some answers depend on.
func (f *Fit) missesTPOT() []string {
	return missesTime("the TPOT p90", f.Simulated.TPOTP90, f.Recorded.TPOTP90, p90Tolerance*f.Recorded.TPOTP90)
}

// missesTime is nil for a time that is within the tolerance. All are in seconds.
func missesTime(name string, got, want, tolerance float64) []string {
	if math.Abs(got-want) <= tolerance {
		return nil
	}
	return []string{fmt.Sprintf("%s is %s against a recorded %s", name, seconds(got), seconds(want))}
}
