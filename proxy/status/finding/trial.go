package finding

import (
	"fmt"
	"strings"

	"kvca/proxy/status/trial"
)

// Trial is a group that has a share of a model's conversations, and a comparison with another side.
// A side is one such group, or all other backends together.
type Trial struct {
	Model, Group string
	SharePercent float64
	// OutOfService says that a side of the model has no engine in service, so that no share can
	// hold.
	OutOfService bool
	trial.Result
}

func (t *Trial) otherSide() string {
	if t.Against == "" {
		return "the other backends"
	}
	return "the group " + t.Against
}

// worseSides names the side that is clearly worse, whichever of the two that is.
func worseSides(f *Fleet) (found []Finding) {
	for i := range f.Trials {
		t := &f.Trials[i]
		verdict := t.Comparison.Verdict
		evidence := strings.Join(t.Comparison.Texts(verdict), "; ")
		switch verdict {
		case trial.Worse:
			found = append(found, Finding{
				Kind: WorseGroup, Model: t.Model,
				Problem: fmt.Sprintf("The group %s serves %s worse than %s: %s.", t.Group, t.Model, t.otherSide(), evidence),
				Cost:    fmt.Sprintf("It has served %d responses since its share of %g%% was set.", t.Answers, t.SharePercent),
				Advice:  "Compare its version, flags and hardware with the others', or set its share to 0. A new share starts a new comparison.",
			})
		case trial.Better:
			found = append(found, Finding{
				Kind: BetterGroup, Model: t.Model,
				Problem: fmt.Sprintf("The group %s serves %s better than %s: %s.", t.Group, t.Model, t.otherSide(), evidence),
				Cost:    fmt.Sprintf("Only %g%% of the conversations go to the better group.", t.SharePercent),
				Advice:  "If its responses are as good, raise its share, and give it enough engines for that.",
			})
		}
	}
	return found
}

func missedShares(f *Fleet) (found []Finding) {
	for i := range f.Trials {
		if t := &f.Trials[i]; t.FarFromShare && !t.OutOfService {
			found = append(found, Finding{
				Kind: GroupShareMissed, Model: t.Model,
				Problem: fmt.Sprintf("The group %s has served %.1f%% of the responses of %s since its share of %g%% was set.", t.Group, *t.RealPercent, t.Model, t.SharePercent),
				Cost:    "The canary gets less traffic than you intended, or reaches more users, and one group has more load than it was sized for.",
				Advice: "Have clients that repeat one prompt send session IDs, in X-Session-Id or a --session-header. " +
					"A few long conversations, or a group that was out of service, have the same effect.",
			})
		}
	}
	return found
}
