package sim

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"kvca/bench/sim/engine"
	"kvca/bench/sim/rival"
	"kvca/bench/sim/trace"
	"kvca/router"
	"kvca/router/fleet"
	"kvca/router/policy"
	"kvca/router/queue/waitlist"
	sessions "kvca/state/session"
)

// Config describes one run. Zero fields take the defaults that their comments give.
type Config struct {
	// Policy is a policy of the product or the name of a rival, one of Policies.
	Policy string
	// Nodes is the number of gateways, and Backends the number of engines. Each defaults to 1.
	Nodes, Backends int
	// Profile describes the engines. Its block size is replaced with the trace's unit, or with the
	// block size of Layout.
	Profile engine.Profile
	// Slower is the factor by which every second engine is slower; 0 and 1 mean equal engines. The
	// product's nodes are given matching backend weights, unless Unweighted is set.
	Slower     float64
	Unweighted bool
	// Seed determines all random choices: which node a client uses, tie-breaking, and random
	// policies. The same seed gives the same result.
	Seed uint64
	// Delay is the time between two nodes, one way; it varies by a fifth of that.
	Delay time.Duration
	// Loss is the share of frames between nodes that get lost, 0 to below 1.
	Loss float64
	// News is the minimum interval between two updates from one of the product's nodes to another.
	// 0 means the product's default.
	News time.Duration
	// Sharing is the state that the nodes of a rival share.
	Sharing rival.Sharing
	// RivalCacheTokens is the cache size that a rival is configured with. 0 means the true size,
	// including the CPU tier.
	RivalCacheTokens int
	// RivalAffinityTokens is rival.Config.AffinityTokens.
	RivalAffinityTokens int
	// Router holds the product's routing constants. If its BlockSize is 0, router.DefaultConfig is
	// used. The simulation sets the policy, the clock and the random source.
	Router router.Config
	// Mirror is what the product's nodes know of the sizes of caches.
	Mirror Mirror
	// Precise makes the engines publish KV events, which the product's nodes use instead of their
	// approximate index.
	Precise bool
	// PrefillEngines is the number of backends with the prefill role in disaggregated prefill.
	// Router.Split has the transfer rate.
	PrefillEngines int
	// NoSessions hides from the product which session a request belongs to.
	NoSessions bool
	// MaxActive and QueueWait are the product's --max-active and --queue-wait, for a run without
	// faults. A MaxActive of 0 means no queue, and a QueueWait of 0 means first come, first served.
	// See also fleet.AutoMaxActive.
	MaxActive int
	QueueWait time.Duration
	// Tenants are assigned to the trace's sessions round-robin. A tenant whose name equals a
	// request's trace.Request.Client sends that request instead. Only the product's queues and
	// session admission distinguish tenants. Nil means one tenant.
	Tenants []Tenant
	// SessionWait is the product's --session-wait; 0 disables session admission. See also
	// router.AutoSessionWait. For ThunderAgent's rule a duration replaces the limit of 30 minutes,
	// in a run without faults. Other rivals ignore it.
	SessionWait time.Duration
	// Timeouts are assigned to the trace's sessions round-robin, as Tenants are. With nil, no
	// client times out, and each declares a timeout of ten minutes, as Claude Code does.
	Timeouts []Timeout
	// Disturb lists the failures and configuration changes during the run.
	Disturb []Disturbance
	// TTL is how long an unused block map entry stays valid. 0 means 24 hours.
	TTL time.Duration
	// CPUTier is the size of each engine's CPU tier (offloaded KV cache) as a multiple of its GPU
	// cache, up to MaxCPUTier; 0 for none. With Slots it holds overwritten prompts.
	CPUTier float64
	// SharedTierRate, if not 0, pools the CPU tiers of all engines into one KV store, which each
	// request reads at this many bytes per second.
	SharedTierRate float64
	// Slots gives each engine this many llama.cpp-style slots instead of a shared cache, up to
	// MaxSlots.
	Slots int
	// Layout is the model's kind of attention. Only FullAttention can be combined with Slots.
	// Profile.KVTokens is the size that the engine logs at its start; see EngineLayout.
	Layout Layout
	// SGLang gives LinearAttention the cache of SGLang 1.0.1 in place of the cache of vLLM 0.36. It
	// changes no other layout.
	SGLang bool
	// NoCachedTokens omits the cached token count from responses, as vLLM does by default.
	NoCachedTokens bool
	// Unstreamed makes all requests non-streaming. Gateways and clients then see the first token
	// together with the last.
	Unstreamed bool
	// OnAnswer, if not nil, is called for each request that got a complete response.
	OnAnswer func(Answer)
	// OnDue, if not nil, is called for each request whose think time is over, so that it can limit
	// concurrency as a load generator would. It must call send exactly once, immediately or during
	// a later call.
	OnDue func(r *trace.Request, send func())

	facts *layoutFacts // set by withDefaults
}

