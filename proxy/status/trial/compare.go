package trial

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"time"
)

// Verdict says how a side compares with another one.
type Verdict string

// The verdicts. Only a length can be Longer, which is neither good nor bad.
const (
	Undecided Verdict = "undecided"
	Alike     Verdict = "alike"
	Better    Verdict = "better"
	Worse     Verdict = "worse"
	Longer    Verdict = "longer"
)

// The measures by which sides are compared.
const (
	MeasureErrors    = "errors"
	MeasureLength    = "length"
	MeasureTokenTime = "time_per_token"
)

// MinAttempts is how many attempts each side needs before anything is judged.
const MinAttempts = 200

// tolerance judges a difference in which more is worse.
type tolerance struct {
	// differs is the bound that a difference must surely exceed to count. alike is the bound that
	// it must surely stay below to count as none.
	differs, alike float64
}

var (
	errorTolerance  = tolerance{differs: 0.001, alike: 0.01}
	lengthTolerance = tolerance{differs: math.Log(1.12), alike: math.Log(1.25)}
	timeTolerance   = tolerance{differs: math.Log(1.08), alike: math.Log(1.15)}
)

func (t tolerance) judge(d interval) Verdict {
	switch {
	case d.low > t.differs:
		return Worse
	case d.high < -t.differs:
		return Better
	case d.low > -t.alike && d.high < t.alike:
		return Alike
	}
	return Undecided
}

// Comparison is the judgement of one side against another. Its JSON form is part of
// /cluster/status.
type Comparison struct {
	// Verdict is Worse if any measure is. Otherwise it is the first of Undecided, Longer, Better
	// and Alike that one has.
	Verdict Verdict `json:"verdict"`
	// Summary is the verdict in a few words.
	Summary string `json:"summary"`
	// Measures is empty while there are too few responses. It lacks those that no response shows.
	Measures []Measure `json:"measures"`
}

// Measure is the judgement of one measure.
type Measure struct {
	Name    string  `json:"name"`
	Verdict Verdict `json:"verdict"`
	// Text is a phrase with the figures, such as "answers are 40% shorter: 20 tokens against 34".
	Text string `json:"text"`
}

var summaries = map[Verdict]string{
	Worse: "worse", Undecided: "can't tell yet", Longer: "no worse, but its responses are longer", Better: "better", Alike: "neither better nor worse",
}

// Compare judges a side against another one. Lengths and times are compared as logarithms of
// ratios, and errors as a difference of shares.
func Compare(side, other *Sums) Comparison {
	if min(side.errors().total().Count, other.errors().total().Count) < MinAttempts {
		summary := fmt.Sprintf("can't tell yet: too few responses, each side needs %d", MinAttempts)
		return Comparison{Verdict: Undecided, Summary: summary, Measures: []Measure{}}
	}
	c := Comparison{Measures: []Measure{compareErrors(side, other)}}
	if side.lengths().total().Count+other.lengths().total().Count > 0 {
		length := compareLengths(side, other)
		c.Measures = append(c.Measures, length, compareTimes(side, other, length.Verdict))
	}
	for _, v := range []Verdict{Worse, Undecided, Longer, Better, Alike} {
		if len(c.Texts(v)) > 0 {
			c.Verdict, c.Summary = v, summaries[v]
			break
		}
	}
	return c
}

// Texts returns the texts of the measures with a verdict.
func (c *Comparison) Texts(v Verdict) (texts []string) {
	for _, m := range c.Measures {
		if m.Verdict == v {
			texts = append(texts, m.Text)
		}
	}
	return texts
}

func compareErrors(side, other *Sums) Measure {
	own, others := side.errors().rate(), other.errors().rate()
	text := fmt.Sprintf("%.1f%% of the attempts fail, against %.1f%%", 100*own.estimate, 100*others.estimate)
	return Measure{MeasureErrors, errorTolerance.judge(own.minus(others)), text}
}

func compareLengths(side, other *Sums) Measure {
	own, ownKnown := side.lengths().logarithm()
	others, othersKnown := other.lengths().logarithm()
	ownTotal, othersTotal := side.lengths().total(), other.lengths().total()
	switch {
	case min(ownTotal.Count, othersTotal.Count) < minTimedAnswers:
		return Measure{MeasureLength, Undecided, "too few responses report their length"}
	case !ownKnown || !othersKnown:
		return Measure{MeasureLength, Undecided, "too few conversations to compare the responses' length"}
	}
	d := own.minus(others)
	verdict := lengthTolerance.judge(d.negated())
	if verdict == Better {
		verdict = Longer
	}
	text := fmt.Sprintf("responses are %s: %.0f tokens against %.0f", percentApart(d.estimate, "shorter", "longer"), ownTotal.value(), othersTotal.value())
	return Measure{MeasureLength, verdict, text}
}

