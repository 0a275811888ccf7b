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
	speedRounds = 3
	// maxCorrection bounds the factor of one round. Queues amplify a change, so larger steps oscillate.
	maxCorrection = 1.5
	cacheRounds   = 6
	// maxCacheRequests bounds an unknown GPU cache, in multiples of the longest request, unless
	// maxCacheBatches times the recorded batch is more.
	maxCacheRequests = 256
	maxCacheBatches  = 4
)

// Where a figure of the simulated engines comes from.
const (
	given    = "given"    // by the user
	reported = "reported" // by the recorded engines
	fitted   = "fitted"   // to the recording
	assumed  = "assumed"  // from the profile
	unknown  = "unknown"  // it suits the recording, but so do others
)

// Engines is what the user says of the engines. Zero members are taken from the recording, or else assumed.
type Engines struct {
	// Count is how many served the traffic.
	Count int
	// Profile is the name of the one to start from. DefaultProfile is used if nothing shows a speed.
	Profile, DefaultProfile string
	// Unfitted keeps the profile, whatever the recording shows.
	Unfitted    bool
	CacheTokens int
	// PrefillSpeed and DecodeSpeed are tokens a second, for one request on an idle engine.
	PrefillSpeed, DecodeSpeed float64
	// BatchSpeeds show how a step grows with its requests. They need DecodeSpeed.
	BatchSpeeds BatchSpeeds
	// KeepGrowth keeps the recording from changing how a step grows, for a Count that may not be the recorded one.
	KeepGrowth bool
	// MaxRequests is how many one engine runs at once.
	MaxRequests int
	// Goal is the time to the first token that they are to meet. A miss that is tiny against it makes no match poor.
	Goal time.Duration
}

// Sources say where the engines' figures come from: given, reported, fitted, assumed or unknown.
type Sources struct {
	Prefill string `json:"prefill_speed"`
	Decode  string `json:"decode_speed"`
	Cache   string `json:"cache_size"`
	// Growth is of how a step grows with the requests that run at once.
	Growth string `json:"batch_speeds"`
	// MaxRequests is "" if it is the profile's.
	MaxRequests string `json:"max_num_seqs,omitempty"`
}

// Fit is a simulated fleet that behaves like a recorded one, as far as the recording shows that.
type Fit struct {
	// Config has no Backends if their number is unknown.
	Config  sim.Config
	Sources Sources
	// Match is good, poor or unknown. Recorded and Simulated are zero if the recording could not be replayed.
	Match               string
	Recorded, Simulated Figures
	// Notes say what is assumed, and what can't be trusted.
	Notes []string

	start               engine.Profile
	longest             int    // tokens that one request needs in a cache
	least               speeds // that the recording proves; 0 where it proves none
	batch               batch
	goal                time.Duration // 0 during the fit, which heeds every miss
	played              workload
	recorded, simulated answers
	// overloaded says that most recorded requests waited. The batches were then full, and show little of other loads.
	overloaded bool
	// fittedToStalls says that the prefill speed comes from fitOverloaded.
	fittedToStalls bool
	// routerIsGuessed says that choosePolicy chose it, for several engines.
	routerIsGuessed bool

	// kinds has the usual growth of each kind that the engines may be of: dense, with experts, or both.
	kinds         []growth
	batchSpeeds   BatchSpeeds
	recordedTimes tokenTimes
	wholeRun      answers // simulated, with its warm-up
	// alternatives are engines that explain the recording, the fitted one first. It is empty if no growth was fitted.
	alternatives []engine.Profile
}

// NewFit fits engines to a recording: to the peak of the longest part in which the fleet kept its size. It fails
// for an unknown profile, if ctx ends, or with the errors of sim.Run.
func NewFit(ctx context.Context, r *recording.Recording, e Engines, progress *Progress) (*Fit, error) {
	lines, fleet := r.Steady()
	fleet.Engines = cmp.Or(e.Count, fleet.Engines)
	lines = slices.DeleteFunc(slices.Clone(lines), func(l *recording.Line) bool { return l.Unanswered != "" })
	f := &Fit{Match: "unknown", longest: r.LongestRequest() + 2*trace.UnitTokens}
	if len(lines) > 0 && fleet.Engines > 0 && r.HasCachedTokens && !e.Unfitted {
		lines = recording.Densest(recording.Peak(lines), maxRequests(fleet.Engines))
		f.played = workloadOf(lines, 1)
		f.least = leastSpeeds(lines, fleet.Engines)
		f.batch = batchOf(answersOf(lines), fleet.Engines)
		f.recorded = recorded(lines)
		f.recordedTimes = tokenTimesOf(answersOf(lines))
	}
	if e.Unfitted {
		fleet = recording.Fleet{Engines: fleet.Engines}
	}
	f.describeFleet(fleet, lines)
	if err := f.chooseSpeeds(e); err != nil {
		return nil, err
	}
	f.chooseGrowth(e)
	f.chooseMaxRequests(e)
	s := &simulator{ctx: ctx, progress: progress}
	if f.recorded != nil && fleet.Policy == "" {
		f.choosePolicy(s)
	}
	f.chooseCache(s, e, fleet)
	if f.recorded != nil {
		f.replay(s, e)
	}
	f.explain(r, e)
	return f, s.err
}

