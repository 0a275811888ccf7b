package plan

import (
	"cmp"
	"math"
	"math/rand/v2"
	"slices"
	"time"

	"kvca/bench/sim/engine"
	"kvca/bench/sim/recording"
)

// load is one engine's mean decode batch.
type load struct {
	requests float64 // at least 1
	// contextTokens is the sum of the requests' contexts.
	contextTokens float64
	// promptSteps is the share of the steps that also compute a prompt, and so read all experts.
	promptSteps float64
}

// These are the indexes of a growth's parameters. All but expertsHalf are costs of engine.Profile,
// as multiples of the step time of a single request.
const (
	// perRequest is what each running request adds to a step, and perContextToken what each token
	// of their contexts adds. allExperts is the cost of reading all experts, 0 for a dense model.
	// expertsHalf is the number of further requests with which a step reads half of them.
	perRequest = iota
	perContextToken
	allExperts
	expertsHalf
	growthMembers
)

// growth describes how an engine's step time increases with its load, independently of the engine's
// absolute speed.
type growth [growthMembers]float64

var (
	// usualExperts is the typical growth of a mixture-of-experts model. It lies between the
	// built-in profiles of such models.
	usualExperts = growth{perRequest: 0.0025, perContextToken: 3e-6, allExperts: 3, expertsHalf: 24}
	// growthSpread is how much engines of one kind differ: the standard deviation of each
	// parameter's logarithm.
	growthSpread = growth{perRequest: 0.5, perContextToken: 0.7, allExperts: 0.3, expertsHalf: 0.7}
)

func growthOf(p *engine.Profile) growth {
	step := float64(p.DecodeStep)
	return growth{float64(p.PerSeq) / step, float64(p.PerKVToken) / step, float64(p.Experts) / step, float64(p.ExpertsHalf)}
}

// applyTo gives a profile this growth, and keeps its speed for a single request.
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

// stepAt returns a step's time, without the work on prompts, as a multiple of the profile's
// DecodeStep.
func (g *growth) stepAt(l load) float64 {
	return 1 + g[perRequest]*l.requests + g[perContextToken]*l.contextTokens + g[allExperts] - (1-l.promptSteps)*g.unreadExperts(l)
}

// unreadExperts returns the cost of the experts that a step reads only if it also computes a
// prompt.
func (g *growth) unreadExperts(l load) float64 {
	if g[expertsHalf] == 0 {
		return 0
	}
	return g[allExperts] * g[expertsHalf] / (l.requests - 1 + g[expertsHalf])
}

// penalty returns the loss for a figure that is off by the given number of standard deviations. It
// is about their square up to 3, and rises slowly beyond, so that one outlier can't outweigh all
// other figures.
func penalty(deviations float64) float64 {
	const knee = 16
	return knee * math.Log1p(deviations*deviations/knee)
}

// oddness returns the penalty for differing from the typical growth of its kind of model. It acts
// as a prior.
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