// Mirror is what nodes know of the sizes of their backends' caches.
type Mirror int

const (
	// Known means that nodes know the cache's size, as when engines report it.
	Known Mirror = iota
	// Unknown means that only the TTL limits what nodes believe is cached.
	Unknown
	// GPUOnly is like Known, but engines do not report their CPU tier.
	GPUOnly
)

// These are the defaults of `kvca serve`.
const (
	defaultTTL           = 24 * time.Hour
	defaultMaxIndexBytes = 96 << 20
	defaultSlowStart     = 10 * time.Second
)

// These are the limits of a Config.
const (
	MaxNodes    = 64
	MaxBackends = 4096
	maxDelay    = 10 * time.Second
	maxSlower   = 100
)

func (c Config) withDefaults() Config {
	c.Nodes, c.Backends = max(c.Nodes, 1), max(c.Backends, 1)
	if c.Router.BlockSize == 0 {
		c.Router = router.DefaultConfig()
	}
	if c.TTL == 0 {
		c.TTL = defaultTTL
	}
	if c.Slower == 0 {
		c.Slower = 1
	}
	c.facts = c.newLayoutFacts()
	c.Profile.BlockTokens = c.facts.blockTokens()
	if c.SGLang && c.Layout == LinearAttention {
		c.Profile.MaxSeqs = c.facts.Profile.MaxSeqs
	}
	if c.Profile.TokenBytes > 0 {
		c.Router.Split.TokenBytes = float64(c.Profile.TokenBytes)
	}
	c.Router.Policy = c.Policy
	c.Router.Policies = nil
	return c
}

func (c *Config) layout() *layoutFacts { return c.facts }

// profileOf returns the profile of the engine with that number.
func (c *Config) profileOf(number int) engine.Profile {
	p := c.Profile
	p.KVTokens = c.layout().Profile.KVTokens
	if number%2 == 1 {
		p.PrefillStep, p.DecodeStep = slower(p.PrefillStep, c.Slower), slower(p.DecodeStep, c.Slower)
		p.PerPromptToken, p.PerSeq, p.PerKVToken = slower(p.PerPromptToken, c.Slower), slower(p.PerSeq, c.Slower), slower(p.PerKVToken, c.Slower)
		p.Experts = slower(p.Experts, c.Slower)
		p.PerLoadedToken = slower(p.PerLoadedToken, c.Slower)
		p.PairPicos = int64(float64(p.PairPicos) * c.Slower)
	}
	return p
}

func slower(d time.Duration, times float64) time.Duration { return time.Duration(float64(d) * times) }

// weightOf is the weight of a backend that nodes are given.
func (c *Config) weightOf(number int) float64 {
	if number%2 == 1 && !c.Unweighted {
		return 1 / c.Slower
	}
	return 1
}

// Policies returns the valid values of Config.Policy: the product's policies, then the rivals, then
// the published setups.
func Policies() []string {
	return slices.Concat(policy.PolicyNames(), rival.Names(), []string{rival.ThunderAgentName}, rival.Published())
}

