// Package plan sizes a fleet for recorded traffic. It fits the simulator's engines to the
// recording, and then searches the number of engines and of users that meet the targets. Equal
// input gives equal results.
//
// The package uses these terms. A line is one recorded request, and an answer is a response with
// its times and token counts. A profile is a simulated engine's costs and sizes. A step is one
// forward pass over all running requests, and a growth describes how the step time increases with
// the load. A stall is the delay that a prefill causes to concurrent responses. A penalty measures
// how badly a growth explains the data. The plan's match says how well the simulated engines
// reproduce the recording. A CPU tier is an offloaded KV cache. A unit is trace.UnitTokens tokens
// of a prompt, and its "name" is an ID that stands for its content.
//
// A plan replays the peak of a recording: about 2,500 requests for each engine, and 20,000 for a
// small fleet, or more if responses take long. With prompts of over 40,000 tokens it replays fewer.
// The simulated caches are first filled with what the recorded caches held, and the first tenth of
// the requests is not counted. Searches end at eight times today's engines, or 512 if today's are
// unknown, and at eight times the users.
//
// The peak is the hour with the most uncached prompt tokens and output tokens. A window of 15 or 5
// minutes is used instead if its token rate is over one and a half times as high. With long
// prompts, the window is never 5 minutes. A recording is too short if it has fewer than 200
// requests, lasts under 45 s and ends before the engines have filled up, or has a hit rate that is
// still rising at its end.
//
// A fleet of another size runs at another load, so a plan depends on how the step time grows with
// the load. With DeepSeek V3, a token takes 8 ms for one request and 17 ms for 16 requests, where a
// dense model takes 8 and 10. A recording shows the spread of the times per token, and how they
// follow the whole fleet's load (token_times.go). If it says which engine served each request, it
// also shows how they follow that engine's load (engine_loads.go). The fit searches dense and
// mixture-of-experts models for the growths that give the same times (growth.go). The plan sizes
// KVCA's fleet for the best-fitting, the fastest and the slowest of these, and continues with the
// one that needs the most engines.
//
// Long prompts and a CPU tier have costs of their own, which fit_costs.go fits.
//
// A fitted or assumed speed is never below what the recording proves. A speed is marked as unknown
// if it ends at the bound of what is plausible, or if even the faster responses were much slower
// than the fitted speed of a single request. In an overloaded fleet all requests are queued, so the
// prefill speed is inferred from how much prefills slow concurrent responses. That estimate is too
// high for engines whose prefills do not stall decoding, which need --prefill-speed.
package plan

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"runtime"
	"slices"
	"strings"
	"time"

	"kvca/bench/sim"
	"kvca/bench/sim/engine"
	"kvca/bench/sim/recording"
	"kvca/proxy/status/observe/tap"
)

const (
	// maxFactor limits the searches to this multiple of today's engines, or of the recorded users.
	maxFactor = 8
	// mostUnknown is the largest fleet that is tried if today's fleet size is unknown.
	mostUnknown   = 512
	trafficRounds = 5
	// workShare defines the duration of traffic without arrival times: the time until this fraction
	// of the responses has ended. The last few would only show the longest session.
	workShare = 0.95
	// overloadShare is the fraction of rejected requests from which a fleet counts as overloaded.
	overloadShare = 0.01
	// notedShortfall is the TPOT correction from which the plan mentions it in a note.
	notedShortfall = 0.03
)

// A Fit is the simulated engine that matches the recording. Its alternatives explain the recording
// too, but with another growth. A Point is one simulated run of a Setup. A setup's Needed is the
// fewest engines that meet the targets. If no fleet does, Needed is 0, and Useful is the fleet
// beyond which more engines gain little. Today is the setup's run on Plan.ComparedOn engines. A
// simulator keeps its error in s.err.

// Options say what a plan is for.
type Options struct {
	Engines Engines
	// TTFT and TPOT are targets for the 90th percentile of the time to the first token and of the
	// time per output token. A TPOT of 0 means no target.
	TTFT, TPOT time.Duration
	// Throughput is the fraction of the recorded request rate that a fleet must serve, from 0 to 1.
	Throughput float64
	// Compare are policies and other routers' rules to size a fleet for, besides round-robin.
	Compare []string
	// SessionWait is the value of --session-wait to try.
	SessionWait time.Duration
	// OnUnreachable, if not nil, is called with a message as soon as it is known that no fleet
	// meets the targets. It is called on the goroutine of New.
	OnUnreachable func(sentence string)
	// OnFleet is called in the same way as soon as the fleet size for KVCA is known.
	OnFleet func(sentence string)
	// Charts adds extra runs to the setups' curves, beyond those that the searches need.
	Charts bool
}