// describeFleet sets all of Config but the engines' profile.
func (f *Fit) describeFleet(fleet recording.Fleet, lines []*recording.Line) {
	mostly := func(holds func(*recording.Line) bool) bool {
		return 2*len(slices.DeleteFunc(slices.Clone(lines), holds)) < len(lines)
	}
	f.Config = sim.Config{
		Policy: cmp.Or(fleet.Policy, "round-robin"), Backends: fleet.Engines, Slots: fleet.Slots, Seed: 1,
		MaxActive: fleet.QueueLimit(), SessionWait: recording.Millis(float64(fleet.SessionWait)),
		Precise:        fleet.Slots == 0 && !fleet.CPUTier && mostly(func(l *recording.Line) bool { return l.KVEvents }),
		NoCachedTokens: f.recorded != nil && mostly(func(l *recording.Line) bool { return l.Estimated }),
	}
}

// chooseSpeeds sets the profile to start from, with the given speeds and a first guess at the others.
func (f *Fit) chooseSpeeds(e Engines) (err error) {
	f.Sources.Prefill, f.Sources.Decode = assumed, assumed
	var promptToken, outputToken float64 // seconds
	if f.recorded.showPrefillSpeed() {
		f.Sources.Prefill = fitted
		promptToken = f.recorded.speeds(true).promptToken
	}
	if decoded := f.recorded.decoded(); len(decoded) >= minStreamed {
		f.Sources.Decode = fitted
		outputToken = max(decoded.quantile(fasterShare, tpot)/maxCorrection, leastTime) // load has slowed them
	}
	if e.PrefillSpeed > 0 {
		f.Sources.Prefill = given
		promptToken = 1 / e.PrefillSpeed
	}
	if e.DecodeSpeed > 0 {
		f.Sources.Decode = given
		outputToken = 1 / e.DecodeSpeed
	}
	f.start = nearestProfile(promptToken, outputToken)
	if e.Profile != "" || promptToken+outputToken == 0 {
		if f.start, err = engine.ProfileNamed(cmp.Or(e.Profile, e.DefaultProfile)); err != nil {
			return err
		}
	}
	p := f.start
	if f.Sources.Prefill == given {
		scalePrefill(&p, promptToken/p.PerPromptToken.Seconds())
	}
	if f.Sources.Decode == given {
		scaleDecode(&p, outputToken/p.DecodeStep.Seconds())
	}
	f.Config.Profile = p
	// The first guess is too fast, since the figures of an overloaded simulation show nothing.
	f.correctSpeeds(speeds{p.Overhead.Seconds(), maxCorrection * p.PerPromptToken.Seconds(), maxCorrection * p.DecodeStep.Seconds()}, math.Inf(1))
	f.keepPlausible()
	return nil
}

// correctSpeeds moves the profile, which has shown these speeds, toward the recorded ones.
func (f *Fit) correctSpeeds(shown speeds, limit float64) {
	if !f.timed() {
		return
	}
	if f.Sources.Decode == fitted {
		scaleDecode(&f.Config.Profile, correction(f.recorded.speeds(false).outputToken, shown.outputToken, limit))
	}
	f.correctFirstTokens(shown, limit)
	f.keepPlausible()
}

// correctFirstTokens is the part of correctSpeeds for the prefill speed and the overhead.
func (f *Fit) correctFirstTokens(shown speeds, limit float64) {
	want, p := f.recorded.speeds(f.Sources.Prefill == fitted), &f.Config.Profile
	if f.Sources.Prefill == fitted {
		scalePrefill(p, correction(want.promptToken, shown.promptToken, limit))
	}
	fastest := f.recorded.streamed().quantile(0.01, ttft) // what lies above it is waiting, which more engines would end
	p.Overhead = recording.Millis(1000 * min(max(p.Overhead.Seconds()+want.fixed-shown.fixed, 0), fastest))
}