// isProduct reports whether the policy is KVCA's own, and not a rival's.
func (c *Config) isProduct() bool { return slices.Contains(policy.PolicyNames(), c.Policy) }

// Validate returns all errors in the configuration, joined into one.
func (c Config) Validate() error {
	var faults []error
	want := func(ok bool, format string, args ...any) {
		if !ok {
			faults = append(faults, fmt.Errorf(format, args...))
		}
	}
	want(slices.Contains(Policies(), c.Policy), "policy: unknown %q: want one of %s", c.Policy, strings.Join(Policies(), ", "))
	want(c.Nodes >= 0 && c.Nodes <= MaxNodes, "nodes: %d: want 1 to %d", c.Nodes, MaxNodes)
	want(c.Backends >= 0 && c.Backends <= MaxBackends, "backends: %d: want 1 to %d", c.Backends, MaxBackends)
	want(c.Profile.KVTokens >= trace.UnitTokens, "profile: %d KV tokens: want at least the %d of a block", c.Profile.KVTokens, trace.UnitTokens)
	want(!c.Precise || c.isProduct(), "precise: policy %q ignores events: want one of the product's", c.Policy)
	want(c.CPUTier >= 0 && c.CPUTier <= MaxCPUTier, "cpu tier: %v: want 0 to %d", c.CPUTier, MaxCPUTier)
	want(c.Slots >= 0 && c.Slots <= MaxSlots, "slots: %d: want 0 to %d", c.Slots, MaxSlots)
	want(c.SharedTierRate == 0 || c.SharedTierRate >= 1e6 && c.CPUTier > 0 && c.Slots == 0,
		"shared tier rate: %v: want 0, or a million bytes a second or more with a CPU cache and no slots", c.SharedTierRate)
	want(!c.Precise || c.Slots == 0 && c.CPUTier == 0, "precise: only the GPU's shared cache has events here: want no slots and no CPU offloading")
	want(c.Layout == FullAttention || c.Layout > 0 && c.Layout <= SlidingWindow && c.Slots == 0,
		"layout: %d: want full attention, or a known layout without slots", c.Layout)
	want(c.Profile.States.BlockTokens == 0 || c.Profile.States.BlockTokens >= trace.UnitTokens,
		"profile: states in blocks of %d tokens: want at least the %d of the trace's unit", c.Profile.States.BlockTokens, trace.UnitTokens)
	want(c.Slower >= 0 && c.Slower <= maxSlower, "slower: %v: want 0 to %d", c.Slower, maxSlower)
	want(c.Delay >= 0 && c.Delay <= maxDelay, "delay: %v: want 0s to %v", c.Delay, maxDelay)
	want(c.Loss >= 0 && c.Loss < 1, "loss: %v: want 0 to below 1", c.Loss)
	hasFaults := slices.ContainsFunc(c.Disturb, func(d Disturbance) bool { return d.Kind.isFault() })
	want(c.MaxActive == 0 || c.MaxActive >= fleet.AutoMaxActive && c.isProduct() && !hasFaults,
		"max active: %d: want 0, or auto or more with a policy of the product, in a run whose only disturbances add or flush backends", c.MaxActive)
	want(c.SessionWait >= 0 || c.SessionWait == router.AutoSessionWait, "session wait: %v: want auto, or 0s or more", c.SessionWait)
	want(c.SessionWait <= 0 || c.isProduct() || !hasFaults, "session wait: %v: want 0s for another router's rule in a run with faults", c.SessionWait)
	want(len(c.Timeouts) == 0 || c.Policy != rival.ThunderAgentName && c.PrefillEngines == 0,
		"timeouts: clients can't leave ThunderAgent's rule or prefill engines here: want none, or another policy without them")
	for _, t := range c.Timeouts {
		want(t.After >= 0 && t.Named >= 0, "timeout %+v: want 0s or more", t)
	}
	want(c.PrefillEngines == 0 || c.PrefillEngines > 0 && c.PrefillEngines < c.Backends, "prefill engines: %d: want fewer than the %d backends", c.PrefillEngines, c.Backends)
	want(c.PrefillEngines <= 0 || c.isProduct(), "prefill engines: policy %q does not support disaggregated prefill: want one of KVCA's own, such as cost", c.Policy)
	want(c.PrefillEngines <= 0 || len(c.Disturb) == 0, "prefill engines: %d: want 0 in a run that adds backends or has faults", c.PrefillEngines)
	want(c.Router.BlockSize == 0 || c.Router.BlockSize == unitBytes, "block size: %d: want the %d bytes of the trace's unit", c.Router.BlockSize, unitBytes)
	for i := range c.Disturb {
		if err := c.Disturb[i].check(max(c.Nodes, 1), max(c.Backends, 1)); err != nil {
			faults = append(faults, fmt.Errorf("disturbance %d: %w", i, err))
		}
	}
	return errors.Join(append(faults, c.checkTenants())...)
}