// Plan is the result of `kvca plan`. Times are in seconds.
type Plan struct {
	Model  string `json:"model"`
	Format string `json:"format"`
	// Requests and Seconds describe the part of the recording that was simulated.
	Requests int     `json:"requests"`
	Seconds  float64 `json:"duration_s"`
	// From and To say when that part was, in the form of the flags. They are empty for agent
	// sessions.
	From string `json:"from,omitempty"`
	To   string `json:"to,omitempty"`
	// FileRequests is the number of requests for the model in the whole file.
	FileRequests int `json:"file_requests"`
	// TooShort is the reason why a longer recording may give a different plan, or "" if nothing
	// suggests that.
	TooShort string `json:"too_short,omitempty"`
	// Engines is the size of today's fleet, or 0 if it is unknown. In that case, setups are
	// compared on the fleet that KVCA needs.
	Engines    int `json:"engines"`
	ComparedOn int `json:"compared_on"`
	// Fitted describes the simulated engine that matches the recording best.
	Fitted    string  `json:"fitted_engine"`
	Sources   Sources `json:"sources"`
	Recorded  Figures `json:"recorded"`
	Simulated Figures `json:"simulated"`
	// Match is good, poor or unknown.
	Match            string  `json:"match"`
	Target           float64 `json:"target_ttft_p90_s"`
	TargetTPOT       float64 `json:"target_tpot_p90_s"`
	TargetThroughput float64 `json:"target_throughput"`
	// Reachable is nil unless no fleet meets the targets. It then holds the relaxed targets for
	// which the setups are sized.
	Reachable *Targets `json:"reachable_targets,omitempty"`
	// Setups are the ways to run the fleet that are compared, such as round-robin. The first is
	// always plain KVCA.
	Setups []Setup `json:"setups"`
	// Range is nil unless the recording does not determine the growth and KVCA's fleet size depends
	// on it. The setups are then sized for the profile that needs the largest fleet.
	Range *FleetRange `json:"engines_range,omitempty"`
	// SizedFor describes the engine that the setups use, if it differs from Fitted.
	SizedFor string `json:"sized_for_engine,omitempty"`
	// Traffic is the multiple of the recorded users that today's engines can serve with KVCA. It is
	// 0 for less than an eighth, for an unknown fleet, and for a fleet that rejected requests for a
	// reason that is not simulated.
	Traffic float64 `json:"traffic_factor"`
	// Shortage compares --session-wait 0 with Options.SessionWait on half the engines that KVCA
	// needs. It is empty if there is no such fleet.
	Shortage []Point `json:"session_wait_on_half,omitempty"`
	// Caveats are short labels for the Notes that may change the result.
	Caveats []string `json:"caveats,omitempty"`
	Notes   []string `json:"notes"`

	sessionWait time.Duration
	// refusedUnexplained means that today's fleet rejected requests which the simulated fleet
	// serves in time.
	refusedUnexplained bool
}

// sizing is a workload, and the targets that a fleet must meet on it.
type sizing struct {
	excerpt
	// once is the workload of the excerpt, and played the workload of all its rounds.
	once, played workload
	clients      []client
	targets      Targets
	// reachable replaces the targets if no fleet meets them. It is nil otherwise.
	reachable *Targets
	want      timing  // how long a fleet may take to finish all work, and to serve a follow-up
	rate      float64 // recorded requests a second
	// tpotShortfall is the fraction to add to each simulated TPOT p90.
	tpotShortfall float64
	// least and most bound the engines that are tried.
	least, most int
}

// judge summarizes a run, measuring its throughput against the timing want.
func (w *sizing) judge(engines int, run answers, want timing) Point {
	p := Point{Engines: engines, Figures: run.figures(), Throughput: throughput(w.clients, want, run.timing(), w.settle)}
	p.TPOTP90 *= 1 + w.tpotShortfall
	p.Rate = p.Throughput * w.rate
	p.Misses = w.targets.misses(p)
	return p
}

