package plan

import (
	"cmp"
	"fmt"
	"slices"
	"sort"
	"strings"
	"time"

	"kvca/bench/engine"
	"kvca/bench/sim"
	"kvca/router"
)

// This file lists the set-ups that `kvca plan` compares, such as KVCA, round-robin or KVCA with a CPU tier, and searches the fewest
// engines with which each meets the targets. A run is one simulation, and a sizing has the workload to play and its targets.
//
// A sizing's least and most bound the engines that are tried. Its field reachable is nil unless no fleet meets the user's targets, and then
// has looser ones. Targets.near makes such targets: it replaces each one that a run misses by a figure a little worse than the run's. In a
// sim.Config, "cost" is KVCA's default policy, and Precise routes by the engines' KV events.

// Setup is one way to run the fleet.
type Setup struct {
	Name string `json:"name"`
	// Today is the run on Plan.ComparedOn engines.
	Today Point `json:"today"`
	// Needed is the least number of engines that meets the targets, 0 if none does.
	Needed int `json:"engines_needed"`
	// Useful is, if Needed is 0, the fleet beyond which more engines gain little. It is 0 if there is none.
	Useful int `json:"engines_useful,omitempty"`
	// Reserve is how many engines to add to either, if that fleet relies on a busy CPU tier.
	Reserve int `json:"engines_reserve,omitempty"`
	// Curve has the runs of the search, by ascending engines.
	Curve []Point `json:"curve"`

	config  sim.Config
	targets Targets // of the latest search
}

// Point is one run.
type Point struct {
	Engines int `json:"engines"`
	Figures
	// Throughput is the share of the recorded requests a second that the fleet serves, and Rate their number.
	Throughput float64 `json:"throughput"`
	Rate       float64 `json:"requests_per_s"`
	// Misses lists the targets that it misses: throughput, TTFT or TPOT.
	Misses []string `json:"misses,omitempty"`

	// withLessTier is the same run with a slightly smaller CPU tier. It is nil unless a search has needed it.
	withLessTier *Point
}

// What the set-ups try: a CPU tier in GPU caches, and a prompt's tokens in one step.
const cpuTier, chunkTokens = 4, 2048

// setups lists KVCA first. It leaves out what the fleet has already, or can't be simulated with.
func setups(today sim.Config, o *Options) (list []Setup) {
	today.Policy = "cost"
	today.SessionWait = cmp.Or(today.SessionWait, router.AutoSessionWait) // a file can't tell 0 from an earlier release's default
	add := func(name string, applies bool, change func(*sim.Config)) {
		if cfg := today; applies {
			change(&cfg)
			list = append(list, Setup{Name: name, config: cfg})
		}
	}
	add("KVCA", true, func(*sim.Config) {})
	for _, policy := range o.policies() {
		add(policy, true, func(c *sim.Config) {
			c.Policy = policy
			c.Precise = false
			c.SessionWait = 0
			if !slices.Contains(router.PolicyNames(), policy) {
				c.MaxActive = 0
			}
		})
	}
	gpuOnly := today.Slots == 0 && today.CPUTier == 0
	add(fmt.Sprintf("KVCA, CPU tier of %d GPU caches", cpuTier), gpuOnly, func(c *sim.Config) { c.CPUTier, c.Precise = cpuTier, false })
	add("KVCA, KV events", gpuOnly && !today.Precise, func(c *sim.Config) { c.Precise = true })
	add(fmt.Sprintf("KVCA, prefill chunks of %d", chunkTokens), today.Slots == 0, func(c *sim.Config) { c.Profile.MaxChunkTokens = chunkTokens })
	add("KVCA, no --max-active", today.MaxActive != 0, func(c *sim.Config) { c.MaxActive = 0 })
	add("KVCA, --session-wait "+shortDuration(o.SessionWait), today.SessionWait != o.SessionWait, func(c *sim.Config) { c.SessionWait = o.SessionWait })
	return list
}

// policies returns round-robin and those of Compare, each once.
func (o *Options) policies() []string {
	policies := []string{"round-robin"}
	for _, policy := range o.Compare {
		if policy != "cost" && !slices.Contains(policies, policy) {
			policies = append(policies, policy)
		}
	}
	return policies
}

