package study

import (
	"fmt"
	"math"
	"math/rand/v2"
	"strings"
	"time"

	"kvca/bench/rival"
	"kvca/bench/sim"
	"kvca/bench/trace"
)

const (
	randomWorkload = "random"
	// randomDuration is for how long its sessions begin.
	randomDuration = 5 * time.Minute
)

func randomTrace(k traceKey) *trace.Trace {
	return trace.Applications(trace.ApplicationOptions{
		Name: randomWorkload, Seed: k.draw<<8 + k.seed, Applications: trace.DrawApplications(k.draw),
		AnswerTokensPerS: k.answerTokensPerS, Duration: randomDuration,
	})
}

// variant is one way in which a fleet may differ from the plain one, and its chance.
type variant struct {
	name   string
	chance float64
	apply  func(*setup)
}

// A fleet gets one variant at most from each list.
var variants = [][]variant{
	{
		{"a CPU tier", 0.12, cpuTier(3)},
		{"linear attention", 0.08, layout(sim.LinearAttention)},
		{"sliding windows", 0.04, layout(sim.SlidingWindow)},
		{"8 slots", 0.04, func(s *setup) { s.Slots = 8 }},
	},
	{{"3 nodes", 0.15, func(s *setup) { s.Nodes, s.Delay, s.Sharing = 3, time.Millisecond, rival.MapAndLoads }}},
	{{"unstreamed", 0.15, func(s *setup) { s.Unstreamed = true }}},
	{{"no cached tokens", 0.15, noCachedTokens}},
}

// drawnSetup is traffic and a fleet that depend on the number of a draw alone.
type drawnSetup struct {
	setup
	// running is how many requests an engine should run on average.
	running float64
	// fleet describes the engines in a few words.
	fleet string
}

// drawSetup returns a draw at a low load. Those with odd numbers have the timing of a mixture of experts.
func drawSetup(number uint64) drawnSetup {
	chance := rand.New(rand.NewPCG(number, 0))
	d := drawnSetup{setup: place{randomWorkload, []string{"8b", "32b", "70b"}[chance.IntN(3)]}.play(1, 0)}
	d.draw = number
	d.Backends = []int{2, 3, 4, 6, 8, 12}[chance.IntN(6)]
	d.answerTokensPerS = 100 * float64(d.Backends)
	d.running = 2 * math.Pow(20, chance.Float64())
	if number%2 == 1 {
		d.Profile = d.Profile.WithRandomExperts(rand.New(rand.NewPCG(number, 1)))
	}
	d.fleet = fmt.Sprintf("%d × %s", d.Backends, d.Profile.Name)
	if d.Profile.Drafts > 0 {
		d.fleet += ", drafts"
	}
	for _, list := range variants {
		lot := chance.Float64()
		for _, v := range list {
			if lot -= v.chance; lot < 0 {
				v.apply(&d.setup)
				d.fleet += ", " + v.name
				break
			}
		}
	}
	if d.Slots > 0 {
		d.running = min(d.running, float64(d.Slots)/2)
	}
	return d
}

// traffic describes the applications.
func (d drawnSetup) traffic() string {
	var list []string
	for _, a := range trace.DrawApplications(d.draw) {
		list = append(list, a.String())
	}
	return strings.Join(list, "; ")
}

// Limits of the search for a draw's load.
const (
	maxLoadSteps    = 6
	maxDrawRequests = 5000
	maxQueuedTTFT   = 20 // seconds, at the 90th percentile
)

// findLoad raises the draw's traffic until its engines run about as many requests as drawn, and lowers it while
// they can't keep up. A rival's rule routes meanwhile, so the load does not depend on the policy under test.
func (r *runner) findLoad(d drawnSetup) drawnSetup {
	ceiling := 40 * d.answerTokensPerS
	for range maxLoadSteps {
		got := r.runSeed(d.with(policy("dynamo-prefill-4")), 1)
		running := float64(got.Requests) * got.AnswerS / max(got.VirtualS, randomDuration.Seconds()) / float64(d.Backends)
		switch {
		case running > 2*d.running || !d.Unstreamed && got.TTFT.P90 > maxQueuedTTFT:
			ceiling = d.answerTokensPerS
			d.answerTokensPerS /= 2
		case running > 0.7*d.running || got.Requests > maxDrawRequests || d.answerTokensPerS > 0.6*ceiling:
			return d
		default: // requests take longer as they get more
			d.answerTokensPerS = math.Round(min(d.answerTokensPerS*min(math.Pow(d.running/running, 0.7), 4), 0.7*ceiling))
		}
	}
	return d
}
