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
	// perRequest is what each running request adds to a step, and perContextToken what each token of their contexts adds. allExperts is the
	// cost of reading all experts, 0 for a dense model. expertsHalf is the number of further requests with which a step reads half of them.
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

const (
	// growthRounds bounds the simulations that a fit of the growth makes.
	growthRounds = 4
	// fileSearchSteps is the length of a search against a file. A shorter one misses some of the growths that explain the file, and
	// so gives too narrow a range.
	fileSearchSteps = 600
	// givenSearchSteps is the length of a search against given speeds alone, whose steps cost far less.
	givenSearchSteps = 10_000
	// settledPenalty is the least gain for which the fit changes its growth.
	settledPenalty = 1
	// plausiblePenalty is how much worse than the best a growth may be, and still explain the file.
	plausiblePenalty = 3
	// modelError is the share of each figure of a pattern by which real engines may differ from simulated ones of their growth.
	modelError = 0.04
	// unknownRouterError is the same for the spreads of a file that does not name its router, which may balance better or worse.
	unknownRouterError = 0.3
	// leastError is modelError as an absolute amount.
	leastError = 0.002
)

// comparison holds the times per token of a file against the times of one simulation. It predicts
// what other growths would make of that simulation: each answer keeps its engine's load, and its
// time changes as the step at that load does.
type comparison struct {
	profile engine.Profile // that was simulated
	// stepsPerPrompt is how many steps a first token takes.
	stepsPerPrompt float64
	// speedIsGiven says that the lone step must stay. Otherwise each growth gets the one that gives the recorded level.
	speedIsGiven bool
	// showsGrowth is false for a file of which only the level can be compared.
	showsGrowth  bool
	want, errors pattern
	// simulated has each time divided by its growth's stepAt.
	simulated tokenTimes
	scratch   tokenTimes
	// byLoad is nil unless the file shows each engine's own load.
	byLoad *timesByLoad
}

// compareTokenTimes returns nil if too few answers show a time per token.
func (f *Fit) compareTokenTimes() *comparison {
	recorded, simulated := f.recordedTimes, tokenTimesOf(f.wholeRun, f.stepsPerPrompt())
	if min(len(recorded), len(simulated)) < minStreamed {
		return nil
	}
	// The ends of a file mislead if the engines also served requests that it lacks. Unless both ends show idle engines and the caches began
	// empty, only the middle is compared. With too few answers there, only the level counts.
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
		t.load.add(t.load, (busier-1)*(t.load.requests-1)/t.load.requests) // the answer itself stays one
	}
	return c
}

// loadFactor returns how many times as many answers would run at once in a simulation, if its tokens took the recorded time.
func loadFactor(recorded, simulated tokenTime) float64 {
	slower := recorded.seconds / simulated.seconds
	return min(max(recorded.fleetRequests/simulated.fleetRequests, min(slower, 1)), max(slower, 1))
}

// predict returns the times of engines with that growth and the simulated lone step. They are valid until the next call.
func (c *comparison) predict(g growth) tokenTimes {
	for i := range c.simulated {
		c.scratch[i].seconds = c.simulated[i].seconds * g.stepAt(c.simulated[i].load)
	}
	return c.scratch
}

// penaltyOf returns what the file says against a growth.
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

// speedFactor returns by what factor engines with that growth must be slowed, to have the recorded mean time per token.
func (c *comparison) speedFactor(g growth) float64 {
	if c.speedIsGiven {
		return 1
	}
	return math.Exp(c.want[level]) / c.predict(g).mean().seconds
}

// profileWith returns the engine of that growth which has the recorded times per token, and the simulated times to the first.
func (c *comparison) profileWith(g growth) engine.Profile {
	p := c.profile
	scaleDecode(&p, c.speedFactor(g))
	g.applyTo(&p)
	scaleDecode(&p, c.speedFactor(growthOf(&p))*c.profile.DecodeStep.Seconds()/p.DecodeStep.Seconds()) // makes up for rounded costs
	usual, before := c.simulated.mean().load, growthOf(&c.profile)
	added := g.unreadExperts(usual)*p.DecodeStep.Seconds() - before.unreadExperts(usual)*c.profile.DecodeStep.Seconds()
	p.Overhead = max(p.Overhead-recording.Millis(1000*c.stepsPerPrompt*added), 0)
	return p
}

// searchGrowths returns growths of each kind that the engines may be of, the best first, and the penalty of their present one.
// c is nil if only the given speeds count.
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

// chooseGrowth sets the kinds of growth that a fit may choose from, and the one that has the given speeds.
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

// fitGrowth gives the engines the growth that explains the recorded times per token best, and keeps the others that explain them.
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
		// The speeds of an overloaded fleet rest on its queues, so a growth must explain those too.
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

// keepAlternatives notes the engines that explain the file about as well as the best of those found.
func (f *Fit) keepAlternatives(c *comparison, found []candidate) {
	// Where even the best explains little, the errors are larger than they were taken to be.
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