// tryFleet simulates a fleet and judges the run. It stops early once the run is certain to miss a
// target.
func (w *sizing) tryFleet(cfg sim.Config, played workload, want timing, t Targets, s *simulator) Point {
	late := lateAnswers{ttft: t.TTFT, tpot: t.TPOT / (1 + w.tpotShortfall), requests: played.Requests()}
	all, isStopped := s.runUntil(cfg, played, late.add)
	p := w.judge(cfg.Backends, afterWarmUp(all), want)
	if isStopped {
		p.isStopped = true
		p.Throughput = 1
		p.Misses = t.misses(p)
	}
	return p
}

// New makes a plan. It returns NewFit's errors.
func New(ctx context.Context, r *recording.Recording, o Options, progress *Progress) (*Plan, error) {
	o.Engines.Goal = o.TTFT
	f, err := NewFit(ctx, r, o.Engines, progress)
	if err != nil {
		return nil, err
	}
	p := newPlan(r, f, &o)
	progress.Setups.Store(int64(len(p.Setups)))
	s := &simulator{ctx: ctx, progress: progress}
	w := p.newSizing(r, f)
	p.runAmple(s, w)
	p.heedRefusals(s, w)
	p.chooseEngines(s, f, w)
	if s.err == nil && p.Reachable != nil && o.OnUnreachable != nil {
		o.OnUnreachable(p.unreachable())
	}
	p.ComparedOn = p.Engines
	kvca := &p.Setups[0]
	if p.Engines == 0 {
		kvca.size(minEngines, s, w)
		p.ComparedOn = cmp.Or(kvca.Needed, kvca.Useful, minEngines)
	}

	// One CPU core sizes KVCA's fleet, from which the other searches start. Meanwhile the other
	// cores run each setup on today's fleet.
	others := newWorkers(ctx, progress, runtime.GOMAXPROCS(0)-1)
	for i := 1; i < len(p.Setups); i++ {
		others.add(func(s *simulator) { p.Setups[i].Today = p.Setups[i].on(p.ComparedOn, s, w) })
	}
	kvca.Today = kvca.on(p.ComparedOn, s, w)
	if p.Engines > 0 {
		kvca.size(p.Engines, s, w)
	}
	if s.err == nil {
		kvca.nameReserve()
		p.judgeAnswer(r, f, w)
		p.noteLimits(w)
		if o.OnFleet != nil && kvca.Needed > 0 {
			o.OnFleet(p.fleetSentence())
		}
	}
	others.addCore()
	if err := cmp.Or(others.wait(), s.err); err != nil {
		return nil, err
	}
	return p, p.sizeOthers(newWorkers(ctx, progress, runtime.GOMAXPROCS(0)), w, o.Charts)
}

// fleetSentence returns the message with KVCA's fleet size, which must be known.
func (p *Plan) fleetSentence() string {
	if p.Range != nil {
		return p.Range.sentence()
	}
	return fmt.Sprintf("KVCA needs %s%s.", engines(p.Setups[0].Needed), p.doubt())
}

// newPlan returns a plan whose setups are not yet sized.
func newPlan(r *recording.Recording, f *Fit, o *Options) *Plan {
	return &Plan{
		Model: r.Model, Format: r.Format, Engines: cmp.Or(o.Engines.Count, r.Fleet.Engines), Setups: setups(f.Config, o),
		Fitted: f.String(), Sources: f.Sources, Recorded: f.Recorded, Simulated: f.Simulated, Match: f.Match,
		Target: o.TTFT.Seconds(), TargetTPOT: o.TPOT.Seconds(), TargetThroughput: o.Throughput, sessionWait: o.SessionWait,
		Notes: append(append([]string{}, r.Warnings...), f.Notes...),
	}
}

// newSizing builds the workload from the peak of a recording, and takes the required timing from
// it.
func (p *Plan) newSizing(r *recording.Recording, f *Fit) *sizing {
	w := &sizing{
		once: workload{Trace: r.Sessions}, targets: p.targets(),
		least: 1, most: min(cmp.Or(maxFactor*p.Engines, mostUnknown), sim.MaxBackends),
	}
	if r.Sessions == nil {
		w.excerpt = newExcerpt(r, p.Engines, f.Config.Profile)
		w.once = workloadOf(w.lines, 1)
		w.want = recorded(w.lines).demand()
		p.Seconds = span(w.lines).Seconds()
		p.From, p.To = r.Period(w.lines)
	}
	if f.timed() {
		w.want = f.onSimulatedEngines(w.want)
		w.tpotShortfall = f.tpotShortfall()
	}
	w.played = w.inRounds(w.once)
	w.clients = clientsOf(w.once.Trace)
	p.Requests = w.once.Requests()
	p.TooShort = w.whyTooShort(p.Requests)
	p.FileRequests = cmp.Or(r.FileRequests, p.Requests)
	return w
}

