package plan

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"time"

	"kvca/bench/sim"
	"kvca/bench/sim/engine"
	"kvca/bench/sim/recording"
)

const (
	// minLengthGap is by how many tokens two groups of prompts must differ, to show a cost that
	// depends on the length.
	minLengthGap = 16_000
	// unqueuedShare is the TTFT quantile that the costs are read from. In a busy fleet, few
	// requests find an empty queue.
	unqueuedShare = 0.1
	// busyTierShare is the fraction of prompt tokens that a CPU tier must supply to count as busy.
	busyTierShare = 0.1
	// settledMismatch is the mismatch below which fitting stops. Each of the compared figures is
	// then within about 4 %.
	settledMismatch = 0.01
)

// Bounds of the fitted costs.
const (
	// maxFrontEnd is the largest front-end time per prompt token, in seconds: four times what the
	// B200 fleet showed.
	maxFrontEnd = 30e-6
	// maxLoadShare is the most that a loaded token may cost, as a share of a computed one.
	maxLoadShare = 0.5
	// minEvenDepth and maxEvenDepth bound the depth at which a token's attention costs as much as
	// all its other work. It is 7,600 to 87,000 in the profiles.
	minEvenDepth, maxEvenDepth = 2000, 1e6
)

// costRounds has the largest factor by which each round may change a speed. A busy fleet amplifies
// each change, so the factors shrink.
var costRounds = []float64{2, 2, 1.5, 1.5, 1.25, 1.25, 1.1, 1.1}

// guessedRouters are the cache-aware routers, besides KVCA, that may have produced a recording: one
// that hardly ever moves a prompt to another engine, and one that often does.
var guessedRouters = []string{"llm-d-affinity", "dynamo-events"}

func promptTokens(a sim.Answer) float64 { return float64(a.PromptTokens) }
func cachedTokens(a sim.Answer) float64 { return float64(a.CachedTokens) }
func loadedTokens(a sim.Answer) float64 { return float64(a.LoadedTokens) }
func depth(a sim.Answer) float64        { return cachedTokens(a) + computed(a)/2 }

// extremes returns the quarter of the responses with the lowest figure, and the quarter with the
// highest. Both are nil if they would have too few responses, or if their figures are less than
// minLengthGap apart.
func (all answers) extremes(figure func(sim.Answer) float64) (low, high answers) {
	all = slices.SortedStableFunc(slices.Values(all), func(a, b sim.Answer) int { return cmp.Compare(figure(a), figure(b)) })
	low, high = all[:len(all)/4], all[len(all)-len(all)/4:]
	if len(low) < minStreamed/4 || high.quantile(0.5, figure)-low.quantile(0.5, figure) < minLengthGap {
		return nil, nil
	}
	return low, high
}

// estimate is a time in seconds, with its standard error.
type estimate struct{ seconds, err float64 }

// gapTo returns how much higher another estimate is. A gap that chance may explain is shrunk,
// because queueing makes the TTFTs of a busy fleet so noisy that the fit would otherwise drift.
func (e estimate) gapTo(other estimate) float64 {
	gap := other.seconds - e.seconds
	return gap * gap * gap / max(gap*gap+e.err*e.err+other.err*other.err, math.SmallestNonzeroFloat64)
}

// factorTo is gapTo as a factor, from 1/limit to limit.
func (e estimate) factorTo(other estimate, limit float64) float64 {
	return correction(e.seconds+e.gapTo(other), e.seconds, limit)
}

// isSharp reports whether the estimate is positive, with a relative error below 25 %.
func (e estimate) isSharp() bool { return e.seconds > 4*e.err }

// firstTokens holds the costs that can be read from the lower TTFTs of a set of responses.
type firstTokens struct {
	// fixed and frontEnd make up the TTFT of a small prefill: a constant, and a time per prompt
	// token. showsFrontEnd is false, and frontEnd 0, unless those prompts had very different
	// numbers of cached tokens.
	fixed, frontEnd estimate
	showsFrontEnd   bool
	// all covers the large prefills. shallow and deep cover the quarters of them with the least and
	// the most depth, and are zero unless their depths differ.
	all, shallow, deep prefillTime
}

// prefillTime is the time for each computed token, at a depth.
type prefillTime struct {
	estimate
	depth float64
}

func (f *firstTokens) estimates() []*estimate {
	return []*estimate{&f.fixed, &f.frontEnd, &f.all.estimate, &f.shallow.estimate, &f.deep.estimate}
}

