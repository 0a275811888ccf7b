package study

import (
	"fmt"
	"math"

	"kvca/bench/sim"
)

// sample is the results of one setup, one for each seed.
type sample []*sim.Result

// metric is a figure of a result.
type metric func(*sim.Result) float64

func meanLastToken(r *sim.Result) float64 { return r.AnswerS }
func p90LastToken(r *sim.Result) float64  { return r.LastToken.P90 }
func requestRate(r *sim.Result) float64   { return r.RequestsPerS }
func meanTTFT(r *sim.Result) float64      { return r.TTFT.Mean }
func p99TTFT(r *sim.Result) float64       { return r.TTFT.P99 }
func hitRate(r *sim.Result) float64       { return r.HitRate }
func computedShare(r *sim.Result) float64 { return 1 - r.HitRate }
func maxMean(r *sim.Result) float64       { return r.MaxMeanComputed }
func loadCoV(r *sim.Result) float64       { return r.LoadCoV }
func failed(r *sim.Result) float64        { return float64(r.Failed) }

func (s sample) mean(m metric) (sum float64) {
	for _, r := range s {
		sum += m(r)
	}
	return sum / float64(len(s))
}

func (s sample) spread(m metric) (low, high float64) {
	low, high = math.Inf(1), math.Inf(-1)
	for _, r := range s {
		low, high = min(low, m(r)), max(high, m(r))
	}
	return low, high
}

// above is by how much the mean exceeds that of base, as a share of the latter.
func (s sample) above(base sample, m metric) float64 { return s.mean(m)/base.mean(m) - 1 }

// cell prints the mean and, of several seeds, the spread.
func (s sample) cell(m metric) string {
	if low, high := s.spread(m); len(s) > 1 {
		return fmt.Sprintf("%#.3g (%#.3g to %#.3g)", s.mean(m), low, high)
	}
	return s.meanCell(m)
}

// meanCell prints the mean alone.
func (s sample) meanCell(m metric) string { return fmt.Sprintf("%#.3g", s.mean(m)) }

func percent(share float64) string { return fmt.Sprintf("%+.1f %%", 100*share) }
