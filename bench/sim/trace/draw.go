package trace

import (
	"math"
	"math/rand/v2"
	"sort"
	"time"
)

// draw is a random source. Each session has its own, so that sessions don't affect each other.
type draw struct{ *rand.Rand }

// seeded returns the random source for a seed and a stream number.
func seeded(seed, stream uint64) draw { return draw{rand.New(rand.NewPCG(seed, stream))} }

// exponential draws an exponentially distributed time with the given mean.
func (d draw) exponential(mean time.Duration) time.Duration {
	return time.Duration(d.ExpFloat64() * float64(mean))
}

// spreadSizes is the standard deviation of a log-normal size's logarithm: at 1 the median is 0.6 of
// the mean, and one in 25 is above thrice the mean.
const spreadSizes = 1.0

// size draws a log-normal token count with the given mean, from 1 to 16 times the mean.
func (d draw) size(mean int) int {
	x := math.Exp(math.Log(float64(mean)) - spreadSizes*spreadSizes/2 + spreadSizes*d.NormFloat64())
	return min(max(int(math.Round(x)), 1), 16*mean)
}

// logNormal draws a number with the given median, whose logarithm has the standard deviation
// spread.
func (d draw) logNormal(median, spread float64) float64 {
	return median * math.Exp(spread*d.NormFloat64())
}

// tokens draws a log-normal count with the given median, from 1 to most.
func (d draw) tokens(median, spread float64, most int) int {
	return int(min(d.logNormal(median, spread)+1, float64(most)))
}

// between draws a log-uniform number from low to high.
func (d draw) between(low, high float64) float64 { return low * math.Pow(high/low, d.Float64()) }

// count is between, rounded.
func (d draw) count(low, high float64) int { return int(math.Round(d.between(low, high))) }

// oneOf draws one of the choices, each with the same chance.
func oneOf[T any](d draw, choices ...T) T { return choices[d.IntN(len(choices))] }

// pareto draws a heavy-tailed number from least to most. A lower shape gives a heavier tail.
func (d draw) pareto(least, shape, most float64) float64 {
	return min(least*math.Exp(d.ExpFloat64()/shape), most)
}

// around is a number that is uniform within mean ± most, and at least 1.
func (d draw) around(mean, most int) int { return max(mean-most+d.IntN(2*max(most, 0)+1), 1) }

// arrivals returns the times of a Poisson process with the given rate per second, before duration.
// It returns at most maxLines times.
func (d draw) arrivals(rate float64, duration time.Duration) []time.Duration {
	var times []time.Duration
	for at := d.gap(rate); at < duration.Seconds() && len(times) < maxLines; at += d.gap(rate) {
		times = append(times, time.Duration(at*1e9))
	}
	return times
}

// filling returns n times with exponential gaps, scaled so that the last is at duration.
func (d draw) filling(n int, duration time.Duration) []time.Duration {
	sums, sum := make([]float64, n), 0.0
	for i := range sums {
		sum += d.ExpFloat64()
		sums[i] = sum
	}
	times := make([]time.Duration, n)
	for i, s := range sums {
		times[i] = time.Duration(s / sum * float64(duration))
	}
	return times
}

// gap draws the seconds until the next arrival of a Poisson process. It is infinite at a rate of 0.
func (d draw) gap(rate float64) float64 { return d.ExpFloat64() / max(rate, 0) }

// zipf draws one of n items, of which the k-th (from 1) has a weight of 1/k^s. rand.Zipf can't be
// used, because it requires s above 1.
type zipf []float64 // cumulative weights

func newZipf(n int, s float64) zipf {
	z, sum := make(zipf, n), 0.0
	for k := range z {
		sum += math.Pow(float64(k+1), -s)
		z[k] = sum
	}
	return z
}

func (z zipf) of(d draw) int {
	return min(sort.SearchFloat64s(z, d.Float64()*z[len(z)-1]), len(z)-1)
}
