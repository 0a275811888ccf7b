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
	// Useful is, if Needed is 0, the fleet beyond which more engines gain little. It is 0 if there is none.
	Useful int `json:"engines_useful,omitempty"`
	// Reserve is how many engines to add to either, if that fleet relies on a busy CPU tier.
	Reserve int `json:"engines_reserve,omitempty"`
	// Curve has the whole runs, by ascending engines.
	Curve []Point `json:"curve"`

	config  sim.Config
	targets Targets // of the latest search
	// stopped are the runs of that search which had surely missed its targets before their end. Their figures are of the part played.
	stopped []Point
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

	// isStopped says that the run has ended early, since it had surely missed its targets. Its throughput is unknown, and given as 1.
	isStopped bool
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

// takeTiming gives the set-up other engines, and keeps its own size of prefill chunks.
func (u *Setup) takeTiming(p engine.Profile) {
	p.MaxChunkTokens = u.config.Profile.MaxChunkTokens
	u.config.Profile = p
}
