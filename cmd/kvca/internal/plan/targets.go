package plan

import "math"

// A fleet that is this close to the largest one's figures gains little from further engines.
const (
	nearTime       = 1.2
	nearThroughput = 0.97
)

// Targets are what a fleet must meet. Times are 90th percentiles in seconds, and a TPOT of 0 is none.
type Targets struct {
	TTFT       float64 `json:"ttft_p90_s"`
	TPOT       float64 `json:"tpot_p90_s"`
	Throughput float64 `json:"throughput"`
}

// misses names the targets that a run misses.
func (t Targets) misses(p Point) (names []string) {
	miss := func(target string, missed bool) {
		if missed {
			names = append(names, target)
		}
	}
	miss("throughput", p.Throughput < t.Throughput)
	miss("TTFT", p.TTFTP90 > t.TTFT)
	miss("TPOT", t.TPOT > 0 && p.TPOTP90 > t.TPOT)
	return names
}

func (t Targets) metBy(p Point) bool { return len(t.misses(p)) == 0 }

// near replaces each target that a run misses by a figure that is a little worse than the run's.
func (t Targets) near(best Point) Targets {
	if best.Throughput < t.Throughput {
		t.Throughput = nearThroughput * best.Throughput
	}
	if best.TTFTP90 > t.TTFT {
		t.TTFT = roundUp(nearTime * best.TTFTP90)
	}
	if t.TPOT > 0 && best.TPOTP90 > t.TPOT {
		t.TPOT = roundUp(nearTime * best.TPOTP90)
	}
	return t
}

// roundUp keeps two digits of a time in seconds.
func roundUp(s float64) float64 {
	scale := math.Pow(10, 1-math.Floor(math.Log10(s)))
	return math.Ceil(s*scale) / scale
}
