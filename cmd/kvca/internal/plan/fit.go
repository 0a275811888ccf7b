package plan

import (
	"cmp"
	"context"
	"math"
	"slices"
	"time"

	"kvca/bench/engine"
	"kvca/bench/sim"
	"kvca/bench/trace"
	"kvca/cmd/kvca/internal/recording"
)

const (
	// minStreamed is how many times to a first token a fit of speeds needs.
	minStreamed = 20
	speedRounds = 3
	// maxCorrection bounds the factor of one round. Queues amplify a change, so larger steps oscillate.
	maxCorrection = 1.5
	cacheRounds   = 6
	// maxCacheRequests bounds an unknown GPU cache, in multiples of the longest request.
	maxCacheRequests = 256
)

// Fit is a simulated fleet that behaves like a recorded one.
type Fit struct {
	Config sim.Config
	// SpeedsFitted is false if too few requests were streamed. CacheFitted says that engines did not tell
	// a size, so that it was chosen by the recorded hit rate.
	SpeedsFitted, CacheFitted bool

	lines    []*recording.Line
	trace    *trace.Trace
	recorded answers
}

// NewFit fits engines to the busiest part of a recording. base gives what that can't show, such as how
// a step's cost grows with the batch. It fails if ctx ends, or with the errors of Trace and sim.Run.
func NewFit(ctx context.Context, r *recording.Recording, base engine.Profile) (*Fit, error) {
	f := &Fit{lines: busiest(r), Config: sim.Config{Policy: r.Fleet.Policy, Backends: r.Fleet.Engines, Profile: base, Slots: r.Fleet.Slots, Seed: 1}}
	var err error
	if f.trace, err = Trace(f.lines, 1); err != nil {
		return nil, err
	}
	longest := 0
	for _, l := range r.Lines {
		longest = max(longest, l.Input+l.Output+2*trace.UnitTokens)
	}
	cfg, s := &f.Config, &simulator{ctx: ctx}
	cfg.Profile.KVTokens = max(r.Fleet.GPUTokens, longest*max(cfg.Slots, 1))
	cfg.Precise = cfg.Slots == 0 && !r.Fleet.CPUTier && f.mostly(func(l *recording.Line) bool { return l.KVEvents })
	cfg.NoCachedTokens = f.mostly(func(l *recording.Line) bool { return l.Estimated })
	f.recorded = recorded(f.lines)
	f.SpeedsFitted = len(f.recorded.streamed()) >= minStreamed
	// The first guess is too fast, since the figures of an overloaded simulation show nothing.
	f.correctSpeeds(speeds{base.Overhead.Seconds(), maxCorrection * base.PerPromptToken.Seconds(), maxCorrection * base.DecodeStep.Seconds()}, math.Inf(1))
	switch {
	case cfg.Slots == 0 && r.Fleet.GPUTokens == 0:
		f.fitCache(s, maxCacheRequests, func(size float64) { cfg.Profile.KVTokens = int(size * float64(longest)) })
	case r.Fleet.CPUTier:
		f.fitCache(s, sim.MaxCPUTier, func(size float64) { cfg.CPUTier = size - 1 })
	}
	for range speedRounds {
		f.correctSpeeds(s.run(*cfg, f.trace).speeds(), maxCorrection)
	}
	return f, s.err
}

func (f *Fit) mostly(holds func(*recording.Line) bool) bool {
	return 2*len(slices.DeleteFunc(slices.Clone(f.lines), holds)) < len(f.lines)
}

// fitCache sets the smallest size from 1 to most at which engines compute about as little as recorded.
func (f *Fit) fitCache(s *simulator, most float64, set func(size float64)) {
	computedAt := func(size float64) int {
		set(size)
		return s.run(f.Config, f.trace).figures().ComputedTokens
	}
	enough := max(f.recorded.figures().ComputedTokens, computedAt(most)) * 102 / 100
	_, size := bisect(1, most, cacheRounds, func(size float64) bool { return computedAt(size) <= enough })
	set(size)
	f.CacheFitted = true
}

// bisect narrows the range in which a condition turns true, on a logarithmic scale.
func bisect(low, high float64, rounds int, holds func(float64) bool) (float64, float64) {
	for range rounds {
		if middle := math.Sqrt(low * high); holds(middle) {
			high = middle
		} else {
			low = middle
		}
	}
	return low, high
}

// speeds are in seconds: the fixed part of a time to the first token, and the time of one token.
type speeds struct{ fixed, promptToken, outputToken float64 }

// speeds compares the requests that computed least with those that computed most. Of each group it
// takes the faster ones, which waited least.
func (all answers) speeds() (s speeds) {
	const faster = 0.25
	all = all.streamed()
	slices.SortStableFunc(all, func(a, b sim.Answer) int { return cmp.Compare(computed(a), computed(b)) })
	small, large := all[:len(all)/2], all[len(all)*9/10:]
	var baseTokens, baseTime float64
	if tokens := small.quantile(0.5, computed); large.quantile(0, computed) > 1.25*tokens { // else all time counts as prefill
		baseTokens, baseTime = tokens, small.quantile(faster, ttft)
	}
	large = large[len(large)/2:]
	s.promptToken = large.quantile(faster, func(a sim.Answer) float64 { return (ttft(a) - baseTime) / max(computed(a)-baseTokens, 1) })
	s.fixed = small.quantile(faster, func(a sim.Answer) float64 { return ttft(a) - s.promptToken*computed(a) })
	all = slices.DeleteFunc(all, func(a sim.Answer) bool { return a.OutputTokens == 1 })
	s.outputToken = all.quantile(0.5, func(a sim.Answer) float64 { return (a.Duration - a.TTFT).Seconds() / float64(a.OutputTokens-1) })
	return s
}

// correctSpeeds moves the profile, which has shown these speeds, toward the recorded ones.
func (f *Fit) correctSpeeds(shown speeds, limit float64) {
	if !f.SpeedsFitted {
		return
	}
	want, p := f.recorded.speeds(), &f.Config.Profile
	factor := func(want, shown float64) float64 {
		const least = 1e-7 // seconds; noise can make a slope negative
		return min(max(max(want, least)/max(shown, least), 1/limit), limit)
	}
	prefill, decode := factor(want.promptToken, shown.promptToken), factor(want.outputToken, shown.outputToken)
	p.PerPromptToken, p.PairPicos = time.Duration(float64(p.PerPromptToken)*prefill), int64(float64(p.PairPicos)*prefill)
	for _, cost := range []*time.Duration{&p.PrefillStep, &p.DecodeStep, &p.PerSeq, &p.PerKVToken} {
		*cost = time.Duration(math.Round(float64(*cost) * decode))
	}
	fastest := f.recorded.streamed().quantile(0.01, ttft) // what lies above it is waiting, which more engines would end
	p.Overhead = millis(1000 * min(max(p.Overhead.Seconds()+want.fixed-shown.fixed, 0), fastest))
}
