package plan

import (
	"cmp"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"kvca/bench/sim"
	"kvca/bench/sim/engine"
	"kvca/bench/sim/recording"
	"kvca/bench/sim/trace"
)

// drawRequests is about how many requests a draw's traffic has.
const drawRequests = 1400

type dice struct{ *rand.Rand }

// between is uniform on a logarithmic scale.
func (d dice) between(low, high float64) float64 { return low * math.Pow(high/low, d.Float64()) }

// draw is a random test case: traffic, an engine profile, latency targets, and the number of
// engines that is actually needed. truth is the actual profile, which the planner must estimate.
type draw struct {
	truth       engine.Profile
	attention   engine.Attention
	slower      float64 // the factor by which every second engine is slower; 0 for equal engines
	application trace.Application
	traffic     *trace.Trace
	// The recording has the requests that arrived between from and to. In half of the draws, there
	// is also traffic before and after that window.
	from, to time.Duration
	targets  Targets
	needed   int
}

// newDraw returns the test case for a seed. Odd seeds get a mixture-of-experts model. It draws the
// traffic again until it needs at least four engines, so that half of them are still a fleet.
func newDraw(t *testing.T, seed uint64, attention engine.Attention) *draw {
	chance := dice{rand.New(rand.NewPCG(seed, 103))}
	d := &draw{truth: drawDense(chance), attention: attention}
	if seed%2 == 1 {
		d.truth = d.truth.WithRandomExperts(chance.Rand)
	}
	for d.needed < 4 {
		engines := 5 + chance.IntN(6)
		d.drawTraffic(chance, engines, seed%4 >= 2)
		d.drawTargets(t, chance, engines)
	}
	return d
}

// drawDense returns a dense profile, each of whose costs is changed by a factor of its own.
func drawDense(chance dice) engine.Profile {
	p := profiles[chance.IntN(len(profiles))]
	scaleDecode(&p, chance.between(0.7, 1.5))
	scalePrefill(&p, chance.between(0.5, 1.5))
	scaleLoad(&p, chance.between(0.5, 1.5))
	p.PerSeq = time.Duration(float64(p.PerSeq) * chance.between(0.7, 2))
	p.Overhead = recording.Millis(chance.between(5, 60))
	p.KVTokens = int(float64(p.KVTokens) * chance.between(0.8, 2))
	return p
}

// drawTraffic draws single questions or conversations, at a rate at which each of the given number
// of engines runs about 3 to 30 requests at once.
func (d *draw) drawTraffic(chance dice, engines int, cut bool) {
	a := trace.Application{
		Kind: "questions", Share: 1, Arrivals: trace.Steady, Siblings: 1, Turns: 1, Skew: 1,
		Prefixes: int(chance.between(1, 30)), PrefixTokens: int(chance.between(256, 6000)),
		OwnTokens: int(chance.between(300, 5000)), AnswerTokens: int(chance.between(150, 800)),
	}
	if chance.IntN(3) == 0 {
		a.Kind = "chats"
		a.Turns = chance.between(2, 5)
		a.AddedTokens = int(chance.between(128, 1000))
		a.Pause = recording.Millis(chance.between(1000, 8000))
	}
	if chance.IntN(3) == 0 {
		a.Arrivals = trace.InWaves
	}
	running, answer := chance.between(3, 30), float64(a.AnswerTokens)
	step := d.truth.StepTime(int(running), int(running)*(a.PrefixTokens+a.OwnTokens)).Seconds() / d.truth.TokensPerStep()
	prefill := float64(a.OwnTokens) * d.truth.PerPromptToken.Seconds()
	const meanOverMedian = 1.4 // of the lengths
	perSecond := float64(engines) / (answer*step/running + prefill) / meanOverMedian
	length := recording.Millis(1000 * drawRequests / perSecond)
	d.application = a
	d.traffic = trace.Applications(trace.ApplicationOptions{
		Seed: chance.Uint64(), Applications: []trace.Application{a}, AnswerTokensPerS: perSecond * answer, Duration: length,
	})
	d.from, d.to = 0, math.MaxInt64
	if cut {
		d.from, d.to = length/6, length*9/10
	}
}

