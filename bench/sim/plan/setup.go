package plan

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"kvca/bench/sim"
	"kvca/bench/sim/engine"
	"kvca/router"
	"kvca/router/policy"
)

// Setup is one way to run the fleet.
type Setup struct {
	Name string `json:"name"`
	// Today is the run on Plan.ComparedOn engines.
	Today Point `json:"today"`
	// Needed is the least number of engines that meets the targets, 0 if none does.
	Needed int `json:"engines_needed"`
	// Useful is, if Needed is 0, the fleet beyond which more engines gain little. It is 0 if there
	// is none.
	Useful int `json:"engines_useful,omitempty"`
	// Reserve is the number of spare engines to add to Needed or Useful, if that fleet relies on a
	// busy CPU tier.
	Reserve int `json:"engines_reserve,omitempty"`
	// Curve has the complete runs, sorted by fleet size.
	Curve []Point `json:"curve"`

	config  sim.Config
	targets Targets // of the latest search
	// stopped are the latest search's runs that were stopped early because they were certain to
	// miss its targets. Their figures cover only the simulated part.
	stopped []Point
}

// Point is one run.
type Point struct {
	Engines int `json:"engines"`
	Figures
	// Throughput is the fraction of the recorded request rate that the fleet serves, and Rate is
	// the same in requests per second.
	Throughput float64 `json:"throughput"`
	Rate       float64 `json:"requests_per_s"`
	// Misses lists the targets that it misses: throughput, TTFT or TPOT.
	Misses []string `json:"misses,omitempty"`

	// isStopped means that the run was stopped early because it was certain to miss its targets.
	// Its throughput is unknown, and given as 1.
	isStopped bool
	// withLessTier is the same run with a slightly smaller CPU tier. It is nil unless a search has
	// needed it.
	withLessTier *Point
}

// The setups try a CPU tier of cpuTier times the GPU cache, and prefill chunks of chunkTokens.
const cpuTier, chunkTokens = 4, 2048

// setups returns the setups to compare, KVCA first. It omits features that the fleet already has,
// or that can't be simulated for it.
func setups(today sim.Config, o *Options) (list []Setup) {
	today.Policy = "cost"
	today.SessionWait = cmp.Or(today.SessionWait, router.AutoSessionWait) // a recorded 0 may be an earlier release's default
	add := func(name string, applies bool, change func(*sim.Config)) {
		if cfg := today; applies {
			change(&cfg)
			list = append(list, Setup{Name: name, config: cfg})
		}
	}
	add("KVCA", true, func(*sim.Config) {})
	for _, policyName := range o.policies() {
		add(policyName, true, func(c *sim.Config) {
			c.Policy = policyName
			c.Precise = false
			c.SessionWait = 0
			if !slices.Contains(policy.PolicyNames(), policyName) {
				c.MaxActive = 0
			}
		})
	}
	gpuOnly := today.Slots == 0 && today.CPUTier == 0
	add(fmt.Sprintf("KVCA, CPU cache of %d GPU caches", cpuTier), gpuOnly, func(c *sim.Config) { c.CPUTier, c.Precise = cpuTier, false })
	add("KVCA, KV events", gpuOnly && !today.Precise, func(c *sim.Config) { c.Precise = true })
	add(fmt.Sprintf("KVCA, prefill chunks of %d", chunkTokens), today.Slots == 0, func(c *sim.Config) { c.Profile.MaxChunkTokens = chunkTokens })
	add("KVCA, no --max-active", today.MaxActive != 0, func(c *sim.Config) { c.MaxActive = 0 })
	add("KVCA, --session-wait "+shortDuration(o.SessionWait), today.SessionWait != o.SessionWait, func(c *sim.Config) { c.SessionWait = o.SessionWait })
	return list
}

// policies returns round-robin and the policies in Compare, each once.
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

// takeTiming replaces the setup's profile, but keeps its own prefill chunk size.
func (u *Setup) takeTiming(p engine.Profile) {
	p.MaxChunkTokens = u.config.Profile.MaxChunkTokens
	u.config.Profile = p
}
