package trial

import (
	"cmp"
	"slices"
	"time"
)

// Side is a part of a model's backends that has one share of the conversations.
type Side struct {
	// Name is that of its group, or "" for the side that gets the rest, which may have several groups.
	Name    string
	Groups  []string
	Percent float64
}

// Result is how one group has done since the shares were set. Its JSON form is part of /cluster/status.
type Result struct {
	// Since is zero until the model has had an attempt.
	Since time.Time `json:"since,omitzero"`
	// RealPercent is its part of the model's answers, nil without any.
	RealPercent *float64 `json:"real_percent"`
	// FarFromShare says that its share should give it far more answers, or far fewer.
	FarFromShare bool `json:"far_from_share"`
	Figures
	// Comparison judges it against the side Against: the rest, or else the group with the largest share. It is nil for
	// that side's own groups, and where either has the share 0.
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

// isFarFromShare reports whether a side has far more or fewer of all answers than its share, 0 to 1, gives it: the odds
// of an answer being its own are surely below half of those, or above twice.
func isFarFromShare(answers, all int64, share float64) bool {
	if all < MinAttempts {
		return false
	}
	got := wilson(float64(answers)/float64(all), float64(all))
	return got.high < share/(2-share) || got.low > 2*share/(1+share)
}