// correction returns the factor that turns one time into another, from 1/limit to limit.
func correction(want, shown, limit float64) float64 {
	return min(max(max(want, leastTime)/max(shown, leastTime), 1/limit), limit)
}

// choosePolicy is for a file that does not name its router. That is taken to be round-robin, unless more was
// cached than round-robin finds in the largest caches.
func (f *Fit) choosePolicy(s *simulator) {
	f.routerIsGuessed = f.Config.Backends > 1
	if f.hitRateWith(s, maxCacheRequests*f.longest) < f.recorded.figures().HitRate-hitTolerance {
		f.Config.Policy = "cost"
	}
}

// chooseCache sets the sizes of the GPU cache and of a CPU tier.
func (f *Fit) chooseCache(s *simulator, e Engines, fleet recording.Fleet) {
	cfg := &f.Config
	tokens := cmp.Or(e.CacheTokens, fleet.GPUTokens, f.start.KVTokens)
	switch {
	case e.CacheTokens > 0:
		f.Sources.Cache = given
	case fleet.GPUTokens > 0, fleet.Slots > 0:
		f.Sources.Cache = reported
		tokens = fleet.GPUTokens
	case f.recorded == nil:
		f.Sources.Cache = assumed
	case e.Profile != "" && tokens >= f.batch.tokens && !f.batch.fillsCache && math.Abs(f.hitRateWith(s, max(tokens, f.longest))-f.recorded.figures().HitRate) <= hitTolerance:
		f.Sources.Cache = assumed
	default:
		f.Sources.Cache = fitted
		least := float64(f.leastCache(s))
		f.fitCache(s, max(maxCacheRequests*float64(f.longest)/least, maxCacheBatches), func(size float64) { cfg.Profile.KVTokens = int(size * least) })
		return
	}
	cfg.Profile.KVTokens = max(tokens, f.longest*max(cfg.Slots, 1))
	f.note(cfg.Slots == 0 && tokens < f.longest, "the longest request does not fit a cache of %d tokens, so the simulated one is larger", tokens)
	if fleet.CPUTier && f.recorded != nil {
		f.fitCache(s, sim.MaxCPUTier, func(size float64) { cfg.CPUTier = size - 1 })
	}
}

// hitRateWith returns the hit rate of engines with a cache of that size.
func (f *Fit) hitRateWith(s *simulator, tokens int) float64 {
	cfg := f.Config
	cfg.Profile.KVTokens = tokens
	return s.run(cfg, f.played).figures().HitRate
}

// fitCache sets the smallest size from 1 to most at which engines compute about as little as recorded.
func (f *Fit) fitCache(s *simulator, most float64, set func(size float64)) {
	computedAt := func(size float64) int {
		set(size)
		return s.run(f.Config, f.played).figures().ComputedTokens
	}
	enough := max(f.recorded.figures().ComputedTokens, computedAt(most)) * 102 / 100
	_, size := bisect(1, most, cacheRounds, func(size float64) bool { return computedAt(size) <= enough })
	set(size)
	f.note(true, "the cache size is fitted to the recorded hit rate and batches, and the real one may be larger")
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

// replay fits the speeds, and judges how well the simulation then matches the recording.
func (f *Fit) replay(s *simulator, e Engines) {
	f.simulate(s)
	for round := 0; f.timed() && round < speedRounds; round++ {
		f.correctSpeeds(f.simulated.speeds(f.Sources.Prefill == fitted), maxCorrection)
		f.simulate(s)
	}
	f.judgeMatch()
	f.overloaded = f.timed() && f.looksOverloaded()
	if f.overloaded && f.Sources.Prefill != given && f.Sources.Decode != assumed {
		f.fitOverloaded(s)
	}
	if f.Sources.Decode != assumed && !e.KeepGrowth {
		f.fitGrowth(s)
	}
	f.goal = e.Goal
	f.judgeMatch()
	f.markUnknownSpeeds()
}

// simulate plays the recording on the engines as they are fitted so far.
func (f *Fit) simulate(s *simulator) {
	f.wholeRun = s.runWhole(f.Config, f.played)
	f.simulated = afterWarmUp(f.wholeRun)
}

// timed reports whether the times of the recorded answers could be compared with simulated ones.
func (f *Fit) timed() bool { return len(f.recorded.streamed()) >= minStreamed }
