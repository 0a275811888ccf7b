package trial

import "math"

const (
	// A step of load is compared if both sides have minStepAnswers in it, and all such steps must have minTimedAnswers.
	minStepAnswers  = 10
	minTimedAnswers = 100
)

func (s loadStep) load() float64    { return s.Loads / s.Count }
func (s loadStep) log() float64     { return s.Logs / s.Count }
func (s loadStep) seconds() float64 { return minTokenSeconds * math.Exp(min(s.log(), 30)) }

// variance is that of log.
func (s loadStep) variance() float64 {
	return max(s.Squares/s.Count-s.log()*s.log(), 0) / max(s.Count-1, 1)
}

func (t *timesByLoad) total() (sum loadStep) {
	for _, s := range t {
		sum.add(s)
	}
	return sum
}

// atLikeLoad estimates the logarithm of the ratio of a's time per token to b's, from the loads that both have had.
// It returns false if they share too few.
func atLikeLoad(a, b *timesByLoad) (interval, bool) {
	var answers, weights, sum, variance float64
	for i := range loadSteps {
		if fewer := min(a[i].Count, b[i].Count); fewer >= minStepAnswers {
			weight := a[i].Count * b[i].Count / (a[i].Count + b[i].Count)
			answers += fewer
			weights += weight
			sum += weight * (a[i].log() - b[i].log())
			variance += weight * weight * (a[i].variance() + b[i].variance())
		}
	}
	if answers < minTimedAnswers {
		return interval{}, false
	}
	return around(sum/weights, variance/(weights*weights)), true
}

// acrossLoads is atLikeLoad for sides whose loads lie apart, each with minTimedAnswers. Its interval is open at one end.
//
// Each side's trend is drawn on to the other's load. One of the two lines is too kind to the side with less load, whether
// further requests cost an engine ever more or, as with a mixture of experts, ever less. If that side is slower by both,
// it is slower. It is never found faster: a busy engine also loses time that its load does not show, to new prompts.
func acrossLoads(a, b *timesByLoad) interval {
	light, busy := a.total(), b.lightest()
	if light.load() > b.total().load() {
		return acrossLoads(b, a).negated()
	}
	gap := max(busy.load()-light.load(), 0)
	ratio := func(ownSlope, otherSlope float64) float64 {
		raised := light.seconds() + max(ownSlope, 0)*gap
		lowered := max(busy.seconds()-max(otherSlope, 0)*gap, minTokenSeconds)
		return math.Log(min(raised/busy.seconds(), light.seconds()/lowered))
	}
	own, other := a.slope(), b.slope()
	least := around(ratio(own.low, other.low), light.variance()+busy.variance())
	return interval{least.low, ratio(own.estimate, other.estimate), math.Inf(1)}
}

// lightest sums up the steps with the least load, until they have minTimedAnswers.
func (t *timesByLoad) lightest() (sum loadStep) {
	for i := 0; i < loadSteps && sum.Count < minTimedAnswers; i++ {
		sum.add(t[i])
	}
	return sum
}

// slope estimates the seconds that one more request adds to a token, by a straight line through the steps. It is 0 if
// the load has hardly varied.
func (t *timesByLoad) slope() interval {
	all := t.total()
	var squares, products, variance float64
	for _, s := range t {
		if s.Count > 0 {
			distance := s.load() - all.load()
			squares += s.Count * distance * distance
			products += s.Count * distance * (s.seconds() - all.seconds())
			variance += math.Pow(s.Count*distance*s.seconds(), 2) * s.variance()
		}
	}
	if squares < 1 {
		return interval{}
	}
	return around(products/squares, variance/(squares*squares))
}