// runAmple simulates the workload on the largest fleet that is tried, and concurrently on today's
// fleet. No smaller fleet can be expected to be faster, so the required timing is never stricter
// than the largest fleet's. A target that the largest fleet misses for a reason other than its size
// is unreachable, unless a smaller fleet meets it. That can happen because each further engine has
// to compute the shared prompts again.
func (p *Plan) runAmple(s *simulator, w *sizing) {
	kvca := &p.Setups[0]
	var today answers
	beside := newWorkers(s.ctx, s.progress, 1)
	if p.Engines > 0 && p.Engines < w.most {
		beside.add(func(s *simulator) { today = s.run(kvca.configOn(p.Engines), w.played) })
	}
	run := s.run(kvca.configOn(w.most), w.played)
	s.err = cmp.Or(s.err, beside.wait())
	idle := run.timing()
	w.want = timing{max(w.want.finish, idle.finish), max(w.want.turn, idle.turn)}
	p.Seconds = cmp.Or(p.Seconds, run.quantile(workShare, end))
	w.rate = float64(p.Requests) / p.Seconds
	ample := w.judge(w.most, run, w.want)
	kvca.add(ample)
	if today != nil {
		kvca.add(w.judge(p.Engines, today, w.want))
	}
	if len(ample.Misses) > 0 && kvca.fewest(cmp.Or(p.Engines, minEngines), w.targets, s, w) == 0 {
		w.reachable = kvca.reachable(s, w)
		p.Reachable = w.reachable
	}
}

func (p *Plan) targets() Targets {
	return Targets{TTFT: p.Target, TPOT: p.TargetTPOT, Throughput: p.TargetThroughput}
}

// heedRefusals keeps the plan from recommending a smaller fleet if today's fleet rejected requests,
// but the simulation does not show it as overloaded.
func (p *Plan) heedRefusals(s *simulator, w *sizing) {
	refused := 0
	for _, l := range w.lines {
		if l.Unanswered == tap.Refused {
			refused++
		}
	}
	if refused > 0 && float64(refused) >= overloadShare*float64(len(w.lines)) && p.Engines > 0 &&
		cmp.Or(w.reachable, &w.targets).metBy(p.Setups[0].on(p.Engines, s, w)) {
		w.least = p.Engines
		p.refusedUnexplained = true
		p.note(true, "today's fleet rejected requests that the simulated one serves in time, so no smaller fleet is tried: "+
			"raise --queue-size and --queue-wait or the engines' own limits, or add engines, and record again")
	}
}

// sizeOthers runs, in parallel, all simulations that depend on KVCA's fleet size.
func (p *Plan) sizeOthers(work *workers, w *sizing, charts bool) error {
	kvca := &p.Setups[0]
	if p.Engines > 0 && !p.refusedUnexplained && p.Reachable == nil {
		work.add(func(s *simulator) { p.Traffic = p.traffic(s, w) })
	}
	for i := 1; i < len(p.Setups); i++ {
		work.add(func(s *simulator) {
			u := &p.Setups[i]
			u.size(u.guessFrom(kvca, w), s, w)
			u.nameReserve()
		})
	}
	p.trySessionWait(work, w)
	if err := work.wait(); err != nil || !charts {
		return err
	}
	for i := range p.Setups {
		work.add(func(s *simulator) { p.Setups[i].fillCurve(s, w) })
	}
	return work.wait()
}

// fillCurve adds runs on half, twice and three quarters of the setup's fleet.
func (u *Setup) fillCurve(s *simulator, w *sizing) {
	for _, factor := range []float64{0.5, 0.75, 2} {
		u.on(fleetWithin(factor*float64(cmp.Or(u.Needed, u.Useful, w.most)), 1, w.most), s, w)
	}
}

// traffic returns Plan.Traffic. If fewer engines than today's are needed, it finds the capacity of
// that smaller fleet and scales the result up, which is faster and errs low.
func (p *Plan) traffic(s *simulator, w *sizing) float64 {
	kvca := &p.Setups[0]
	cfg := kvca.configOn(min(cmp.Or(kvca.Needed, p.Engines), p.Engines))
	spread := recording.Millis(1000 * p.Seconds / 10)
	want := timing{w.want.finish + spread.Seconds(), w.want.turn}
	low, high := 1.0, float64(maxFactor)
	if len(kvca.Today.Misses) > 0 {
		low, high = 1.0/maxFactor, 1
	}
	shared := w.once.sharedNames(2)
	factor, _ := bisect(low, high, trafficRounds, func(factor float64) bool {
		return w.targets.score(w.tryFleet(cfg, w.inRounds(w.once.multiply(factor, spread, shared)), want, w.targets, s)) < 1
	})
	if factor == 1.0/maxFactor {
		return 0
	}
	return factor * float64(p.Engines) / float64(cfg.Backends)
}