// checkStages checks that each stage, if there are any, has a request.
func checkStages(t *trace.Trace) error {
	if len(t.Stages) > 0 && t.Lanes > 0 {
		return errors.New("stages in a closed loop: want one of the two")
	}
	from := 0
	for _, place := range t.Stages {
		if place <= from || place >= len(t.Sessions) {
			return fmt.Errorf("a stage begins with session %d, the one before with %d, of %d: want ascending ones", place, from, len(t.Sessions))
		}
		from = place
	}
	if len(t.Stages) > 0 && slices.ContainsFunc(t.Sessions, func(s trace.Session) bool { return len(s.Requests) == 0 }) {
		return errors.New("stages with a session of no request: want one at least")
	}
	return nil
}

// checkTrace returns an error if the trace can't be replayed.
func checkTrace(t *trace.Trace) error {
	if t == nil || t.Requests() == 0 {
		return errors.New("the trace has no requests")
	}
	if t.Lanes < 0 {
		return fmt.Errorf("%d lanes: want 1 or more, or 0 for an open loop", t.Lanes)
	}
	if err := checkStages(t); err != nil {
		return err
	}
	for i := range t.Sessions {
		for j := range t.Sessions[i].Requests {
			if after := t.Sessions[i].Requests[j].After; after < -1 || after >= j {
				return fmt.Errorf("session %d: request %d waits for request %d: want an earlier one, or -1", i, j, after)
			}
		}
	}
	return nil
}

// Bounds of Config.CPUTier and Config.Slots.
const (
	MaxCPUTier = 64
	MaxSlots   = 256
)

// tierBytesPerSecond is the speed at which an engine loads from CPU memory, unless its profile has
// one: one PCIe 5 link.
const tierBytesPerSecond = 50e9

// newEngine returns the engine of that number with an empty cache of the configured kind.
// A shared tier outlasts the restart of an engine.
func (s *simulation) newEngine(number int) *engine.Engine {
	c := &s.cfg
	e := engine.New(c.profileOf(number))
	e.ReportTokens(c.pacesStreams())
	e.UseCheckpoints(c.layout().Checkpoints)
	tierBlocks := c.tierBlocks()
	switch {
	case c.Slots > 0:
		e.UseSlots(c.Slots, tierBlocks)
	case c.SharedTierRate > 0:
		if s.tierOwner == nil {
			s.tierOwner = e
			e.Offload(tierBlocks * c.Backends)
		}
		e.ShareOffload(s.tierOwner)
		e.SetLoadRate(c.SharedTierRate)
	case tierBlocks > 0:
		e.Offload(tierBlocks)
		e.SetLoadRate(cmp.Or(c.Profile.TierBytesPerSecond, tierBytesPerSecond))
	}
	return e
}

// tierBlocks is the size of one engine's CPU tier.
func (c *Config) tierBlocks() int { return int(c.CPUTier * float64(c.layout().PoolBlocks())) }