// compareTimes uses streams if there are enough. The time of a non-streaming response includes the
// prefill, which weighs more in a short one. So such times count only where the lengths are alike.
func compareTimes(side, other *Sums, length Verdict) Measure {
	own, others := &side.Streamed, &other.Streamed
	tooFew := func() bool { return min(own.total().Count, others.total().Count) < minTimedAnswers }
	if tooFew() && length == Alike {
		own, others = &side.Unstreamed, &other.Unstreamed
	}
	if tooFew() {
		return Measure{MeasureTokenTime, Undecided, "too few streamed responses to compare the time per token"}
	}
	d, shared := atLikeLoad(own, others)
	if !shared {
		d = acrossLoads(own, others)
	}
	verdict, apart := timeTolerance.judge(d), percentApart(d.estimate, "less", "more")
	switch {
	case shared:
		return Measure{MeasureTokenTime, verdict, "a token takes " + apart + " time at similar load"}
	case verdict == Undecided:
		const text = "loads of %.1f and %.1f are too far apart to compare the time per token"
		return Measure{MeasureTokenTime, verdict, fmt.Sprintf(text, own.total().load(), others.total().load())}
	}
	return Measure{MeasureTokenTime, verdict, "a token would take about " + apart + " time at similar load"}
}

// percentApart puts the logarithm of a ratio into words.
func percentApart(log float64, below, above string) string {
	percent := 100 * math.Expm1(log)
	if percent < 0 {
		return fmt.Sprintf("%.0f%% %s", -percent, below)
	}
	return fmt.Sprintf("%.0f%% %s", percent, above)
}

// standardErrors is half the width of an interval. A comparison is read again and again, so two
// standard errors would give false alarms.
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

// variance is the variance of the mean, from the spread between the batches. It returns false if a
// few of them have most of the count, as when there are only a few conversations.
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

const (
	// A step of load is compared if both sides have minStepAnswers in it, and all such steps must
	// have minTimedAnswers.
	minStepAnswers  = 10
	minTimedAnswers = 100
)

func (s loadStep) load() float64    { return s.Loads / s.Count }
func (s loadStep) log() float64     { return s.Logs / s.Count }
func (s loadStep) seconds() float64 { return minTokenSeconds * math.Exp(min(s.log(), 30)) }

// variance is the variance of log.
func (s loadStep) variance() float64 {
	return max(s.Squares/s.Count-s.log()*s.log(), 0) / max(s.Count-1, 1)
}

func (t *timesByLoad) total() (sum loadStep) {
	for _, s := range t {
		sum.add(s)
	}
	return sum
}

// atLikeLoad estimates the logarithm of the ratio of a's time per token to b's, from the loads that
// both have had. It returns false if they share too few.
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

// acrossLoads is atLikeLoad for sides whose loads lie apart, each with minTimedAnswers. Its
// interval is open at one end.
//
// Each side's trend is extrapolated to the other's load. One of the two lines favours the side with
// less load, whether further requests cost an engine more and more or, as with a mixture of
// experts, less and less. If that side is slower by both, it is slower. It is never found faster: a
// busy engine also loses time that its load does not show, to new prompts.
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

// slope estimates the seconds that one more request adds to a token, by a straight line through the
// steps. It is 0 if the load has hardly varied.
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

// Side is a part of a model's backends that has one share of the conversations.
type Side struct {
	// Name is the name of its group, or "" for the side that gets the rest, which may have several
	// groups.
	Name    string
	Groups  []string
	Percent float64
}

// Result is how one group has done since the shares were set. Its JSON form is part of
// /cluster/status.
type Result struct {
	// Since is zero until the model has had an attempt.
	Since time.Time `json:"since,omitzero"`
	// RealPercent is the group's part of the model's responses, nil without any.
	RealPercent *float64 `json:"real_percent"`
	// FarFromShare says that the group's share should give it far more responses, or far fewer.
	FarFromShare bool `json:"far_from_share"`
	Figures
	// Comparison judges the group against the side Against: the rest, or else the group with the
	// largest share. It is nil for that side's own groups, and where either has the share 0.
	Comparison *Comparison `json:"comparison,omitempty"`
	Against    string      `json:"against,omitempty"`
}

// Results describes each group of one model's sides, by its name. The record may be nil.
func (r *Record) Results(sides []Side) map[string]Result {
	var all int64
	var percents float64
	for _, side := range sides {
		all += r.Sum(side.Groups...).Answers()
		percents += side.Percent
	}
	results, base := make(map[string]Result), baseline(sides)
	for _, side := range sides {
		for _, name := range side.Groups {
			sums := r.Sum(name)
			result := Result{Figures: sums.Figures()}
			if r != nil {
				result.Since = r.Since
			}
			if all > 0 {
				result.RealPercent = new(100 * float64(result.Answers) / float64(all))
			}
			if side.Name != base.Name && side.Percent > 0 {
				result.FarFromShare = isFarFromShare(result.Answers, all, side.Percent/percents)
				result.Comparison, result.Against = new(Compare(sums, r.Sum(base.Groups...))), base.Name
			}
			results[name] = result
		}
	}
	return results
}

// baseline returns the side against which the others are judged.
func baseline(sides []Side) Side {
	if i := slices.IndexFunc(sides, func(s Side) bool { return s.Name == "" && s.Percent > 0 }); i >= 0 {
		return sides[i]
	}
	if len(sides) == 0 {
		return Side{}
	}
	return slices.MaxFunc(sides, func(a, b Side) int { return cmp.Or(cmp.Compare(a.Percent, b.Percent), cmp.Compare(b.Name, a.Name)) })
}

// isFarFromShare reports whether a side has far more or fewer of all responses than its share, 0 to
// 1, gives it: the odds that a response is from this side are surely below half, or above twice,
// the odds that its share implies.
func isFarFromShare(answers, all int64, share float64) bool {
	if all < MinAttempts {
		return false
	}
	got := wilson(float64(answers)/float64(all), float64(all))
	return got.high < share/(2-share) || got.low > 2*share/(1+share)
}