// firstTokens estimates the costs, and their errors by leaving out every sixth response in each of
// the six ways (a jackknife).
func (all answers) firstTokens() firstTokens {
	const folds = 6
	all = all.streamed()
	f := all.readFirstTokens()
	for fold := range folds {
		var rest answers
		for i, a := range all {
			if i%folds != fold {
				rest = append(rest, a)
			}
		}
		without := new(rest.readFirstTokens()).estimates()
		for i, e := range f.estimates() {
			e.err = math.Hypot(e.err, math.Sqrt(1-1.0/folds)*(without[i].seconds-e.seconds))
		}
	}
	return f
}

// readFirstTokens is firstTokens without the errors.
func (all answers) readFirstTokens() (f firstTokens) {
	small, _ := all.bySize()
	if short, long := small.extremes(cachedTokens); short != nil {
		gap := max(long.quantile(0.5, promptTokens)-short.quantile(0.5, promptTokens), minLengthGap)
		f.frontEnd.seconds = (long.quantile(unqueuedShare, ttft) - short.quantile(unqueuedShare, ttft)) / gap
		f.showsFrontEnd = true
	}
	behindFrontEnd := func(a sim.Answer) float64 { return ttft(a) - f.frontEnd.seconds*promptTokens(a) }
	f.fixed.seconds = small.quantile(unqueuedShare, behindFrontEnd)
	smallTokens := max(small.quantile(0.5, computed), 1)
	timeOf := func(group answers) prefillTime {
		each := func(a sim.Answer) float64 { return (behindFrontEnd(a) - f.fixed.seconds) / (computed(a) - smallTokens) }
		return prefillTime{estimate{seconds: group.quantile(unqueuedShare, each)}, group.quantile(0.5, depth)}
	}
	largeTokens := max(minSpread*smallTokens, all.quantile(0.75, computed))
	large := all.where(func(a sim.Answer) bool { return computed(a) >= largeTokens })
	if len(large) >= minStreamed/2 {
		shallow, deep := large.extremes(depth)
		f.all, f.shallow, f.deep = timeOf(large), timeOf(shallow), timeOf(deep)
	}
	return f
}

// prefillTimeAt returns the seconds that a profile takes for one computed token at a depth.
func prefillTimeAt(p *engine.Profile, depth float64) float64 {
	return p.PerPromptToken.Seconds() + float64(p.PairPicos)/1e12*depth
}

// guessCosts makes the first guess at the engines for a recording that needs fitCosts. A profile
// that the user chose is used as it is.
func (f *Fit) guessCosts(e Engines) {
	p, want := &f.Config.Profile, f.recorded.firstTokens()
	if f.Sources.Prefill != given {
		f.Sources.Prefill = assumed
		if want.all.depth > 0 {
			f.Sources.Prefill = fitted
		}
	}
	if e.Profile != "" {
		f.heedLeastSpeeds()
		return
	}
	if f.Sources.Prefill == fitted {
		// Queueing may have slowed all prefills, so guess on the fast side: an overloaded
		// simulation gives no useful figures.
		scalePrefill(p, min(max(want.all.seconds, f.least.promptToken/2), f.least.promptToken)/maxCorrection/prefillTimeAt(p, want.all.depth))
	}
	if f.Sources.Decode == fitted {
		// A dense profile would spend nearly all of its step on contexts this long, which need not
		// be true of the recorded engines.
		const maxContextShare = 0.5
		busy, step := f.recordedTimes.mean(), f.recorded.fasterStep()
		requests := max(busy.fleetRequests/float64(f.Config.Backends), 1)
		contexts := requests * f.recorded.mean(promptTokens)
		if e.BatchSpeeds == nil {
			scaleLoad(p, min(maxContextShare*step/(contexts*p.PerKVToken.Seconds()), 1))
		}
		scaleDecode(p, step/p.StepTime(int(requests), int(contexts)).Seconds())
	}
	f.keepPlausible()
}

