package trial

import (
	"fmt"
	"math"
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
	// differs is what a difference must surely exceed to count, and alike what it must surely stay below to be none.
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

// Comparison is the judgement of one side against another. Its JSON form is part of /cluster/status.
type Comparison struct {
	// Verdict is Worse if any measure is. Otherwise it is the first of Undecided, Longer, Better and Alike that one has.
	Verdict Verdict `json:"verdict"`
	// Summary is the verdict in a few words.
	Summary string `json:"summary"`
	// Measures is empty while there are too few answers. It lacks those that no answer shows.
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
	Worse: "worse", Undecided: "can't tell yet", Longer: "no worse, but its answers are longer", Better: "better", Alike: "neither better nor worse",
}

// Compare judges a side against another one.
func Compare(side, other *Sums) Comparison {
	if min(side.errors().total().Count, other.errors().total().Count) < MinAttempts {
		summary := fmt.Sprintf("can't tell yet: too few answers, each side needs %d", MinAttempts)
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

// Texts returns those of the measures with a verdict.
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
		return Measure{MeasureLength, Undecided, "too few answers report their length"}
	case !ownKnown || !othersKnown:
		return Measure{MeasureLength, Undecided, "too few conversations to compare the answers' length"}
	}
	d := own.minus(others)
	verdict := lengthTolerance.judge(d.negated())
	if verdict == Better {
		verdict = Longer
	}
	text := fmt.Sprintf("answers are %s: %.0f tokens against %.0f", percentApart(d.estimate, "shorter", "longer"), ownTotal.value(), othersTotal.value())
	return Measure{MeasureLength, verdict, text}
}

// compareTimes goes by streams if there are enough. The time of an unstreamed answer includes its prompt's, which
// weighs more in a short one. So such times count only where the lengths are alike.
func compareTimes(side, other *Sums, length Verdict) Measure {
	own, others := &side.Streamed, &other.Streamed
	tooFew := func() bool { return min(own.total().Count, others.total().Count) < minTimedAnswers }
	if tooFew() && length == Alike {
		own, others = &side.Unstreamed, &other.Unstreamed
	}
	if tooFew() {
		return Measure{MeasureTokenTime, Undecided, "too few streamed answers to compare the time per token"}
	}
	d, shared := atLikeLoad(own, others)
	if !shared {
		d = acrossLoads(own, others)
	}
	verdict, apart := timeTolerance.judge(d), percentApart(d.estimate, "less", "more")
	switch {
	case shared:
		return Measure{MeasureTokenTime, verdict, "a token takes " + apart + " time at like load"}
	case verdict == Undecided:
		const text = "loads of %.1f and %.1f are too far apart to compare the time per token"
		return Measure{MeasureTokenTime, verdict, fmt.Sprintf(text, own.total().load(), others.total().load())}
	}
	return Measure{MeasureTokenTime, verdict, "a token would take about " + apart + " time at like load"}
}

// percentApart puts the logarithm of a ratio into words.
func percentApart(log float64, below, above string) string {
	percent := 100 * math.Expm1(log)
	if percent < 0 {
		return fmt.Sprintf("%.0f%% %s", -percent, below)
	}
	return fmt.Sprintf("%.0f%% %s", percent, above)
}
