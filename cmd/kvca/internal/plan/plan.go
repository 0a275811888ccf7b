// Package plan sizes a fleet for recorded traffic. It fits the simulator's engines to the recording, and
// then searches the number of engines and of users that meet a target. Equal input gives equal results.
package plan

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"runtime"
	"slices"
	"sort"
	"time"

	"golang.org/x/sync/errgroup"

	"kvca/bench/engine"
	"kvca/bench/sim"
	"kvca/cmd/kvca/internal/recording"
)

const (
	// maxFactor bounds the searches: at most so many times today's engines, or the recorded users.
	maxFactor     = 8
	trafficRounds = 6
	// A match is good within these differences of the hit rate, and of times relative to the recorded ones.
	hitTolerance, meanTolerance, p90Tolerance = 0.03, 0.15, 0.25
	// minRequests is how many requests a reliable 90th percentile needs.
	minRequests = 200
	// What the set-ups try: a CPU tier in GPU caches, and a prompt's tokens in one step.
	cpuTier, chunkTokens = 4, 2048
)

// Plan is the answer of `kvca plan`. Times are in seconds.
type Plan struct {
	Model string `json:"model"`
	// Requests and Seconds are of the part of the recording that was simulated.
	Requests int     `json:"requests"`
	Seconds  float64 `json:"duration_s"`
	Engines  int     `json:"engines"`
	// Fitted describes one simulated engine.
	Fitted    string  `json:"fitted_engine"`
	Recorded  Figures `json:"recorded"`
	Simulated Figures `json:"simulated"`
	// Match is good, poor or unknown.
	Match  string  `json:"match"`
	Target float64 `json:"target_ttft_p90_s"`
	Setups []Setup `json:"setups"`
	// Traffic is how many times the recorded users today's engines carry with KVCA, 0 for less than an eighth.
	Traffic float64  `json:"traffic_factor"`
	Notes   []string `json:"notes"`
}

// Setup is one way to run the fleet.
type Setup struct {
	Name  string  `json:"name"`
	Today Figures `json:"today"`
	// Needed is the least number of engines that meets the target, 0 if none does.
	Needed int `json:"engines_needed"`
	// Curve has the runs of the search, by ascending engines.
	Curve []Point `json:"curve"`

	config sim.Config
}

// Point is one run.
type Point struct {
	Engines int `json:"engines"`
	Figures
}

// New plans for a target of the 90th percentile of the time to the first token. Its errors are those of NewFit.
func New(ctx context.Context, r *recording.Recording, base engine.Profile, target time.Duration) (*Plan, error) {
	f, err := NewFit(ctx, r, base)
	if err != nil {
		return nil, err
	}
	p := &Plan{
		Model: r.Model, Requests: len(f.lines), Seconds: span(f.lines).Seconds(), Engines: r.Fleet.Engines, Fitted: f.String(),
		Recorded: f.recorded.figures(), Target: target.Seconds(), Setups: setups(f.Config),
	}
	work, ctx := errgroup.WithContext(ctx)
	work.SetLimit(runtime.GOMAXPROCS(0))
	for i := range p.Setups {
		work.Go(func() error {
			s := &simulator{ctx: ctx}
			p.Setups[i].search(s, f, p.Target)
			if i == 0 {
				p.Simulated, p.Traffic = s.run(f.Config, f.trace).figures(), p.Setups[i].traffic(s, f, p.Target)
			}
			return s.err
		})
	}
	if err := work.Wait(); err != nil {
		return nil, err
	}
	p.judge(r, f)
	return p, nil
}

// String describes one engine.
func (f *Fit) String() string {
	c, p := &f.Config, &f.Config.Profile
	cache := fmt.Sprintf("a cache of %d tokens", p.KVTokens)
	if c.Slots > 0 {
		cache = fmt.Sprintf("slots: %d", c.Slots)
	}
	if c.CPUTier > 0 {
		cache += fmt.Sprintf(", %.0f tokens in host memory", c.CPUTier*float64(p.KVTokens))
	}
	return fmt.Sprintf("%.0f prompt tokens/s, %.1f ms a decode step, %s", 1/p.PerPromptToken.Seconds(), 1000*p.DecodeStep.Seconds(), cache)
}