// drawTargets sets targets that the given number of engines meets, and finds the smallest fleet
// that meets them. A third of the draws have no TPOT target.
func (d *draw) drawTargets(t *testing.T, chance dice, engines int) {
	on := func(engines int) Point { return Point{Figures: afterWarmUp(d.play(t, engines, "cost")).figures()} }
	reached := on(engines)
	d.targets = Targets{TTFT: reached.TTFTP90 * chance.between(1.5, 4)}
	if chance.IntN(3) > 0 {
		d.targets.TPOT = reached.TPOTP90 * chance.between(1.02, 1.1)
	}
	d.needed = 0
	if d.targets.metBy(on(3)) {
		return
	}
	d.needed = engines
	for d.needed > 4 && d.targets.metBy(on(d.needed-1)) {
		d.needed--
	}
}

// config describes a fleet of the given size with the actual profile. Its seed differs from the one
// that plans use.
func (d *draw) config(engines int, policy string) sim.Config {
	return sim.Config{Policy: policy, Backends: engines, Profile: d.truth, Layout: sim.Layout(d.attention), Slower: d.slower, Unweighted: true, Seed: 7}
}

// layout returns the cache layout that the actual engines report.
func (d *draw) layout() recording.Layout {
	l := d.config(1, "cost").EngineLayout()
	told := recording.Layout{Attention: d.attention.String(), BlockTokens: l.Profile.BlockTokens}
	if d.attention != engine.FullAttention {
		told.PoolTokens = l.Profile.KVTokens
	}
	if d.attention == engine.LinearAttention {
		told.CheckpointTokens = l.CheckpointTokens()
	}
	return told
}

// play simulates the traffic on the given number of actual engines, and returns the responses in
// the recording's window.
func (d *draw) play(t *testing.T, engines int, policy string) (all answers) {
	cfg := d.config(engines, policy)
	cfg.OnAnswer = func(a sim.Answer) {
		if a.Arrived >= d.from && a.Arrived < d.to {
			all = append(all, a)
		}
	}
	if _, err := sim.Run(t.Context(), cfg, d.traffic); err != nil {
		t.Fatal(err)
	}
	slices.SortStableFunc(all, func(a, b sim.Answer) int { return cmp.Compare(a.Arrived, b.Arrived) })
	return all
}

// record returns what kvca record would write for a fleet of the given size. With otherPolicy, it
// returns another router's log, which omits the policy and which engine served each request.
func (d *draw) record(t *testing.T, engines int, otherPolicy string) *recording.Recording {
	earlier := make(map[*trace.Request]*trace.Request)
	for _, s := range d.traffic.Sessions {
		for i, q := range s.Requests {
			if q.After >= 0 {
				earlier[&s.Requests[i]] = &s.Requests[q.After]
			}
		}
	}
	r := &recording.Recording{Fleet: recording.Fleet{Engines: engines, Policy: "cost", GPUTokens: d.truth.KVTokens, Layout: d.layout()}, HasCachedTokens: true}
	if otherPolicy != "" {
		r.Fleet.Policy = ""
	}
	ids := make(map[*trace.Request]uint64)
	for i, a := range d.play(t, engines, cmp.Or(otherPolicy, "cost")) {
		ids[a.Request] = uint64(i + 1)
		l := &recording.Line{
			ID: ids[a.Request], After: ids[earlier[a.Request]], FollowUp: a.Waited, Timestamp: a.Arrived.Milliseconds(),
			Input: a.PromptTokens, Cached: a.CachedTokens, Output: a.OutputTokens, TTFT: 1000 * ttft(a), Duration: 1000 * duration(a),
		}
		if otherPolicy == "" {
			l.Engine = a.Backend + 1
		}
		names := slices.Concat(a.Request.Names, a.Request.Answer)
		for unit := range recording.Units(l.Input + l.Output) {
			name := l.ID<<20 + uint64(unit)
			if unit < len(names) {
				name = names[unit]
			}
			l.Units = append(l.Units, recording.Run{name, 1})
		}
		r.Lines = append(r.Lines, l)
	}
	return r
}

// withoutEngineNumbers converts a recording to the form of release 0.11.0, which does not say which
// engine served a request.
func withoutEngineNumbers(r *recording.Recording) *recording.Recording {
	for _, l := range r.Lines {
		l.Engine = 0
	}
	return r
}

func (d *draw) String() string {
	return fmt.Sprintf("%s; %v; TTFT %s, TPOT %s", d.truth.Name, d.application, seconds(d.targets.TTFT), seconds(d.targets.TPOT))
}
