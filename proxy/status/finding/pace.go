package finding

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"kvca/proxy/status/accounting"
)

const (
	// minPaceTime is how long the tokens of the last minute must have taken together, so that one
	// short pause makes no finding. Their number does not matter: the slower they are, the fewer
	// there are.
	minPaceTime = 30 * time.Second
	// goalMargin is the factor by which a goal must be exceeded. Admission aims at the goal itself.
	goalMargin = 1.25
	// Tokens crawl from crawlFactor times their usual time on, which is about twice what the queue
	// allows by default. They don't count as crawling while they are still faster than people read.
	crawlFactor = 4
	readingPace = 100 * time.Millisecond
	// crawlBesideBatch is the bound for a tenant that has never been seen without lower priorities.
	crawlBesideBatch = 200 * time.Millisecond
)

// Pace is a tenant's time per token on one model, with its settings. Of the embedded figures,
// TimePerToken is the mean of the last minute. Usual is the mean of the quickest minute without
// lower priorities, and 0 if unknown. BesideLower says that the model has had requests of a lower
// priority in the last minute.
type Pace struct {
	accounting.Pace
	// Goal is 0 for none. HasOwnGoal says that it is the tenant's time_per_token, and not
	// --time-per-token.
	Goal       time.Duration
	HasOwnGoal bool
	// IsBatch says that the tenant has the lowest of several priorities that may use the model.
	IsBatch bool
}

func (p *Pace) missesGoal() bool {
	return p.Goal > 0 && float64(p.TimePerToken) > goalMargin*float64(p.Goal)
}

// crawls reports whether a tenant without a goal gets its tokens far more slowly than usual. A
// batch is slowed down on purpose.
func (p *Pace) crawls() bool {
	switch {
	case p.Goal > 0, p.IsBatch:
		return false
	case p.Usual == 0:
		return p.BesideLower && p.TimePerToken >= crawlBesideBatch
	}
	return p.TimePerToken >= max(crawlFactor*p.Usual, readingPace)
}

// missedTokenGoals finds the tenants whose tokens take longer than their goal.
func missedTokenGoals(f *Fleet) []Finding {
	return paceFindings(f.Paces, TokenGoalMissed, (*Pace).missesGoal, func(p *Pace) (against, advice string) {
		setting := "--time-per-token"
		if p.HasOwnGoal {
			setting = "time_per_token"
		}
		against = fmt.Sprintf(", against a %s of %s", setting, readableDuration(p.Goal))
		switch {
		case p.Usual > p.Goal:
			return against, fmt.Sprintf("Raise %s, or use more or faster engines: in their fastest minute a token took %s.", setting, readableDuration(p.Usual))
		case p.BesideLower && !f.throttles():
			return against, "Set --max-active auto on all nodes: under a number, " + setting + " does not throttle lower priorities."
		}
		return against, "Add engines, or raise " + setting + ". If one end user floods the tenant, the access log can identify that user."
	})
}

// slowTokens finds the tenants without a goal whose tokens crawl. It leaves out a model for which
// another finding has the cause.
func slowTokens(f *Fleet, slowEngines []Finding) []Finding {
	explained := make(map[string]bool)
	for _, o := range f.Overloads {
		explained[o.Model] = true
	}
	for _, b := range f.Backends {
		if slices.ContainsFunc(slowEngines, func(slow Finding) bool { return slow.Backend == b.ID }) {
			for _, model := range b.Models {
				explained[model] = true
			}
		}
	}
	crawls := func(p *Pace) bool { return p.crawls() && !explained[p.Model] }
	return paceFindings(f.Paces, SlowTokens, crawls, func(p *Pace) (against, advice string) {
		if p.Usual > 0 {
			against = ", against " + readableDuration(p.Usual) + " at best"
		}
		switch {
		case !p.BesideLower:
			return against, "Add engines. If a batch runs on them, give it a lower priority class, which needs --max-active auto or no --max-active."
		case !f.throttles():
			return against, "Set --max-active auto on all nodes, so that lower priorities are throttled."
		}
		return against, "Set --time-per-token, start vLLM with --long-prefill-token-threshold, or add engines."
	})
}

// paceFindings returns one finding for each model that has slow tenants. It describes the slowest,
// and names the others.
func paceFindings(paces []Pace, kind string, isSlow func(*Pace) bool, describe func(*Pace) (against, advice string)) (found []Finding) {
	slowest, tenants := make(map[string]*Pace), make(map[string][]string)
	for i := range paces {
		p := &paces[i]
		if time.Duration(p.Tokens)*p.TimePerToken < minPaceTime || !isSlow(p) {
			continue
		}
		tenants[p.Model] = append(tenants[p.Model], p.Tenant)
		if other := slowest[p.Model]; other == nil || p.TimePerToken > other.TimePerToken {
			slowest[p.Model] = p
		}
	}
	for _, model := range slices.Sorted(maps.Keys(slowest)) {
		p, whose := slowest[model], model
		if p.Tenant != accounting.NoTenant {
			whose += " for " + p.Tenant
		}
		against, advice := describe(p)
		problem := fmt.Sprintf("Streams of %s take %s for each token%s.", whose, readableDuration(p.TimePerToken), against)
		if others := slices.DeleteFunc(tenants[model], func(name string) bool { return name == p.Tenant }); len(others) > 0 {
			problem += fmt.Sprintf(" Those for %s are slow too.", listSome(others))
		}
		found = append(found, Finding{
			Kind: kind, Model: model, Problem: problem, Advice: advice,
			Cost: fmt.Sprintf("A response of 300 tokens takes %s.", readableDuration(300*p.TimePerToken)),
		})
	}
	return found
}

func readableDuration(d time.Duration) string { return readable(float64(d.Microseconds())) }
