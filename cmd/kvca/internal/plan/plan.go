// Package plan sizes a fleet for recorded traffic. It fits the simulator's engines to the recording, and
// then searches the number of engines and of users that meet the targets. Equal input gives equal results.
//
// A plan simulates at most 2,500 requests for each engine, and 20,000 for a small fleet: those that came
// closest together. Their first tenth only warms the caches. Searches end at eight times today's engines,
// or 512 if today's are unknown, and at eight times the users.
package plan

import (
	"cmp"
	"context"
	"fmt"
	"runtime"
	"time"

	"golang.org/x/sync/errgroup"

	"kvca/bench/sim"
	"kvca/bench/trace"
	"kvca/cmd/kvca/internal/recording"
	"kvca/proxy/observe/tap"
)

const (
	// maxFactor bounds the searches: at most so many times today's engines, or the recorded users.
	maxFactor = 8
	// mostUnknown bounds them where today's engines are unknown.
	mostUnknown   = 512
	trafficRounds = 5
	// minRequests is how many requests a reliable 90th percentile needs.
	minRequests = 200
	// overloadShare is the part of the requests that an overloaded fleet refuses at least.
	overloadShare = 0.01
)

// Options say what a plan is for.
type Options struct {
	Engines Engines
	// TTFT and TPOT are targets for the 90th percentile of the time to the first token and of the time per
	// output token. A TPOT of 0 is none.
	TTFT, TPOT time.Duration
	// Throughput is the least share of the recorded requests a second that a fleet must serve, 0 to 1.
	Throughput float64
	// Compare are policies and other routers' rules to size a fleet for, besides round-robin.
	Compare []string
	// SessionWait is the value of --session-wait to try.
	SessionWait time.Duration
}

// Plan is the answer of `kvca plan`. Times are in seconds.
type Plan struct {
	Model  string `json:"model"`
	Format string `json:"format"`
	// Requests and Seconds are of the part of the recording that was simulated.
	Requests int     `json:"requests"`
	Seconds  float64 `json:"duration_s"`
	// Engines is today's fleet, 0 if it is unknown. Set-ups are then compared on the fleet that KVCA needs.
	Engines    int `json:"engines"`
	ComparedOn int `json:"compared_on"`
	// Fitted describes one simulated engine.
	Fitted    string  `json:"fitted_engine"`
	Sources   Sources `json:"sources"`
	Recorded  Figures `json:"recorded"`
	Simulated Figures `json:"simulated"`
	// Match is good, poor or unknown.
	Match            string  `json:"match"`
	Target           float64 `json:"target_ttft_p90_s"`
	TargetTPOT       float64 `json:"target_tpot_p90_s"`
	TargetThroughput float64 `json:"target_throughput"`
	Setups           []Setup `json:"setups"`
	// Traffic is how many times the recorded users today's engines carry with KVCA. It is 0 for less than
	// an eighth, for an unknown fleet, and for one that refused requests for a reason that is not simulated.
	Traffic float64 `json:"traffic_factor"`
	// Shortage compares KVCA without and with --session-wait on half the engines that it needs. It is
	// empty if there is no such fleet.
	Shortage []Point  `json:"session_wait_on_half,omitempty"`
	Notes    []string `json:"notes"`

	sessionWait time.Duration
	// refusedUnexplained says that today's fleet refused requests which the simulated one answers in time.
	refusedUnexplained bool
}

// sizing is a workload, and what a fleet must make of it.
type sizing struct {
	options *Options
	trace   *trace.Trace
	clients []client
	want    timing
	rate    float64 // recorded requests a second
	// least and most bound the engines that are tried.
	least, most int
}

// judge sums up a run that should have taken want.
func (w *sizing) judge(engines int, run answers, want timing) Point {
	p := Point{Engines: engines, Figures: run.figures(), Throughput: throughput(w.clients, want, run.timing())}
	p.Rate = p.Throughput * w.rate
	miss := func(target string, missed bool) {
		if missed {
			p.Misses = append(p.Misses, target)
		}
	}
	o := w.options
	miss("throughput", p.Throughput < o.Throughput)
	miss("TTFT", p.TTFTP90 > o.TTFT.Seconds())
	miss("TPOT", o.TPOT > 0 && p.TPOTP90 > o.TPOT.Seconds())
	return p
}

// New makes a plan. Its errors are those of NewFit.
func New(ctx context.Context, r *recording.Recording, o Options, progress *Progress) (*Plan, error) {
	f, err := NewFit(ctx, r, o.Engines, progress)
	if err != nil {
		return nil, err
	}
	p := &Plan{
		Model: r.Model, Format: r.Format, Engines: cmp.Or(o.Engines.Count, r.Fleet.Engines), Setups: setups(f.Config, &o),
		Fitted: f.String(), Sources: f.Sources, Recorded: f.Recorded, Simulated: f.Simulated, Match: f.Match,
		Target: o.TTFT.Seconds(), TargetTPOT: o.TPOT.Seconds(), TargetThroughput: o.Throughput, sessionWait: o.SessionWait,
		Notes: append(append([]string{}, r.Warnings...), f.Notes...),
	}
	progress.Setups.Store(int64(len(p.Setups)))
	s := &simulator{ctx: ctx, progress: progress}
	w, err := p.newSizing(s, r, f, &o)
	if err != nil {
		return nil, err
	}
	p.ComparedOn = p.Engines
	if p.Engines == 0 {
		p.Setups[0].search(minEngines, s, w)
		p.ComparedOn = cmp.Or(p.Setups[0].Needed, minEngines)
	}
	if err := cmp.Or(s.err, p.searchAll(ctx, w, progress)); err != nil {
		return nil, err
	}
	p.trySessionWait(s, w)
	p.noteLimits()
	return p, s.err
}

