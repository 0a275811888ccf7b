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

// Config is one run. Zero fields take the defaults that they name.
type Config struct {
	// Policy is a policy of the product or the name of a rival, one of Policies.
	Policy string
	// Nodes are gateways, Backends engines; each 1 where 0.
	Nodes, Backends int
	// Profile is what the engines are. Its unit of the cache is set to the unit of
	// the trace, or of Layout.
	Profile engine.Profile
	// Slower is how many times as long every second engine takes for its work; 0 and 1
	// for equal ones. The product's nodes are given the backends' weights, unless
	// Unweighted.
	Slower     float64
	Unweighted bool
	// Seed decides everything that chance decides: which node a client asks, ties,
	// random policies. Same seed, same result.
	Seed uint64
	// Delay is the time between two nodes, one way; it varies by a fifth of that.
	Delay time.Duration
	// Loss is the share of frames between nodes that get lost, 0 to below 1.
	Loss float64
	// News is the least time between two writes of news from one of the product's
	// nodes to another, the product's default where 0.
	News time.Duration
	// Sharing is what the nodes of a rival tell each other.
	Sharing rival.Sharing
	// RivalCacheTokens is the size of a cache that a rival is told, 0 for the true one with its CPU tier.
	RivalCacheTokens int
	// RivalAffinityTokens is rival.Config.AffinityTokens.
	RivalAffinityTokens int
	// Router holds the product's constants. Where its BlockSize is 0, they are
	// router.DefaultConfig's. Policy, clock and randomness are the simulation's.
	Router router.Config
	// Mirror is what the product's nodes know of the sizes of caches.
	Mirror Mirror
	// Precise lets the engines publish what they hold, and the product's nodes go by
	// that in place of what they believe.
	Precise bool
	// PrefillEngines of the backends have that role; Router.Split has the rate of transfers.
	PrefillEngines int
	// NoSessions hides from the product which session a request belongs to.
	NoSessions bool
	// MaxActive and QueueWait are the product's flags of these names, for a run without faults.
	// A MaxActive of 0 means no queue, a QueueWait of 0 the order of arrival. See also fleet.AutoMaxActive.
	MaxActive int
	QueueWait time.Duration
	// Tenants take turns at the trace's sessions: the first sends the first session, and so on. Only the
	// product's queues and places tell them apart. A tenant with the name of a trace.Request.Client sends those requests. Nil is one tenant.
	Tenants []Tenant
	// SessionWait is the product's flag of this name; 0 holds no session. See also router.AutoSessionWait.
	// For ThunderAgent's rule a duration replaces the limit of 30 minutes, in a run without faults. Other rivals ignore it.
	SessionWait time.Duration
	// Timeouts take turns at the trace's sessions, as Tenants do. With nil, no client leaves, and each names ten minutes as Claude Code does.
	Timeouts []Timeout
	// Disturb is what goes wrong, or is changed, in the course of the run.
	Disturb []Disturbance
	// TTL is how long a location is believed in without use, 24 hours where 0.
	TTL time.Duration
	// CPUTier is the size of each engine's CPU tier as a multiple of its GPU cache, up to
	// MaxCPUTier; 0 for none. With Slots it holds overwritten prompts.
	CPUTier float64
	// SharedTierRate pools the CPU tiers of all engines into one KV store, which each request reads at so many bytes a
	// second. 0 keeps the tiers apart.
	SharedTierRate float64
	// Slots gives each engine so many slots in place of a shared cache, up to MaxSlots.
	Slots int
	// Layout is the model's kind of attention. Only FullAttention goes with Slots. Profile.KVTokens is the size that the engine logs at
	// its start; see EngineLayout.
	Layout Layout
	// SGLang gives LinearAttention the cache of SGLang 1.0.1 in place of the cache of vLLM 0.36. It
	// changes no other layout.
	SGLang bool
	// NoCachedTokens keeps the cached tokens out of answers, as vLLM does by default.
	NoCachedTokens bool
	// Unstreamed makes every answer come in one piece. Gateways and clients then see its first token
	// with its last.
	Unstreamed bool
	// OnAnswer, unless it is nil, is called for each request that was answered.
	OnAnswer func(Answer)
	// OnDue, unless it is nil, gets each request whose pause is over, as a load generator with a limit would. It must call send once,
	// at once or in a later call.
	OnDue func(r *trace.Request, send func())

	facts *layoutFacts // set by withDefaults
}

// Mirror is what nodes know of the sizes of their backends' caches.
type Mirror int

const (
	// Known: as where engines publish it, the mirror has the cache's size.
	Known Mirror = iota
	// Unknown: only the TTL bounds what is believed.
	Unknown
	// GPUOnly: as Known, but nothing tells of a CPU tier.
	GPUOnly
)

// What `kvca serve` takes by default.
const (
	defaultTTL           = 24 * time.Hour
	defaultMaxIndexBytes = 96 << 20
	defaultSlowStart     = 10 * time.Second
)

// Bounds of what may be asked for.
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

// profileOf is what the engine of that number is.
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

// Policies are the names that Config.Policy takes: the product's, then the
// rivals', then the names of published set-ups.
func Policies() []string {
	return slices.Concat(policy.PolicyNames(), rival.Names(), []string{rival.ThunderAgentName}, rival.Published())
}

// isProduct is whether the product itself decides, not a rival's rule.
func (c *Config) isProduct() bool { return slices.Contains(policy.PolicyNames(), c.Policy) }

// Validate returns all faults at once.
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

// checkStages wants a request in each stage, or no stages.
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

// checkTrace says why a trace can't be played, nil where it can.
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

// tierBytesPerSecond is the speed at which an engine loads from CPU memory, unless its profile has one: one PCIe 5 link.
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

// capacity is what real engines tell of such a cache. With full attention they tell that they have a CPU tier, but not how many tokens
// it holds, as older vLLM does. With checkpoints they tell its size too, as vLLM 0.36 does, unless the tier is shared.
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

// Tenant has the keys of these names in the product's keys file.
type Tenant struct {
	// Name is unique among a run's tenants.
	Name string
	// Class is 0 for first to 9 for last.
	Class int
	// Weight is 1 where 0.
	Weight float64
	// ReservedPercent needs Config.MaxActive. All tenants' together are below 100.
	ReservedPercent float64
	// TimePerToken is its goal beside later classes, or 0 for the default.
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

// checkTenants returns all faults of Config.Tenants.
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

// TenantResult is what became of one tenant's requests that had a whole answer.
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