// searchGrowth runs a random walk of the given number of steps, and returns all growths that it
// tried, the start first. The walk prefers low penalties by the Metropolis rule, so it finds the
// best growth, and also those that are nearly as good. Its seed is fixed.
func searchGrowth(start growth, steps int, penaltyOf func(growth) float64) []candidate {
	chance := rand.New(rand.NewPCG(1, 1))
	current := candidate{start, penaltyOf(start)}
	tried := []candidate{current}
	for range steps {
		next := current
		stride := 3 * math.Pow(0.03, chance.Float64()) // in units of growthSpread, from 0.09 to 3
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

const (
	// growthRounds bounds the simulations that a fit of the growth makes.
	growthRounds = 4
	// fileSearchSteps is the length of a search against a recording. A shorter search misses some
	// of the growths that explain the recording, and so gives too narrow a range.
	fileSearchSteps = 600
	// givenSearchSteps is the length of a search against the user's speeds alone, whose steps cost
	// far less.
	givenSearchSteps = 10_000
	// settledPenalty is the smallest improvement for which the fit changes its growth.
	settledPenalty = 1
	// plausiblePenalty is how much worse than the best a growth may be, and still explain the
	// recording.
	plausiblePenalty = 3
	// modelError is the relative amount by which each figure of a pattern may differ between real
	// engines and simulated ones with the same growth.
	modelError = 0.04
	// unknownRouterError replaces modelError for the spreads if the routing policy is unknown,
	// since the real router may balance better or worse.
	unknownRouterError = 0.3
	// leastError is the absolute error that is added to modelError.
	leastError = 0.002
)

// comparison compares the recorded times per token with one simulation's times. It predicts the
// simulation's result for other growths without running it again: each response keeps its engine's
// load, and its time scales with the step time at that load.
type comparison struct {
	profile engine.Profile // that was simulated
	// stepsPerPrompt is how many steps a first token takes.
	stepsPerPrompt float64
	// speedIsGiven means that the step time of a single request is fixed. Otherwise each growth is
	// scaled to give the recorded mean time per token.
	speedIsGiven bool
	// showsGrowth is false if only the mean time per token (the level) can be compared.
	showsGrowth  bool
	want, errors pattern
	// simulated has each time divided by its growth's stepAt.
	simulated tokenTimes
	scratch   tokenTimes
	// byLoad is nil unless the recording shows each engine's own load.
	byLoad *timesByLoad
}

// compareTokenTimes returns nil if too few responses show a time per token.
func (f *Fit) compareTokenTimes() *comparison {
	recorded, simulated := f.recordedTimes, tokenTimesOf(f.wholeRun, f.stepsPerPrompt())
	if min(len(recorded), len(simulated)) < minStreamed {
		return nil
	}
	// The start and end of a recording are misleading if the engines also served requests that it
	// lacks. Unless both ends show idle engines and the caches began empty, only the middle is
	// compared. If the middle has too few responses, only the level is compared.
	showsGrowth := len(recorded) >= minTokenTimes && !f.played.startsWarm() && recorded.hasIdleEnds()
	if a, b := recorded.middle(), simulated.middle(); !showsGrowth && min(len(a), len(b)) >= minTokenTimes {
		recorded, simulated = a, b
		showsGrowth = true
	}
	recorded, simulated = recorded.thinned(), simulated.thinned()
	c := &comparison{
		profile: f.Config.Profile, stepsPerPrompt: f.stepsPerPrompt(), speedIsGiven: f.Sources.Decode == given, showsGrowth: showsGrowth,
		want: recorded.pattern(), errors: chanceErrors(recorded, simulated), simulated: simulated, scratch: slices.Clone(simulated),
	}
	for i := level + 1; i < patternFigures; i++ {
		share := modelError
		if f.routerIsGuessed && i != loadSlope {
			share = unknownRouterError
		}
		c.errors[i] = math.Hypot(c.errors[i], leastError+share*math.Abs(c.want[i]))
	}
	if showsGrowth && f.hasEngineNumbers {
		c.byLoad = newTimesByLoad(recorded, &c.profile, c.stepsPerPrompt)
	}
	busier, g := loadFactor(recorded.mean(), simulated.mean()), growthOf(&c.profile)
	for i := range simulated {
		t := &simulated[i]
		t.seconds /= g.stepAt(t.load)
		t.load.add(t.load, (busier-1)*(t.load.requests-1)/t.load.requests) // scale only the other requests, not the response itself
	}
	return c
}

// loadFactor returns the factor by which the simulation's concurrency would change if its tokens
// took the recorded time.
func loadFactor(recorded, simulated tokenTime) float64 {
	slower := recorded.seconds / simulated.seconds
	return min(max(recorded.fleetRequests/simulated.fleetRequests, min(slower, 1)), max(slower, 1))
}

// predict returns the times per token of engines with growth g and the simulated step time for a
// single request. The result is valid until the next call.
func (c *comparison) predict(g growth) tokenTimes {
	for i := range c.simulated {
		c.scratch[i].seconds = c.simulated[i].seconds * g.stepAt(c.simulated[i].load)
	}
	return c.scratch
}

// penaltyOf returns the penalty for how far a growth misses the recording.
func (c *comparison) penaltyOf(g growth) (sum float64) {
	got := c.predict(g).pattern()
	if c.speedIsGiven {
		sum = math.Pow((got[level]-c.want[level])/math.Hypot(c.errors[level], givenError/2), 2)
	}
	for i := level + 1; c.showsGrowth && i < patternFigures; i++ {
		sum += penalty((got[i] - c.want[i]) / c.errors[i])
	}
	if c.byLoad != nil {
		sum += c.byLoad.penaltyOf(g)
	}
	return sum
}

// speedFactor returns by what factor engines with that growth must be slowed, to have the recorded
// mean time per token.
func (c *comparison) speedFactor(g growth) float64 {
	if c.speedIsGiven {
		return 1
	}
	return math.Exp(c.want[level]) / c.predict(g).mean().seconds
}

// profileWith returns the profile with growth g that has the recorded times per token and the
// simulated TTFTs.
func (c *comparison) profileWith(g growth) engine.Profile {
	p := c.profile
	scaleDecode(&p, c.speedFactor(g))
	g.applyTo(&p)
	scaleDecode(&p, c.speedFactor(growthOf(&p))*c.profile.DecodeStep.Seconds()/p.DecodeStep.Seconds()) // compensates for the rounding of costs
	usual, before := c.simulated.mean().load, growthOf(&c.profile)
	added := g.unreadExperts(usual)*p.DecodeStep.Seconds() - before.unreadExperts(usual)*c.profile.DecodeStep.Seconds()
	p.Overhead = max(p.Overhead-recording.Millis(1000*c.stepsPerPrompt*added), 0)
	return p
}

// searchGrowths returns candidate growths for each possible kind of model, the best first, and the
// penalty of the current growth. c is nil if only the user's speeds count.
func (f *Fit) searchGrowths(c *comparison) (found []candidate, present float64) {
	p := &f.Config.Profile
	for _, usual := range f.kinds {
		penaltyOf := func(g growth) float64 { return g.oddness(usual) + f.batchSpeeds.penaltyOf(g, p.DecodeStep.Seconds()) }
		steps := givenSearchSteps
		if withoutFile := penaltyOf; c != nil {
			penaltyOf = func(g growth) float64 { return withoutFile(g) + c.penaltyOf(g) }
			steps = fileSearchSteps
		}
		start := usual
		if g := growthOf(p); g.hasExperts() == usual.hasExperts() {
			start = g
			present = penaltyOf(g)
		}
		found = append(found, searchGrowth(start, steps, penaltyOf)...)
	}
	slices.SortStableFunc(found, func(a, b candidate) int { return cmp.Compare(a.penalty, b.penalty) })
	return found, present
}

// chooseGrowth sets the kinds of growth that the fit may choose from. If the user gave batch
// speeds, it also applies the growth that matches them.
func (f *Fit) chooseGrowth(e Engines) {
	f.Sources.Growth = assumed
	f.kinds = []growth{growthOf(&f.start)}
	if f.start.Experts == 0 && (e.Profile == "" || len(e.BatchSpeeds) > 0) {
		f.kinds = append(f.kinds, usualExperts)
	}
	if len(e.BatchSpeeds) > 0 {
		f.Sources.Growth = given
		f.batchSpeeds = e.BatchSpeeds
		found, _ := f.searchGrowths(nil)
		found[0].applyTo(&f.Config.Profile)
	}
}

// fitGrowth gives the engines the growth that explains the recorded times per token best, and keeps
// the others that explain them.
func (f *Fit) fitGrowth(s *simulator) {
	best, least := *f, math.Inf(1)
	for round := 0; ; round++ {
		c := f.compareTokenTimes()
		if c == nil {
			break
		}
		found, present := f.searchGrowths(c)
		present += penalty(math.Log(c.speedFactor(growthOf(&c.profile))) / max(c.errors[level], leastError))
		f.keepAlternatives(c, found)
		if c.byLoad != nil && !f.overloaded { // preemptions would pass for a slow engine
			f.speedGap = c.byLoad.speedGap(found[0].growth)
		}
		f.judgeMatch()
		// The speeds of an overloaded fleet were fitted to its queues, so a growth must explain the
		// queues too.
		spoilsMatch := f.needsCosts && f.Match == "poor" && best.Match != "poor"
		if present < least && !spoilsMatch && (!f.overloaded || !f.isWorseThan(&best)) {
			best, least = *f, present
		}
		if round == growthRounds || present < found[0].penalty+settledPenalty {
			break
		}
		shown := f.simulated.speeds(f.Sources.Prefill == fitted)
		f.Config.Profile = c.profileWith(found[0].growth)
		if !f.fittedToStalls && !f.needsCosts {
			f.correctFirstTokens(shown, maxCorrection)
		}
		f.keepPlausible()
		f.simulate(s)
	}
	*f = best
}

// keepAlternatives saves the profiles that explain the recording about as well as the best
// candidate.
func (f *Fit) keepAlternatives(c *comparison, found []candidate) {
	// If even the best candidate fits badly, the errors are larger than assumed, so widen the
	// bound.
	bound := found[0].penalty + plausiblePenalty*max(found[0].penalty/patternFigures, 1)
	f.alternatives = []engine.Profile{c.profile}
	for _, other := range found {
		if other.penalty > bound {
			break
		}
		if p := c.profileWith(other.growth); c.speedIsGiven || p.DecodeStep.Seconds() <= f.least.outputToken {
			f.alternatives = append(f.alternatives, p)
		}
	}
	switch {
	case f.Sources.Growth == given:
	case c.speedIsGiven, c.showsGrowth && !f.overloaded:
		f.Sources.Growth = fitted
	default:
		f.Sources.Growth = unknown
	}
}