// setups lists KVCA first. It leaves out what the fleet has already, or can't be simulated with.
func setups(today sim.Config) (list []Setup) {
	today.Policy = "cost"
	add := func(name string, applies bool, change func(*sim.Config)) {
		if cfg := today; applies {
			change(&cfg)
			list = append(list, Setup{Name: name, config: cfg})
		}
	}
	gpuOnly := today.Slots == 0 && today.CPUTier == 0
	add("KVCA", true, func(*sim.Config) {})
	add("round-robin", true, func(c *sim.Config) { c.Policy, c.Precise = "round-robin", false })
	add(fmt.Sprintf("KVCA, CPU tier of %d GPU caches", cpuTier), gpuOnly, func(c *sim.Config) { c.CPUTier, c.Precise = cpuTier, false })
	add("KVCA, KV events", gpuOnly && !today.Precise, func(c *sim.Config) { c.Precise = true })
	add(fmt.Sprintf("KVCA, prefill chunks of %d", chunkTokens), today.Slots == 0, func(c *sim.Config) { c.Profile.MaxChunkTokens = chunkTokens })
	return list
}

// search finds the least number of engines that meets the target.
func (u *Setup) search(s *simulator, f *Fit, target float64) {
	meets := func(engines int) bool {
		cfg := u.config
		cfg.Backends = engines
		figures := s.run(cfg, f.trace).figures()
		u.Curve = append(u.Curve, Point{engines, figures})
		return figures.TTFTP90 <= target
	}
	tooFew, enough, most := 0, u.config.Backends, min(maxFactor*u.config.Backends, sim.MaxBackends)
	for tooFew < most && !meets(enough) {
		tooFew, enough = enough, min(2*enough, most)
	}
	if tooFew < most {
		u.Needed = tooFew + 1 + sort.Search(enough-tooFew-1, func(i int) bool { return meets(tooFew + 1 + i) })
	}
	u.Today = u.Curve[0].Figures
	slices.SortFunc(u.Curve, func(a, b Point) int { return a.Engines - b.Engines })
}

// traffic returns Plan.Traffic. If fewer engines than today's are needed, it fills those and scales the
// result up, which is faster and errs low.
func (u *Setup) traffic(s *simulator, f *Fit, target float64) float64 {
	cfg, today := u.config, u.config.Backends
	cfg.Backends = min(cmp.Or(u.Needed, today), today)
	factor, _ := bisect(1.0/maxFactor, maxFactor, trafficRounds, func(factor float64) bool {
		return s.run(cfg, multiply(f.trace, factor, span(f.lines)/10)).figures().TTFTP90 > target
	})
	if factor == 1.0/maxFactor {
		return 0
	}
	return factor * float64(today) / float64(cfg.Backends)
}

// judge sets Match and Notes.
func (p *Plan) judge(r *recording.Recording, f *Fit) {
	p.Notes = append([]string{}, r.Warnings...)
	note := func(applies bool, format string, args ...any) {
		if applies {
			p.Notes = append(p.Notes, fmt.Sprintf(format, args...))
		}
	}
	switch want, got := p.Recorded, p.Simulated; {
	case !f.SpeedsFitted:
		p.Match = "unknown"
	case math.Abs(got.HitRate-want.HitRate) > hitTolerance, math.Abs(got.TTFTMean/want.TTFTMean-1) > meanTolerance, math.Abs(got.TTFTP90/want.TTFTP90-1) > p90Tolerance:
		p.Match = "poor"
	default:
		p.Match = "good"
	}
	note(p.Match == "poor", "the match is poor, so do not size a fleet by this plan: try a longer recording, or another --profile")
	note(!f.SpeedsFitted, "too few answers were streamed to fit speeds, so they are those of --profile %s", f.Config.Profile.Name)
	note(p.Requests < minRequests, "there are fewer than %d requests: record for longer", minRequests)
	note(p.Requests < len(r.Lines), "this is the busiest part of %d recorded requests", len(r.Lines))
	note(f.CacheFitted, "the cache size is fitted to the recorded hit rate, and the real one may be larger")
	note(f.Config.NoCachedTokens, "engines left out token counts, so the recorded hit rate is the gateway's estimate")
	largest := p.Setups[0].Curve[len(p.Setups[0].Curve)-1]
	note(p.Setups[0].Needed == 0, "the target can't be reached: %d engines give %s; it needs faster engines or shorter prompts", largest.Engines, seconds(largest.TTFTP90))
}