// capacity returns what real engines report about such a cache. With full attention, they report
// that they have a CPU tier but not its size, as older vLLM does. With checkpoints, they report its
// size too, as vLLM 0.36 does, unless the tier is shared.
func (c *Config) capacity() fleet.Capacity {
	var told fleet.Capacity
	if c.Slots > 0 {
		told.Kind = fleet.Sourced[fleet.CacheKind]{Value: fleet.CacheSlots, From: fleet.FromEngine}
		told.Slots = fleet.Count(c.Slots, fleet.FromEngine)
		told.SavesSlots = c.CPUTier > 0
		return told
	}
	if c.Mirror == Unknown {
		return told
	}
	told.GPUTokens = c.Profile.KVTokens
	told.Tokens = fleet.Count(told.GPUTokens, fleet.FromEngine)
	c.layout().describe(&told)
	switch {
	case c.CPUTier == 0 || c.Mirror != Known:
	case c.Layout != FullAttention && c.SharedTierRate == 0:
		c.layout().describeTier(&told, c.tierBlocks())
	default:
		told.Kind = fleet.Sourced[fleet.CacheKind]{Value: fleet.CacheTiers, From: fleet.FromEngine}
	}
	return told
}

// Tenant holds a tenant's settings, which match the fields of the same names in the product's keys
// file.
type Tenant struct {
	// Name is unique among a run's tenants.
	Name string
	// Class is the priority class, from 0 (highest) to 9 (lowest).
	Class int
	// Weight is the tenant's fair-share weight. 0 means 1.
	Weight float64
	// ReservedPercent needs Config.MaxActive. The sum over all tenants must be below 100.
	ReservedPercent float64
	// TimePerToken is the tenant's TPOT target while lower priority classes run, or 0 for the
	// default.
	TimePerToken time.Duration
}

func (t Tenant) weight() float64 { return cmp.Or(t.Weight, 1) }

func (t Tenant) owner() sessions.Owner {
	return sessions.Owner{Tenant: sessions.NameKey(t.Name), Class: uint8(t.Class), Weight: t.weight()}
}

// tenantOf returns the tenant that sends a request.
func (s *simulation) tenantOf(j *job) Tenant {
	if len(s.cfg.Tenants) == 0 {
		return Tenant{}
	}
	for _, t := range s.cfg.Tenants {
		if t.Name == j.request.Client && t.Name != "" {
			return t
		}
	}
	return s.cfg.Tenants[j.session.number%uint64(len(s.cfg.Tenants))]
}

// checkTenants returns all errors of Config.Tenants.
func (c *Config) checkTenants() error {
	var faults []error
	names := make(map[string]bool)
	reserved := 0.0
	for _, t := range c.Tenants {
		if names[t.Name] || t.Class < 0 || t.Class >= waitlist.FlexClass || !(t.Weight >= 0 && t.ReservedPercent >= 0) {
			faults = append(faults, fmt.Errorf("tenant %+v: want a name of its own, a class of 0 to 9, and no negative weight or reserve", t))
		}
		names[t.Name] = true
		reserved += t.ReservedPercent
	}
	if reserved >= 100 || reserved > 0 && c.MaxActive == 0 {
		faults = append(faults, fmt.Errorf("tenants reserve %v %% with a max active of %d: want below 100 %%, and a max active above 0", reserved, c.MaxActive))
	}
	return errors.Join(faults...)
}

// TenantResult summarizes one tenant's successful requests.
type TenantResult struct {
	Name     string `json:"name"`
	Requests int    `json:"requests"`
	// LastToken is the time from the arrival at a gateway to the last token at the client.
	LastToken Distribution `json:"last_token_s"`
}

func (f *figures) tenantResults() (results []TenantResult) {
	for _, t := range f.sim.cfg.Tenants {
		times := f.lastTokensOf[t.Name]
		results = append(results, TenantResult{Name: t.Name, Requests: len(times), LastToken: distributionOf(times)})
	}
	return results
}