// fitCosts corrects all costs together over several rounds, and keeps the round that best matches
// the recording. The recording must have been simulated once.
//
// Take an agent's turn of 130,000 tokens on eight B200, of which 3,000 are new. It spends 1 s in
// the front end, which reads all of it. Its new tokens take 0.07 s, and 0.11 s more for their
// attention to the cached ones. If the cached tokens come from a CPU tier, loading them stalls the
// engine's other responses by 0.3 s.
//
// Each cost appears as a difference between two groups of responses. In each round, the fit
// measures that difference in the recording and in a simulation, and moves the cost by the gap. The
// queueing time in both measurements thus cancels out. A prefill's "depth" is the mean position of
// its computed tokens in the prompt.
func (f *Fit) fitCosts(s *simulator, e Engines) {
	f.judgeMatch()
	if f.routerIsGuessed && f.Config.Policy == "cost" {
		f.chooseRouter(s)
	}
	best, want := *f, f.recorded.firstTokens()
	bar := math.Inf(1) // the mismatch that a round must stay below
	if e.Profile != "" && f.Match == "good" {
		bar = f.costMismatch() / 2 // a smaller gain over the user's profile may be chance
	}
	for _, limit := range costRounds {
		shown, before := f.simulated.firstTokens(), f.Config.Profile
		f.correctSteps(limit, !e.KeepGrowth)
		// A request also waits for its own load from the CPU tier, which looks like front-end time.
		shown.frontEnd.seconds += (f.Config.Profile.PerLoadedToken - before.PerLoadedToken).Seconds() * f.Simulated.TierHitRate
		f.correctFrontEnd(want, shown)
		f.correctPrefill(want, shown, limit)
		best.Sources = f.Sources // a cost that needs no correction counts as fitted too
		f.keepPlausible()
		if best.costMismatch() < settledMismatch || f.Config.Profile == before {
			break
		}
		f.simulate(s)
		f.judgeMatch()
		if !best.explainsMoreThan(f) && f.costMismatch() < bar {
			best = *f
		}
	}
	*f = best
}

// chooseRouter selects the router whose simulation best matches the recording.
func (f *Fit) chooseRouter(s *simulator) {
	hitGap := func(f *Fit) float64 { return math.Abs(f.Simulated.HitRate - f.Recorded.HitRate) }
	for _, policy := range guessedRouters {
		other := *f
		other.Config.Policy = policy
		other.simulate(s)
		other.judgeMatch()
		if hitGap(&other) <= max(hitGap(f), hitTolerance) && other.explainsMoreThan(f) {
			*f = other
		}
	}
}

// explainsMoreThan reports whether f matches the recording clearly better than other. Both matches
// must have been judged. A difference in mismatch of less than about a fifth does not count.
func (f *Fit) explainsMoreThan(other *Fit) bool {
	if f.Match != other.Match {
		return f.Match == "good"
	}
	return 1.2*f.costMismatch()+settledMismatch < other.costMismatch()
}

// costMismatch extends mismatch with the figures that separate front-end time and cache misses from
// queueing.
func (f *Fit) costMismatch() float64 {
	hits := (f.Simulated.HitRate - f.Recorded.HitRate) / hitTolerance * meanTolerance
	return f.mismatch() + hits*hits + apart(f.simulated.streamed().quantile(fasterShare, ttft), f.recorded.streamed().quantile(fasterShare, ttft))
}

// correctFrontEnd adjusts the time that a request spends before it enters the engine's queue.
func (f *Fit) correctFrontEnd(want, shown firstTokens) {
	p, streamed := &f.Config.Profile, f.recorded.streamed()
	if want.showsFrontEnd && shown.showsFrontEnd {
		f.Sources.FrontEnd = fitted
		fastest := streamed.quantile(luckyShare, func(a sim.Answer) float64 { return ttft(a) / promptTokens(a) })
		p.OverheadPerToken = within(p.OverheadPerToken.Seconds()+shown.frontEnd.gapTo(want.frontEnd), min(fastest, maxFrontEnd))
	}
	// Any time above the fastest TTFT is queueing, which more engines would remove.
	fastest := streamed.quantile(luckyShare, func(a sim.Answer) float64 { return ttft(a) - p.OverheadPerToken.Seconds()*promptTokens(a) })
	p.Overhead = within(p.Overhead.Seconds()+shown.fixed.gapTo(want.fixed), fastest)
}

// within converts seconds to a duration, clamped to the range from 0 to most.
func within(seconds, most float64) time.Duration {
	return recording.Millis(1000 * max(min(seconds, most), 0))
}

