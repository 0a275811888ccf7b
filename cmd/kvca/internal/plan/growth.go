package plan

import (
	"math"
	"math/rand/v2"
	"time"

	"kvca/bench/engine"
)

// load is what one engine decodes at a time, on average.
type load struct {
	requests float64 // at least 1
	// contextTokens is the sum of the requests' contexts.
	contextTokens float64
	// promptSteps is the share of the steps that also compute a prompt, and so read all experts.
	promptSteps float64
}

// The members of a growth. All but expertsHalf are engine.Profile's costs, as multiples of a lone request's step.
const (
	perRequest = iota
	perContextToken
	allExperts
	expertsHalf
	growthMembers
)

// growth is the shape of an engine's step: how it gets longer with the load, whatever the engine's speed.
type growth [growthMembers]float64

var (
	// usualExperts lies between the profiles of mixtures of experts.
	usualExperts = growth{perRequest: 0.0025, perContextToken: 3e-6, allExperts: 3, expertsHalf: 24}
	// growthSpread is how much engines of one kind differ: the standard deviation of each member's logarithm.
	growthSpread = growth{perRequest: 0.5, perContextToken: 0.7, allExperts: 0.3, expertsHalf: 0.7}
)

func growthOf(p *engine.Profile) growth {
	step := float64(p.DecodeStep)
	return growth{float64(p.PerSeq) / step, float64(p.PerKVToken) / step, float64(p.Experts) / step, float64(p.ExpertsHalf)}
}

// applyTo gives a profile this growth, and keeps its speed for a lone request.
func (g *growth) applyTo(p *engine.Profile) {
	cost := func(member int) time.Duration { return time.Duration(math.Round(g[member] * float64(p.DecodeStep))) }
	p.PerSeq = max(cost(perRequest), 1)
	p.PerKVToken = max(cost(perContextToken), 1)
	p.Experts = cost(allExperts)
	p.ExpertsHalf = 0
	if g.hasExperts() {
		p.ExpertsHalf = max(int(math.Round(g[expertsHalf])), 1)
	}
}

func (g *growth) hasExperts() bool { return g[allExperts] > 0 }

// stepAt returns a step's time, without the work on prompts, as a multiple of the profile's DecodeStep.
func (g *growth) stepAt(l load) float64 {
	return 1 + g[perRequest]*l.requests + g[perContextToken]*l.contextTokens + g[allExperts] - (1-l.promptSteps)*g.unreadExperts(l)
}

// unreadExperts returns the cost of the experts that a step reads only if it also computes a prompt.
func (g *growth) unreadExperts(l load) float64 {
	if g[expertsHalf] == 0 {
		return 0
	}
	return g[allExperts] * g[expertsHalf] / (l.requests - 1 + g[expertsHalf])
}

// penalty is the measure of all that speaks against a growth, for a figure that is so many standard deviations off. It is about
// their square up to 3, and rises slowly beyond, so that one odd figure can't outweigh all others.
func penalty(deviations float64) float64 {
	const knee = 16
	return knee * math.Log1p(deviations*deviations/knee)
}

// oddness is the penalty for differing from the usual growth of its kind.
func (g *growth) oddness(usual growth) (sum float64) {
	for member, value := range g {
		if value > 0 && usual[member] > 0 {
			sum += penalty(math.Log(value/usual[member]) / growthSpread[member])
		}
	}
	return sum
}

// candidate is a growth with the sum of its penalties.
type candidate struct {
	growth
	penalty float64
}

// searchGrowth returns the growths that a random walk of so many steps has tried, the start first. The walk prefers low
// penalties by the Metropolis rule, so it finds the best growth, and also those that are nearly as good. Its seed is fixed.
func searchGrowth(start growth, steps int, penaltyOf func(growth) float64) []candidate {
	chance := rand.New(rand.NewPCG(1, 1))
	current := candidate{start, penaltyOf(start)}
	tried := []candidate{current}
	for range steps {
		next := current
		stride := 3 * math.Pow(0.03, chance.Float64()) // in spreads, from 0.09 to 3
		for member := range next.growth {
			next.growth[member] *= math.Exp(stride * growthSpread[member] * chance.NormFloat64())
		}
		next.penalty = penaltyOf(next.growth)
		tried = append(tried, next)
		if next.penalty < current.penalty+2*chance.ExpFloat64() {
			current = next
		}
	}
	return tried
}