// shortDuration writes 4m for 4m0s.
func shortDuration(d time.Duration) string {
	return strings.Replace(strings.Replace(d.String(), "m0s", "m", 1), "h0m", "h", 1)
}

// takeTiming gives the set-up other engines, and keeps its own size of prefill chunks.
func (u *Setup) takeTiming(p engine.Profile) {
	p.MaxChunkTokens = u.config.Profile.MaxChunkTokens
	u.config.Profile = p
}

// find returns the run on that many engines, nil if there was none.
func (u *Setup) find(engines int) *Point {
	if i := slices.IndexFunc(u.Curve, func(p Point) bool { return p.Engines == engines }); i >= 0 {
		return &u.Curve[i]
	}
	return nil
}

// on returns the run on that many engines, and makes it if there was none.
func (u *Setup) on(engines int, s *simulator, w *sizing) Point {
	if p := u.find(engines); p != nil {
		return *p
	}
	cfg := u.config
	cfg.Backends = engines
	p := w.judge(engines, s.run(cfg, w.played), w.want)
	u.Curve = append(u.Curve, p)
	slices.SortFunc(u.Curve, func(a, b Point) int { return a.Engines - b.Engines })
	return p
}

// tierMargin is the share of a busy CPU tier that a fleet must be able to spare. An engine whose sessions outgrow its tier computes them
// again and again, and chance decides how evenly sessions spread. So one run on nearly full tiers promises little.
const tierMargin = 0.1

// meets reports whether so many engines meet some targets, and still do without tierMargin of a busy tier.
func (u *Setup) meets(engines int, t Targets, s *simulator, w *sizing) bool {
	if at := u.on(engines, s, w); !t.metBy(at) || at.TierHitRate < busyTierShare {
		return t.metBy(at)
	}
	at := u.find(engines)
	if at.withLessTier == nil {
		smaller := Setup{config: u.config}
		smaller.config.CPUTier *= 1 - tierMargin
		at.withLessTier = new(smaller.on(engines, s, w))
	}
	return t.metBy(*at.withLessTier)
}

// size sets Needed, or else Useful. Its searches begin with start.
func (u *Setup) size(start int, s *simulator, w *sizing) {
	defer s.progress.SetupsDone.Add(1)
	switch {
	case u.Needed > 0: // chooseEngines has sized it
	case w.reachable == nil:
		u.Needed = u.fewest(start, w.targets, s, w)
	default:
		u.Useful = u.fewest(start, *w.reachable, s, w)
	}
	if u.Needed+u.Useful > 0 {
		return
	}
	if own := u.reachable(s, w); own != nil {
		u.Useful = u.fewest(start, *own, s, w)
	}
}

// reachable returns targets that the largest fleet meets. It returns nil if the second half of that fleet's
// engines gains much: still more engines may then meet the user's.
func (u *Setup) reachable(s *simulator, w *sizing) *Targets {
	near := w.targets.near(u.on(w.most, s, w))
	if !near.metBy(u.on(w.most/2, s, w)) {
		return nil
	}
	return &near
}

// fewest returns the least number of engines that meets some targets, 0 if none does.
func (u *Setup) fewest(start int, t Targets, s *simulator, w *sizing) int {
	u.targets = t
	meets := func(engines int) bool { return u.meets(engines, t, s, w) }
	tooFew, enough := w.least-1, start
	for !meets(enough) {
		if enough >= w.most {
			return 0
		}
		tooFew = enough
		enough = min(2*enough, w.most)
	}
	return tooFew + 1 + sort.Search(enough-tooFew-1, func(i int) bool { return meets(tooFew + 1 + i) })
}

// fewestNear is fewest for a guess that is likely right or one engine off, which takes fewer runs.
func (u *Setup) fewestNear(guess int, t Targets, s *simulator, w *sizing) int {
	u.targets = t
	meets := func(engines int) bool { return engines >= w.least && u.meets(engines, t, s, w) }
	switch {
	case !meets(guess):
		if guess < w.most && meets(guess+1) {
			return guess + 1
		}
	case !meets(guess - 1):
		return guess
	case !meets(guess - 2):
		return guess - 1
	}
	return u.fewest(guess, t, s, w)
}
