package trial

import "math"

// standardErrors is half the width of an interval. A comparison is read again and again, so two would give false alarms.
const standardErrors = 3

// interval is an estimate, and the bounds within which the truth lies.
type interval struct{ low, estimate, high float64 }

func around(estimate, variance float64) interval {
	margin := standardErrors * math.Sqrt(max(variance, 0))
	return interval{estimate - margin, estimate, estimate + margin}
}

// minus is the difference of two independent estimates, whose intervals may be skewed.
func (a interval) minus(b interval) interval {
	d := a.estimate - b.estimate
	return interval{d - math.Hypot(a.estimate-a.low, b.high-b.estimate), d, d + math.Hypot(a.high-a.estimate, b.estimate-b.low)}
}

func (a interval) negated() interval { return interval{-a.high, -a.estimate, -a.low} }

// batchedMean is a mean, in batches of conversations.
type batchedMean [batches]mean

func (b batchedMean) total() (sum mean) {
	for _, m := range b {
		sum.add(m)
	}
	return sum
}

// variance is that of the mean, from the spread between the batches. It returns false if a few of them have most of the
// count, as when there are only a few conversations.
func (b batchedMean) variance() (variance float64, known bool) {
	const leastBatches = 6
	all := b.total()
	var residuals, squares float64
	for _, m := range b {
		residual := m.Sum - all.value()*m.Count
		residuals += residual * residual
		squares += m.Count * m.Count
	}
	if squares == 0 {
		return 0, false
	}
	effective := all.Count * all.Count / squares
	return residuals / (all.Count * all.Count) * effective / max(effective-1, 1), effective >= leastBatches
}

// logarithm estimates the logarithm of the mean. It returns false as variance does.
func (b batchedMean) logarithm() (interval, bool) {
	variance, known := b.variance()
	value := max(b.total().value(), 0.1)
	return around(math.Log(value), variance/(value*value)), known
}

// rate estimates a mean of zeros and ones. Where the ones crowd in some batches, as when one
// conversation fails again and again, the sample counts as that much smaller.
func (b batchedMean) rate() interval {
	const (
		chanceSpread = 2 // between batches, up to this many times the binomial variance is chance
		leastOnes    = 5 // with fewer, the interval's lower end is too high
	)
	all := b.total()
	p, n := min(all.value(), 1), max(all.Count, 1)
	if variance, _ := b.variance(); variance > 0 && p < 1 {
		n = min(n, chanceSpread*p*(1-p)/variance)
	}
	rate := wilson(p, n)
	if p*n < leastOnes {
		rate.low = 0
	}
	return rate
}

// wilson is Wilson's interval for a share p of n draws.
func wilson(p, n float64) interval {
	k := standardErrors * standardErrors / n
	center, margin := (p+k/2)/(1+k), math.Sqrt(k*p*(1-p)+k*k/4)/(1+k)
	return interval{center - margin, p, center + margin}
}
