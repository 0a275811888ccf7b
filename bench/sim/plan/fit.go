package plan

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"kvca/bench/sim"
	"kvca/bench/sim/engine"
	"kvca/bench/sim/recording"
	"kvca/bench/sim/trace"
)

const (
	speedRounds = 3
	// maxCorrection limits the factor by which one round of fitting changes a speed. Queues amplify
	// a change, so larger steps oscillate.
	maxCorrection = 1.5
	// roundingTokens is the extra cache that a request may need because its prompt and its response
	// are rounded to units of trace.UnitTokens.
	roundingTokens = 2 * trace.UnitTokens
)

// These are the possible sources of a parameter of the simulated engines.
const (
	given    = "given"    // by the user
	reported = "reported" // by the recorded engines
	fitted   = "fitted"   // to the recording
	assumed  = "assumed"  // from the profile
	unknown  = "unknown"  // consistent with the recording, but so are other values
)

// Engines is the user's description of the engines. Zero fields are taken from the recording, or
// else assumed.
type Engines struct {
	// Count is the number of engines that served the traffic.
	Count int
	// Profile is the name of the profile that the fit starts from. DefaultProfile is used if
	// Profile is empty and no speed is given or recorded.
	Profile, DefaultProfile string
	// Unfitted keeps the profile, whatever the recording shows.
	Unfitted bool
	// CacheTokens is the cache size that an engine logs. For a hybrid model, this is less than its
	// block pool.
	CacheTokens int
	// Attention is nil unless the user has specified the model's kind of attention.
	Attention *engine.Attention
	// CPUTier is the size of each engine's offloaded KV cache, as a multiple of its GPU cache.
	CPUTier float64
	// PrefillSpeed and DecodeSpeed are tokens a second, for one request on an idle engine.
	PrefillSpeed, DecodeSpeed float64
	// BatchSpeeds show how the step time grows with the batch size. They require DecodeSpeed.
	BatchSpeeds BatchSpeeds
	// KeepGrowth disables fitting the growth to the recording. It is for a Count that may differ
	// from the recorded fleet's size.
	KeepGrowth bool
	// MaxRequests is how many one engine runs at once.
	MaxRequests int
	// Goal is the TTFT target. A TTFT error that is tiny compared with it does not make the match
	// poor.
	Goal time.Duration
}

// MaxTurnTokens returns the longest turn that fits in the engines' cache. It is for files of agent
// sessions, which contain no cache size.
func (e Engines) MaxTurnTokens() int {
	start, _ := e.startProfile(0, 0) // NewFit reports an unknown profile
	return max(cmp.Or(e.CacheTokens, start.KVTokens)-roundingTokens, 1)
}

// startProfile returns the profile that a fit starts from. The arguments are the recorded seconds
// per prompt token and per output token, or 0 if unknown.
func (e Engines) startProfile(promptToken, outputToken float64) (engine.Profile, error) {
	if e.PrefillSpeed > 0 {
		promptToken = 1 / e.PrefillSpeed
	}
	if e.DecodeSpeed > 0 {
		outputToken = 1 / e.DecodeSpeed
	}
	if e.Profile != "" || promptToken+outputToken == 0 {
		return engine.ProfileNamed(cmp.Or(e.Profile, e.DefaultProfile))
	}
	return nearestProfile(promptToken, outputToken), nil
}

// Sources say where the engines' figures come from: given, reported, fitted, assumed or unknown.
type Sources struct {
	Prefill string `json:"prefill_speed"`
	Decode  string `json:"decode_speed"`
	Cache   string `json:"cache_size"`
	// Layout is the source of the model's kind of attention.
	Layout string `json:"layout"`
	// Growth is the source of how the step time grows with the batch size.
	Growth string `json:"batch_speeds"`
	// MaxRequests is "" if it is the profile's.
	MaxRequests string `json:"max_num_seqs,omitempty"`
	// These are the sources of attention's share of a prefill, the front end's time per prompt
	// token, and the cost of loading a token from a CPU tier. Each is "" if the value is the
	// profile's.
	Attention string `json:"attention,omitempty"`
	FrontEnd  string `json:"front_end,omitempty"`
	TierLoad  string `json:"tier_load,omitempty"`
}