// correctPrefill adjusts the prefill speed, unless the user gave it. It also adjusts the attention
// cost if prefills of different depths show it.
func (f *Fit) correctPrefill(want, shown firstTokens, limit float64) {
	p := &f.Config.Profile
	corrected := func(want, shown prefillTime) float64 {
		return prefillTimeAt(p, want.depth) * shown.factorTo(want.estimate, limit)
	}
	switch {
	case f.Sources.Prefill == given:
		if want.deep.isSharp() && shown.deep.depth > 0 {
			want.all, shown.all = want.deep, shown.deep
		}
		if want.all.isSharp() && want.all.depth >= minLengthGap/2 {
			f.Sources.Attention = fitted
			perToken := p.PerPromptToken.Seconds()
			p.PairPicos = int64(1e12 * plausiblePair(perToken, (corrected(want.all, shown.all)-perToken)/want.all.depth))
		}
	case f.Sources.Prefill == assumed:
	case !want.all.isSharp(): // queueing hides the prefill times, and grows much faster than they do
		scalePrefill(p, math.Cbrt(correction(f.Recorded.TTFTMean, f.Simulated.TTFTMean, limit)))
	case want.shallow.isSharp() && want.deep.isSharp() && shown.deep.depth > 0:
		f.Sources.Attention = fitted
		shallow, deep := corrected(want.shallow, shown.shallow), corrected(want.deep, shown.deep)
		pair := (deep - shallow) / (want.deep.depth - want.shallow.depth)
		perToken := max(shallow-pair*want.shallow.depth, minPromptToken)
		p.PerPromptToken = recording.Millis(1000 * perToken)
		p.PairPicos = int64(1e12 * plausiblePair(perToken, pair))
		scalePrefill(p, (shallow+deep)/(prefillTimeAt(p, want.shallow.depth)+prefillTimeAt(p, want.deep.depth))) // compensates for clamping
	default:
		scalePrefill(p, shown.all.factorTo(want.all.estimate, limit))
	}
}

// plausiblePair clamps the attention time per token pair to a plausible range relative to the other
// work per token.
func plausiblePair(perToken, pair float64) float64 {
	return min(max(pair, perToken/maxEvenDepth), perToken/minEvenDepth)
}

// correctSteps adjusts the decode speed. With fitsLoads, it also adjusts the cost of loading a
// token from a busy CPU tier. Loads stall most responses but not all, so the faster responses show
// the step time, and the mean shows the stalls.
func (f *Fit) correctSteps(limit float64, fitsLoads bool) {
	p, recorded, simulated := &f.Config.Profile, f.recorded.decoded(), f.simulated.decoded()
	fitsLoads = fitsLoads && f.Simulated.TierHitRate >= busyTierShare && len(recorded) >= minStreamed
	slower := 1.0
	if f.Sources.Decode == fitted {
		slower = correction(recorded.quantile(0.5, tpot), simulated.quantile(0.5, tpot), limit)
		if fitsLoads {
			slower = correction(recorded.fasterStep(), simulated.fasterStep(), limit)
		}
		scaleDecode(p, slower)
	}
	if !fitsLoads {
		return
	}
	f.Sources.TierLoad = fitted
	// If an engine decodes for 60 % of the time and is stalled for the rest, a token takes 1/0.6
	// times the step time. lacking is the fraction of time in stalls that the simulation lacks.
	step := simulated.fasterStep()
	lacking := step/simulated.mean(tpot) - slower*step/recorded.mean(tpot)
	engineTime := float64(f.Config.Backends) * (f.simulated.quantile(1, arrival) - f.simulated.quantile(0, arrival))
	loaded := f.simulated.mean(loadedTokens) * float64(len(f.simulated))
	damping := 1.25 - 1/limit // 0.75 in the first round, and a third in the last
	p.PerLoadedToken = within(p.PerLoadedToken.Seconds()+damping*lacking*engineTime/loaded, maxLoadShare*p.PerPromptToken.Seconds())
}

// describeCosts returns a clause for each cost of fitCosts that is fitted or above 0.
func (f *Fit) describeCosts() (text string) {
	const longPrompt = 128 << 10
	p := &f.Config.Profile
	micros := func(d time.Duration) float64 { return 1e6 * d.Seconds() }
	if f.Sources.Attention != "" {
		text += fmt.Sprintf(", %s to compute %d tokens (%s)", seconds(longPrompt*prefillTimeAt(p, longPrompt/2)), longPrompt, f.Sources.Attention)
	}
	if f.Sources.FrontEnd != "" || p.OverheadPerToken > 0 {
		text += fmt.Sprintf(", %.1f µs in the front end for each prompt token (%s)", micros(p.OverheadPerToken), cmp.Or(f.Sources.FrontEnd, assumed))
	}
	if f.Config.CPUTier > 0 && f.Config.Slots == 0 {
		text += fmt.Sprintf(", a stall of %.1f µs for each token from host memory (%s)", micros(p.PerLoadedToken), cmp.Or(f.Sources.TierLoad, assumed))
	}
	return text
}