// trySessionWait sets Shortage. The flag changes little on a fleet that is large enough.
func (p *Plan) trySessionWait(work *workers, w *sizing) {
	half := cmp.Or(p.Setups[0].Needed, p.Setups[0].Useful, p.ComparedOn) / 2
	if half == 0 || p.sessionWait == 0 {
		return
	}
	p.Shortage = make([]Point, 2)
	for i, wait := range []time.Duration{0, p.sessionWait} {
		u := Setup{config: p.Setups[0].config}
		u.config.SessionWait = wait
		work.add(func(s *simulator) { p.Shortage[i] = u.on(half, s, w) })
	}
}

func (p *Plan) note(applies bool, format string, args ...any) {
	if applies {
		p.Notes = append(p.Notes, fmt.Sprintf(format, args...))
	}
}

func (p *Plan) noteLimits(w *sizing) {
	p.note(p.Requests < p.FileRequests && !w.whole, "this is the peak of %d recorded requests, measured by the engines' work: --from and --to choose another time", p.FileRequests)
	p.note(w.rounds > 1, "the file is short compared with its response times, so it was replayed %d times in a row, as if its traffic went on", w.rounds)
	p.note(w.tpotShortfall >= notedShortfall, "the slower recorded responses took longer for a token than the simulated ones, "+
		"so each setup's TPOT p90 includes a further %.0f %%", 100*w.tpotShortfall)
	p.note(p.TooShort != "", "the file is too short for a reliable plan: %s", p.TooShort)
	p.caveat(p.TooShort != "", caveatShortFile)
	kvca := &p.Setups[0]
	largest := kvca.Curve[len(kvca.Curve)-1]
	if p.Reachable != nil {
		p.Notes = append(p.Notes, p.unreachable())
	}
	p.note(kvca.Needed+kvca.Useful == 0, "the search ended at %d engines, which give a TTFT p90 of %s and a TPOT p90 of %s",
		largest.Engines, seconds(largest.TTFTP90), seconds(largest.TPOTP90))
}

// unreachable returns a message with the largest fleet's figures for the targets that it misses.
func (p *Plan) unreachable() string {
	curve := p.Setups[0].Curve
	largest := curve[len(curve)-1]
	var figures []string
	if largest.TTFTP90 > p.Target {
		figures = append(figures, fmt.Sprintf("a TTFT p90 of %s against --ttft-p90 %v", seconds(largest.TTFTP90), exactly(p.Target)))
	}
	if p.TargetTPOT > 0 && largest.TPOTP90 > p.TargetTPOT {
		figures = append(figures, fmt.Sprintf("a TPOT p90 of %s against --tpot-p90 %v", seconds(largest.TPOTP90), exactly(p.TargetTPOT)))
	}
	return fmt.Sprintf("the targets can't be reached: %d engines still give %s; that needs faster engines or shorter prompts", largest.Engines, strings.Join(figures, ", and "))
}

// fleetTolerance is the relative difference up to which two fleet sizes count as the same result.
// They may always differ by one engine.
const fleetTolerance = 0.15

// FleetRange is the range of fleet sizes that KVCA needs with the different profiles that explain a
// recording.
type FleetRange struct {
	Least int `json:"least"`
	// Most is 0 if some of those profiles miss the targets on every fleet that was tried.
	Most int `json:"most"`
}

func (r FleetRange) isNarrow() bool {
	return r.Most > 0 && float64(r.Most-r.Least) <= max(fleetTolerance*float64(r.Most), 1)
}

// sentence describes the range for the user.
func (r FleetRange) sentence() string {
	if r.Most == 0 {
		return fmt.Sprintf("KVCA needs %s or more: with some engines that explain this file, no fleet meets the targets.", engines(r.Least))
	}
	return fmt.Sprintf("KVCA needs %d to %s: engines of several kinds explain this file, and the table is for the most demanding.", r.Least, engines(r.Most))
}