// Fit is a simulated fleet that behaves like a recorded one, as far as the recording shows that.
type Fit struct {
	// Config has no Backends if their number is unknown.
	Config  sim.Config
	Sources Sources
	// Match is good, poor or unknown. Recorded and Simulated are zero if the recording could not be
	// replayed.
	Match               string
	Recorded, Simulated Figures
	// Notes tell the user what is assumed, and what can't be trusted.
	Notes []string
	// LacksTier says that the engines have no CPU tier, and that the recording has more hits than
	// their cache explains.
	LacksTier bool

	// start is the profile before any fitting. played is the part of the recording that is
	// replayed. recorded and simulated are the responses in the recording and in the latest
	// simulation.
	start               engine.Profile
	longest             int    // cache tokens that the longest request needs
	least               speeds // the minimum speeds that the recording proves; 0 where it proves none
	batch               batch
	goal                time.Duration // 0 during the fit, so that no error is tolerated as tiny
	played              workload
	recorded, simulated answers
	// overloaded means that most recorded requests were queued. The batches were then full, and
	// reveal little about other loads.
	overloaded bool
	// needsCosts says that the prompts are long, or that the engines have a CPU tier. Their speeds
	// then come from fitCosts.
	needsCosts bool
	// fittedToStalls says that the prefill speed comes from fitOverloaded.
	fittedToStalls bool
	// routerIsGuessed means that choosePolicy guessed the routing policy of a fleet with several
	// engines.
	routerIsGuessed bool

	// kinds has the typical growth of each kind of model that is possible: dense, mixture of
	// experts, or both.
	kinds            []growth
	batchSpeeds      BatchSpeeds
	recordedTimes    tokenTimes
	hasEngineNumbers bool    // the recording says which engine served each response
	wholeRun         answers // the latest simulation, including its warm-up
	// speedGap is how much longer, relatively, the slowest recorded engine took for a token than
	// the fastest. It is 0 if that is unknown.
	speedGap float64
	// alternatives are the profiles that explain the recording, the fitted one first. It is empty
	// if no growth was fitted.
	alternatives []engine.Profile
}

// NewFit fits engines to a recording: to the peak of the longest part in which the fleet kept its
// size. It fails for an unknown profile, if ctx ends, or with the errors of sim.Run.
func NewFit(ctx context.Context, r *recording.Recording, e Engines, progress *Progress) (*Fit, error) {
	f, err := fitEngines(&simulator{ctx: ctx, progress: progress}, r, e, true)
	if err != nil || !f.isGuessedHybrid() || f.hitError() <= hitTolerance {
		return f, err
	}
	full, err := fitEngines(&simulator{ctx: ctx, progress: progress}, r, e, false)
	if err != nil || full.hitError() < f.hitError() {
		return full, err
	}
	return f, nil
}

// fitEngines makes one fit. With guessAttention, it may infer a hybrid model from the recording's
// cache hits.
func fitEngines(s *simulator, r *recording.Recording, e Engines, guessAttention bool) (*Fit, error) {
	lines, fleet := r.Steady()
	fleet.Engines = cmp.Or(e.Count, fleet.Engines)
	lines = slices.DeleteFunc(slices.Clone(lines), func(l *recording.Line) bool { return l.Unanswered != "" })
	f := &Fit{Match: "unknown", longest: r.LongestRequest() + roundingTokens}
	// Only such a recording can be replayed. For any other, f.recorded stays nil, and nothing is
	// fitted.
	if len(lines) > 0 && fleet.Engines > 0 && r.HasCachedTokens && !e.Unfitted {
		lines = recording.Peak(lines)
		lines = recording.Densest(lines, maxRequests(lines, fleet.Engines))
		f.played = workloadOf(lines, 1)
		f.least = leastSpeeds(lines, fleet.Engines)
		f.batch = batchOf(answersOf(lines), fleet.Engines)
		f.recorded = recorded(lines)
		f.recordedTimes = tokenTimesOf(answersOf(lines), 1)
		f.hasEngineNumbers = hasEngineNumbers(lines, fleet.Engines)
	}
	if e.Unfitted {
		fleet = recording.Fleet{Engines: fleet.Engines}
	}
	fleet.CPUTier = fleet.CPUTier || e.CPUTier > 0
	f.describeFleet(fleet, lines)
	f.Config.CPUTier = cmp.Or(e.CPUTier, fleet.CPUTierSize)
	f.needsCosts = f.timed() && (fleet.CPUTier && fleet.Slots == 0 || recording.HasLongPrompts(lines))
	if err := f.chooseSpeeds(e); err != nil {
		return nil, err
	}
	f.chooseAttention(e, fleet, lines, guessAttention)
	f.chooseGrowth(e)
	f.chooseMaxRequests(e, fleet)
	if f.recorded != nil && fleet.Policy == "" {
		f.choosePolicy(s, e)
	}
	f.chooseCache(s, e, fleet)
	if f.recorded != nil {
		f.replay(s, e)
	}
	f.explain(r, e)
	return f, s.err
}