// newSizing takes the busiest part of a recording, and sets the time that it may take: the recorded one, but
// no less than a fleet of idle engines needs.
func (p *Plan) newSizing(s *simulator, r *recording.Recording, f *Fit, o *Options) (w *sizing, err error) {
	w = &sizing{options: o, trace: r.Sessions, least: 1, most: min(cmp.Or(maxFactor*p.Engines, mostUnknown), sim.MaxBackends)}
	var lines []*recording.Line
	if r.Sessions == nil {
		lines = busiest(r.Lines, p.Engines)
		p.note(len(lines) < len(r.Lines), "this is the busiest part of %d recorded requests", len(r.Lines))
		if w.trace, err = traceOf(lines, 1); err != nil {
			return nil, err
		}
		p.Seconds = span(lines).Seconds()
		w.want = recorded(lines).timing()
	}
	if f.Match != "unknown" {
		w.want = f.onSimulatedEngines(w.want)
	}
	ample := p.Setups[0].config
	ample.Backends = w.most
	idle := s.run(ample, w.trace).timing()
	w.want = timing{max(w.want.finish, idle.finish), max(w.want.turn, idle.turn)}
	p.Requests = w.trace.Requests()
	p.Seconds = cmp.Or(p.Seconds, w.want.finish)
	w.clients = clientsOf(w.trace)
	w.rate = float64(p.Requests) / p.Seconds
	p.heedRefusals(s, w, lines)
	return w, s.err
}

// heedRefusals keeps a fleet that refused requests from shrinking, if the simulation does not show it overloaded.
func (p *Plan) heedRefusals(s *simulator, w *sizing, lines []*recording.Line) {
	refused := 0
	for _, l := range lines {
		if l.Unanswered == tap.Refused {
			refused++
		}
	}
	if refused > 0 && float64(refused) >= overloadShare*float64(len(lines)) && len(p.Setups[0].on(p.Engines, s, w).Misses) == 0 {
		w.least = p.Engines
		p.refusedUnexplained = true
		p.note(true, "today's fleet refused requests that the simulated one answers in time, so no smaller fleet is tried: "+
			"raise --queue-size and --queue-wait or the engines' own limits, or add engines, and record again")
	}
}

// searchAll sizes the set-ups side by side.
func (p *Plan) searchAll(ctx context.Context, w *sizing, progress *Progress) error {
	work, ctx := errgroup.WithContext(ctx)
	work.SetLimit(runtime.GOMAXPROCS(0))
	for i := range p.Setups {
		work.Go(func() error {
			s, u := &simulator{ctx: ctx, progress: progress}, &p.Setups[i]
			if i > 0 || p.Engines > 0 {
				u.search(p.ComparedOn, s, w)
			}
			u.Today = u.on(p.ComparedOn, s, w)
			if i == 0 && p.Engines > 0 && !p.refusedUnexplained {
				p.Traffic = p.traffic(s, w)
			}
			return s.err
		})
	}
	return work.Wait()
}

// traffic returns Plan.Traffic. If fewer engines than today's are needed, it fills those and scales the
// result up, which is faster and errs low.
func (p *Plan) traffic(s *simulator, w *sizing) float64 {
	kvca := &p.Setups[0]
	cfg := kvca.config
	cfg.Backends = min(cmp.Or(kvca.Needed, p.Engines), p.Engines)
	spread := recording.Millis(1000 * p.Seconds / 10)
	want := timing{w.want.finish + spread.Seconds(), w.want.turn}
	low, high := 1.0, float64(maxFactor)
	if len(kvca.Today.Misses) > 0 {
		low, high = 1.0/maxFactor, 1
	}
	factor, _ := bisect(low, high, trafficRounds, func(factor float64) bool {
		return len(w.judge(cfg.Backends, s.run(cfg, multiply(w.trace, factor, spread)), want).Misses) > 0
	})
	if factor == 1.0/maxFactor {
		return 0
	}
	return factor * float64(p.Engines) / float64(cfg.Backends)
}

// trySessionWait sets Shortage. The flag changes little on a fleet that is large enough.
func (p *Plan) trySessionWait(s *simulator, w *sizing) {
	half := cmp.Or(p.Setups[0].Needed, p.ComparedOn) / 2
	if half == 0 || p.sessionWait == 0 {
		return
	}
	for _, wait := range []time.Duration{0, p.sessionWait} {
		u := Setup{config: p.Setups[0].config}
		u.config.SessionWait = wait
		p.Shortage = append(p.Shortage, u.on(half, s, w))
	}
}

func (p *Plan) note(applies bool, format string, args ...any) {
	if applies {
		p.Notes = append(p.Notes, fmt.Sprintf(format, args...))
	}
}

func (p *Plan) noteLimits() {
	p.note(p.Requests < minRequests, "there are fewer than %d requests: record for longer", minRequests)
	kvca := &p.Setups[0]
	largest := kvca.Curve[len(kvca.Curve)-1]
	p.note(kvca.Needed == 0, "the targets can't be reached: %d engines give a TTFT p90 of %s and a TPOT p90 of %s; that needs faster engines, shorter prompts or other targets",
		largest.Engines, seconds(largest.TTFTP90), seconds(largest.TPOTP90))
}