// chooseEngines selects, among the profiles that explain the recording, the one that needs the
// largest fleet, and gives it to all setups. It sizes KVCA's setup, and sets Range if other
// profiles need a different fleet. It keeps the fitted profile if none meets the targets.
func (p *Plan) chooseEngines(s *simulator, f *Fit, w *sizing) {
	if len(f.alternatives) == 0 {
		return
	}
	sized := p.sizeAlternatives(s, f, w)
	named := slices.DeleteFunc(slices.Clone(sized), func(u Setup) bool { return u.Needed == 0 })
	if len(named) == 0 {
		return
	}
	byFleet := func(a, b Setup) int { return a.Needed - b.Needed }
	largest := slices.MaxFunc(named, byFleet)
	fleets := FleetRange{Least: slices.MinFunc(named, byFleet).Needed}
	if len(named) == len(sized) {
		fleets.Most = largest.Needed
	}
	if !fleets.isNarrow() {
		p.Range = &fleets
	}

	p.Reachable, w.reachable = nil, nil
	p.Setups[0] = largest
	chosen := &largest.config.Profile
	for i := range p.Setups {
		p.Setups[i].takeTiming(*chosen)
	}
	if *chosen != f.Config.Profile {
		p.SizedFor = fmt.Sprintf("%.0f output tokens/s for a single request, %s", 1/chosen.DecodeStep.Seconds(), describeGrowth(chosen))
	}
}

// sizeAlternatives sizes KVCA's setup for the fitted profile, and then for the alternatives that
// are fastest and slowest at that fleet's load.
func (p *Plan) sizeAlternatives(s *simulator, f *Fit, w *sizing) []Setup {
	best := &p.Setups[0]
	if w.reachable == nil {
		best.Needed = best.fewest(cmp.Or(p.Engines, minEngines), w.targets, s, w)
	}
	planned := best.configOn(cmp.Or(best.Needed, w.most))
	sized := []Setup{*best}
	for _, profile := range f.extremesAt(tokenTimesOf(s.run(planned, w.played), f.stepsPerPrompt()).mean().load) {
		other := Setup{Name: best.Name, config: best.config}
		other.takeTiming(profile)
		other.Needed = other.fewest(planned.Backends, w.targets, s, w)
		sized = append(sized, other)
	}
	return sized
}

// extremesAt returns the fastest and the slowest of the alternatives at a load.
func (f *Fit) extremesAt(l load) []engine.Profile {
	step := func(p *engine.Profile) float64 {
		g := growthOf(p)
		return p.DecodeStep.Seconds() * g.stepAt(l)
	}
	byStep := func(a, b engine.Profile) int { return cmp.Compare(step(&a), step(&b)) }
	return []engine.Profile{slices.MinFunc(f.alternatives, byStep), slices.MaxFunc(f.alternatives, byStep)}
}

// A fleet that is this close to the largest one's figures gains little from further engines.
const (
	nearTime       = 1.2
	nearThroughput = 0.97
)

// Targets are what a fleet must meet. Times are 90th percentiles in seconds, and a TPOT of 0 means
// no target.
type Targets struct {
	TTFT       float64 `json:"ttft_p90_s"`
	TPOT       float64 `json:"tpot_p90_s"`
	Throughput float64 `json:"throughput"`
}

// misses lists the targets that a run misses.
func (t Targets) misses(p Point) (names []string) {
	miss := func(target string, missed bool) {
		if missed {
			names = append(names, target)
		}
	}
	miss("throughput", p.Throughput < t.Throughput)
	miss("TTFT", p.TTFTP90 > t.TTFT)
	miss("TPOT", t.TPOT > 0 && p.TPOTP90 > t.TPOT)
	return names
}

func (t Targets) metBy(p Point) bool { return len(t.misses(p)) == 0 }

// near replaces each target that a run misses by a figure that is a little worse than the run's.
func (t Targets) near(best Point) Targets {
	if best.Throughput < t.Throughput {
		t.Throughput = nearThroughput * best.Throughput
	}
	if best.TTFTP90 > t.TTFT {
		t.TTFT = roundUp(nearTime * best.TTFTP90)
	}
	if t.TPOT > 0 && best.TPOTP90 > t.TPOT {
		t.TPOT = roundUp(nearTime * best.TPOTP90)
	}
	return t
}

// roundUp rounds a time in seconds up to two significant digits.
func roundUp(s float64) float64 {
	scale := math.Pow(10, 1-math.Floor(math.Log10(s)))
	return math.Ceil(s*scale) / scale
}