// describeFleet sets every field of Config except the engines' profile.
func (f *Fit) describeFleet(fleet recording.Fleet, lines []*recording.Line) {
	mostly := func(holds func(*recording.Line) bool) bool {
		return 2*len(slices.DeleteFunc(slices.Clone(lines), holds)) < len(lines)
	}
	f.Config = sim.Config{
		Policy: cmp.Or(fleet.Policy, "round-robin"), Backends: fleet.Engines, Slots: fleet.Slots, Seed: 1,
		MaxActive: fleet.QueueLimit(), SessionWait: fleet.SessionLimit(),
		Precise:        fleet.Slots == 0 && !fleet.CPUTier && mostly(func(l *recording.Line) bool { return l.KVEvents }),
		NoCachedTokens: f.recorded != nil && mostly(func(l *recording.Line) bool { return l.Estimated }),
	}
}

// chooseSpeeds sets the profile to start from, with the given speeds and a first guess at the
// others.
func (f *Fit) chooseSpeeds(e Engines) (err error) {
	f.Sources.Prefill, f.Sources.Decode = assumed, assumed
	var promptToken, outputToken float64 // seconds
	if f.recorded.showPrefillSpeed() {
		f.Sources.Prefill = fitted
		promptToken = f.recorded.speeds(true).promptToken
	}
	if decoded := f.recorded.decoded(); len(decoded) >= minStreamed {
		f.Sources.Decode = fitted
		outputToken = max(decoded.quantile(fasterShare, tpot)/maxCorrection, leastTime) // load has slowed the recorded responses
	}
	if f.start, err = e.startProfile(promptToken, outputToken); err != nil {
		return err
	}
	p := f.start
	if e.PrefillSpeed > 0 {
		f.Sources.Prefill = given
		scalePrefill(&p, 1/e.PrefillSpeed/p.PerPromptToken.Seconds())
	}
	if e.DecodeSpeed > 0 {
		f.Sources.Decode = given
		scaleDecode(&p, 1/e.DecodeSpeed/p.DecodeStep.Seconds())
	}
	f.Config.Profile = p
	if f.needsCosts {
		f.guessCosts(e)
		return nil
	}
	// The first guess is deliberately too fast, since an overloaded simulation gives no useful
	// figures.
	f.correctSpeeds(speeds{p.Overhead.Seconds(), maxCorrection * p.PerPromptToken.Seconds(), maxCorrection * p.DecodeStep.Seconds()}, math.Inf(1))
	f.keepPlausible()
	return nil
}

// correctSpeeds moves the profile toward the recorded speeds. shown are the speeds that its
// simulation gave, and limit is the largest factor of change.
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
	fastest := f.recorded.streamed().quantile(0.01, ttft) // any time above this is queueing, which more engines would remove
	p.Overhead = recording.Millis(1000 * min(max(p.Overhead.Seconds()+want.fixed-shown.fixed, 0), fastest))
}

// correction returns want/shown, clamped to the range from 1/limit to limit.
func correction(want, shown, limit float64) float64 {
	return min(max(max(want, leastTime)/max(shown, leastTime), 1/limit), limit)
}

// chooseMaxRequests sets how many requests an engine runs at once.
func (f *Fit) chooseMaxRequests(e Engines, fleet recording.Fleet) {
	cfg := &f.Config
	hasOtherLimit := cfg.Slots > 0 || cfg.MaxActive != 0 || cfg.SessionWait > 0 || f.statesFillCache(f.toldCache(e, fleet))
	switch {
	case e.MaxRequests > 0:
		f.Sources.MaxRequests = given
		cfg.Profile.MaxSeqs = e.MaxRequests
	case f.batch.isLimit && !hasOtherLimit, f.batch.requests > cfg.Profile.MaxSeqs:
		f.Sources.MaxRequests = fitted
		cfg.Profile.MaxSeqs = f.batch.requests
	}
}

// replay fits the speeds, and judges how well the simulation then matches the recording.
func (f *Fit) replay(s *simulator, e Engines) {
	f.simulate(s)
	if f.needsCosts {
		f.fitCosts(s, e)
	}
	for round := 0; f.timed() && !f.needsCosts && round < speedRounds; round++ {
		f.correctSpeeds(f.simulated.speeds(f.Sources.Prefill == fitted), maxCorrection)
		f.simulate(s)
	}
	f.judgeMatch()
	f.overloaded = f.timed() && f.looksOverloaded()
	if f.overloaded && f.Sources.Prefill != given && f.Sources.Decode != assumed && (!f.needsCosts || f.Match == "poor") {
		f.fitOverloaded(s)
	}
	if f.Sources.Decode != assumed && !e.KeepGrowth {
		f.fitGrowth(s)
	}
	// The cache was sized with the first guess of the speeds. Slower engines run more requests at
	// once, which leaves less memory for cached prefixes.
	if f.Sources.Cache == fitted && f.simulated.figures().HitRate < f.recorded.figures().HitRate-hitTolerance {
		f.fitGPUCache(s)
		f.simulate(s)
	}
	f.goal = e.Goal
	f.judgeMatch()
	f.markUnknownSpeeds()
}

// simulate replays the recording on the engines as they are fitted so far.
func (f *Fit) simulate(s *simulator) {
	f.wholeRun = s.runWhole(f.Config, f.played)
	f.simulated = afterWarmUp(f.wholeRun)
}

// timed reports whether the recording has enough streamed responses to compare its times with
// simulated ones.
func (f *Fit) timed() bool { return len(f.recorded.streamed()) >= minStreamed }

// A match is good if the hit rate is within hitTolerance, and the times are within the other two
// tolerances relative to the recorded ones.
const hitTolerance, meanTolerance, p90Tolerance = 0.03, 0.15, 0.25

// goalTolerance is the TTFT error that is always tolerated, as a fraction of the TTFT target.
const goalTolerance = 0.025

func (f *Fit) judgeMatch() {
	f.Recorded, f.Simulated = f.recorded.figures(), f.simulated.figures()
	switch {
	case !f.timed():
	case len(f.misses()) > 0:
		f.Match = "poor"
	default:
		f.Match = "good"
	}
}

// misses describes each simulated figure that is too far from the recorded one.
func (f *Fit) misses() (misses []string) {
	want, got := f.Recorded, f.Simulated
	if math.Abs(got.HitRate-want.HitRate) > hitTolerance {
		misses = append(misses, fmt.Sprintf("the hit rate is %.2f against a recorded %.2f", got.HitRate, want.HitRate))
	}
	tiny := goalTolerance * f.goal.Seconds()
	return slices.Concat(misses,
		missesTime("the mean TTFT", got.TTFTMean, want.TTFTMean, max(meanTolerance*want.TTFTMean, tiny)),
		missesTime("the TTFT p90", got.TTFTP90, want.TTFTP90, max(p90Tolerance*want.TTFTP90, tiny)),
		missesTime("the mean response", got.AnswerMean, want.AnswerMean, meanTolerance*want.AnswerMean))
}

// missesTPOT is like misses, for the TPOT. Only plans with a TPOT target depend on that figure.
func (f *Fit) missesTPOT() []string {
	return missesTime("the TPOT p90", f.Simulated.TPOTP90, f.Recorded.TPOTP90, p90Tolerance*f.Recorded.TPOTP90)
}

// tpotShortfall returns the fraction by which the recorded TPOT p90 is above the simulated one,
// from 0 to p90Tolerance. The fit matches only the mean time per token. Unequal engines and
// speculative decoding spread the times further, on a fleet of any size. An overloaded fleet has
// its slowest tokens from preemptions, which more engines would remove, so it has no shortfall.
func (f *Fit) tpotShortfall() float64 {
	if f.overloaded || f.Simulated.TPOTP90 == 0 {
		return 0
	}
	return min(max(f.Recorded.TPOTP90/f.Simulated.TPOTP90-1, 0), p90Tolerance)
}

// missesTime describes a time that is outside the tolerance, and otherwise returns nil. All times
// are in seconds.
func missesTime(name string, got, want, tolerance float64) []string {
	if math.Abs(got-want) <= tolerance {
		return nil
	}
	return []string{fmt.Sprintf("%s is %s against a recorded %s", name, seconds(got), seconds(want))}
}

func (f *Fit) note(applies bool, format string, args ...any) {
	if applies {
		f.Notes = append(f.Notes, fmt.Sprintf(format, args...))
	}
}

// explain adds the notes on the match, and on each speed that is assumed.
func (f *Fit) explain(r *recording.Recording, e Engines) {
	f.note(f.Match == "poor", "the simulation matches the recording poorly, so do not use it to size a fleet: %s; try a longer recording, or another --profile",
		strings.Join(f.misses(), ", and "))
	f.noteAttention(e, r.Fleet.Layout)
	f.suggestTier(e)
	f.note(f.Config.NoCachedTokens, "engines left out token counts, so the recorded hit rate is an estimate")
	p := &f.Config.Profile
	f.note(f.Sources.Prefill == given && f.least.promptToken > 0 && p.PerPromptToken.Seconds() > f.least.promptToken,
		"--prefill-speed is too low: the recorded engines computed at least %.0f prompt tokens a second", 1/f.least.promptToken)
	f.note(f.Sources.Decode == given && f.least.outputToken > 0 && p.DecodeStep.Seconds() > f.least.outputToken,
		"--decode-speed is too low: the recorded engines generated at least %.0f tokens a second for one request", 1/f.least.outputToken)
	f.note(f.Sources.Prefill == assumed && p.PerPromptToken < f.start.PerPromptToken,
		"the engines computed at least %.0f prompt tokens a second, more than profile %s, and may be faster still", 1/p.PerPromptToken.Seconds(), p.Name)
	f.note(f.Sources.Prefill == unknown, "the file does not show the prefill speed, as when all long prompts are queued or non-streaming: "+
		"the engines computed at least %.0f prompt tokens a second, and the plan's guess may be too fast; set --prefill-speed, or choose a quieter time with --from and --to", 1/f.least.promptToken)
	f.note(f.Sources.Decode == unknown, "the file does not show how fast a single request is: the faster responses had %.0f tokens a second, and an idle "+
		"engine's speed is a guess; set --decode-speed", 1/f.recorded.fasterStep())
	if r.Sessions != nil && r.Sessions.LeftOut.Requests > 0 {
		f.note(true, "to replay all requests, give your engines' --cache-tokens, which must be %d or more", r.Sessions.LeftOut.Longest+roundingTokens)
	}
	f.noteMissedBatchSpeeds()
	f.note(f.Sources.Growth == assumed && e.Profile == "" && !e.Unfitted, "the model is assumed to be dense, and a mixture of experts "+
		"may need twice the engines: specify the closest --profile, or set --decode-speed and --batch-speeds as kvca bench prints them")
	var which, flags string
	switch prefill, decode := f.Sources.Prefill == assumed, f.Sources.Decode == assumed; {
	case e.Unfitted, !prefill && !decode:
		return
	case prefill && decode:
		which, flags = "the speeds are", "--prefill-speed and --decode-speed"
	case prefill:
		which, flags = "the prefill speed is", "--prefill-speed"
	default:
		which, flags = "the decode speed is", "--decode-speed"
	}
	f.note(true, "%s, so %s assumed: set %s, or specify the closest --profile", f.whyUnfitted(r), which, flags)
	f.noteSlowerAnswers(r)
}

// noteMissedBatchSpeeds warns of given speeds that the simulated engines don't have.
func (f *Fit) noteMissedBatchSpeeds() {
	simulated := f.batchSpeeds.on(&f.Config.Profile)
	isNear := func(a, b BatchSpeed) bool { return math.Abs(a.Speed/b.Speed-1) <= meanTolerance }
	f.note(!slices.EqualFunc(simulated, f.batchSpeeds, isNear), "--batch-speeds contradicts itself, --decode-speed or the file, so the "+
		"simulated engines have %v: each speed must be that of one request, and not the sum of all", simulated)
}

// noteSlowerAnswers warns if even the faster recorded responses took over twice as long per token
// as the assumed decode speed implies.
func (f *Fit) noteSlowerAnswers(r *recording.Recording) {
	decoded := recorded(r.Lines).decoded()
	if f.Sources.Decode != assumed || len(decoded) < minStreamed {
		return
	}
	shown, assumedStep := decoded.quantile(fasterShare, tpot), f.Config.Profile.DecodeStep.Seconds()
	f.note(shown > 2*assumedStep, "the faster recorded responses had only %.0f tokens a second, against an assumed %.0f, so this plan may be far too small: "+
		"unless the fleet was overloaded, set --decode-speed %.0[1]f", 1/shown, 1/assumedStep)
}

// whyUnfitted says why the recording does not show a speed.
func (f *Fit) whyUnfitted(r *recording.Recording) string {
	switch {
	case !slices.ContainsFunc(r.Lines, func(l *recording.Line) bool { return l.Duration > 0 }):
		return "the file has no times of answers"
	case !r.HasCachedTokens:
		return "the file does not say how many tokens were cached"
	case f.Config.Backends == 0:
		return "a fit needs --backends, the number of engines that served this traffic"
	case !f.timed():
		return "too few responses were streamed"
	case f.Sources.Prefill != assumed:
		return "nearly all responses have one token"
	case !f.recorded.differInSize():
		return "all requests computed about as many tokens"
	}
	return "the times to first token vary too much to show the effect of prompt size"
}

// FittedFlags returns the flags that reproduce the speeds and the cache size that were derived from
// the recording, or "" if none were.
func (f *Fit) FittedFlags() string {
	var flags []string
	add := func(source, flag string, value float64) {
		if source == fitted || source == unknown {
			flags = append(flags, fmt.Sprintf("%s %.0f", flag, value))
		}
	}
	p := &f.Config.Profile
	add(f.Sources.Prefill, "--prefill-speed", 1/p.PerPromptToken.Seconds())
	add(f.Sources.Decode, "--decode-speed", 1/p.DecodeStep.Seconds())
	if len(f.alternatives) > 0 && f.Sources.Growth != given {
		batches := BatchSpeeds{{Requests: 8}, {Requests: 32}, {Requests: 128}, {Requests: 32, ContextTokens: 8000}}
		flags = append(flags, "--batch-speeds "+batches.on(p).String())
	}
	if f.isGuessedHybrid() {
		flags = append(flags, "--attention "+f.attention().String())
	}
	add(f.Sources.Cache, "--cache-tokens", float64(p.KVTokens))
	add(f.Sources.MaxRequests, "--max-num-seqs", float64(p.MaxSeqs))
	return strings.Join(flags, " ")
}

// describeGrowth gives one speed that shows how an engine slows down under load.
func describeGrowth(p *engine.Profile) string {
	b := BatchSpeeds{{Requests: 32, ContextTokens: 2000}}.on(p)[0]
	return fmt.Sprintf("%.0f for each of %d requests of %d tokens", b.Speed, b.Requests, b.ContextTokens)
}

// String describes one engine.
func (f *Fit) String() string {
	c, p := &f.Config, &f.Config.Profile
	cache := fmt.Sprintf("a cache of %d tokens (%s)", p.KVTokens, f.Sources.Cache)
	if c.Slots > 0 {
		cache = fmt.Sprintf("slots: %d", c.Slots)
	}
	if f.Sources.MaxRequests != "" {
		cache += fmt.Sprintf(", %d requests at once (%s)", p.MaxSeqs, f.Sources.MaxRequests)
	}
	if c.CPUTier > 0 {
		cache += fmt.Sprintf(", %.0f tokens in host memory", c.CPUTier*float64(p.KVTokens))
	}
	return f.describeAttention() + fmt.Sprintf("%.0f prompt tokens/s (%s), %.0f output tokens/s for a single request (%s), %s (%s), %s%s; otherwise as profile %s, %s",
		1/p.PerPromptToken.Seconds(), f.Sources.Prefill, 1/p.DecodeStep.Seconds(), f.Sources.Decode,
		describeGrowth(p), f.Sources.Growth, cache, f.describeCosts(), p.Name, hardware[p.Name])
}

// These are the bounds of a fit, with times in seconds. Without them, queueing would be mistaken
// for a fixed delay, and an engine that differs from the simulated model would get impossible
// speeds.
const (
	// maxOverhead is the longest time that a request spends outside its engine's queue and steps.
	maxOverhead    = 0.5
	minPromptToken = 1.0 / 2_000_000
	minOutputToken = 1.0 / 10_000
	// maxSlowdown is the largest ratio between the time per token of the faster recorded responses
	// and the fitted time of a single request.
	maxSlowdown = 5
	// maxExtrapolation is the value of that ratio up to which the speed of a single request counts
	// as known.
	maxExtrapolation = 1.25
	// minStall is the factor by which prefills must slow some responses before the prefill speed is
	// inferred from that. Engines whose prefills stall no response would seem infinitely fast.
	minStall = 1.15
	// minPrefillTimeShare is the fraction of time that engines must spend on prefill for that
	// inference. Below it, large batches are what slows the responses.
	minPrefillTimeShare = 0.1
)

// keepPlausible clamps the fitted figures of the profile to their bounds. The minimum speeds that
// the recording proves take precedence.
func (f *Fit) keepPlausible() {
	p := &f.Config.Profile
	p.Overhead = min(p.Overhead, recording.Millis(1000*maxOverhead))
	slowDown := func(source string, factor float64, scale func(*engine.Profile, float64)) {
		if source == fitted && factor > 1 {
			scale(p, factor)
		}
	}
	slowDown(f.Sources.Prefill, minPromptToken/p.PerPromptToken.Seconds(), scalePrefill)
	slowDown(f.Sources.Decode, f.shortestStep()/p.DecodeStep.Seconds(), scaleDecode)
	f.heedLeastSpeeds()
}

func (f *Fit) shortestStep() float64 { return max(f.recorded.fasterStep()/maxSlowdown, minOutputToken) }

// markUnknownSpeeds changes the source from fitted to unknown for each speed that the recording
// does not determine: a speed that ended at its bound, that is far beyond anything recorded, or
// that the recorded times do not show.
func (f *Fit) markUnknownSpeeds() {
	const nearBound = 1.05
	promptToken, step := f.Config.Profile.PerPromptToken.Seconds(), f.Config.Profile.DecodeStep.Seconds()
	if f.Sources.Prefill == fitted && (!f.showsPrefillSpeed() || promptToken < nearBound*minPromptToken) {
		f.Sources.Prefill = unknown
	}
	if f.Sources.Decode == fitted && (f.recorded.fasterStep() > maxExtrapolation*step || step < nearBound*minOutputToken) {
		f.Sources.Decode = unknown
	}
	if f.Match == "good" && !isKnown(f.Sources.Prefill) { // the size of every fleet depends on it
		f.Match = "unknown"
	}
}

// showsPrefillSpeed reports whether the data that the prefill speed was fitted to, TTFTs or stalls,
// determines that speed.
func (f *Fit) showsPrefillSpeed() bool {
	if !f.fittedToStalls && (!f.needsCosts || f.recorded.firstTokens().all.isSharp()) && !f.recorded.largePrefillsQueued(f.Config.Backends) {
		return true
	}
	stalled := f.Recorded.TPOTP90 > minStall*f.recorded.fasterStep() && f.prefillTimeShare() > minPrefillTimeShare
	return (f.fittedToStalls || f.needsCosts) && stalled && f.Match != "poor" && f.missesTPOT() == nil
}

// prefillTimeShare returns the fraction of the recorded time in which the fitted engines compute
// prompts.
func (f *Fit) prefillTimeShare() float64 {
	p := &f.Config.Profile
	prefill := float64(f.Recorded.ComputedTokens) * p.PerPromptToken.Seconds()
	if f.needsCosts {
		prefill = float64(len(f.recorded)) * f.recorded.mean(func(a sim.Answer) float64 { return computed(a) * prefillTimeAt(p, depth(a)) })
	}
	return prefill / float64(f.Config.Backends) / (f.recorded.quantile(1, end) - f.recorded.quantile(0, arrival))
}

func isKnown(source string) bool { return source != assumed && source != unknown }
