package policy

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"kvca/internal/heuristic"
	"kvca/router/cost"
	"kvca/router/eligible"
	"kvca/router/estimate"
	"kvca/router/fleet"
	"kvca/router/match"
	"kvca/router/query"
	"kvca/state/cbr"
	"kvca/state/session"
)

// CostConfig are the constants of the cost policy. The zero value is not
// usable: start from DefaultCost.
type CostConfig struct {
	// NovelFactor (k) is what one novel byte costs beyond one byte of load. It
	// delays everyone behind it and evicts what others would have hit. At 1
	// prefixes scatter over the fleet; far above 5 a full queue no longer
	// drives requests away. Default 4.
	NovelFactor float64
	// Busy is what one novel byte costs more for each request that the eligible backends run on
	// average: a busy fleet has no time to compute a prompt twice. At 0 conversations give up their cache
	// for chance differences of load; far above 1 they stay on overloaded backends. Default 0.45.
	Busy float64
	// Interference is how much the time counts that running requests lose to each other, against the same
	// time before a first token: by stalls during a prefill, and by slower steps. At 0 long answers behind one
	// prompt gather on one backend; near 1 first tokens come later, since requests queue for prefill to join a
	// smaller batch. Default 0.25.
	Interference float64
	// FanHalf (c) is how many continuations a KiB of shared prefix must have for a
	// copy to another backend to cost half: the more is to be computed, the more
	// must be there to make use of it. Small values copy whatever three conversations
	// share; large ones send a popular system prompt to one backend. Default 1.
	FanHalf float64
	// Pressure is the idle time of the block that a full cache would evict next
	// at which its pressure has fallen to 37 %. Too short, and caches that thrash
	// still take copies; too long, and idle ones refuse them. Default 1000 s.
	Pressure time.Duration
	// Evict is how much dearer novel work is under full pressure, since it pushes
	// out what others would have hit: a share of NovelFactor. At 0 conversations
	// settle without regard to where there is room; far above 0.25 room outweighs
	// queues. Default 0.1.
	Evict float64
	// Slow is how much of the time counts that a slower backend takes longer for the
	// request's own prefill and answer. At 0 an idle slow backend is as good as an idle fast
	// one; far above 0.1 conversations crowd the caches of the fast. Default 0.05.
	Slow float64
	// CrossZone is what a backend of another zone than the node's costs, in bytes of
	// CBR: the way there takes longer and is often paid for. It is one term among the
	// others, so a prefix or a shorter queue there still draws requests over. At 0
	// zones don't count; above some 100 KiB a zone's fleet is driven to its limit while
	// the next one idles. Where the node or a backend has no zone it counts nothing.
	// Default 4 KiB.
	CrossZone float64
	// Resume is the share of a session's last prompt that its backend is assumed to hold
	// after the block map has expired it. At 0 a slightly busy backend loses a session that
	// returns from a pause; at 1 a guess counts as much as a match. Default 0.25.
	Resume float64
	// Resident is what an agent's session pays for each byte of the sessions that live on a backend,
	// when it starts or has lost its cache. At 0 sessions gather where the load happens to be low at their start; far
	// above 0.3 they outweigh queues. Default 0.1.
	Resident float64
	// Occupied is what a new session pays on a backend that has sessions or requests, as a multiple of
	// what copying its known prefix costs. Above 1 a shared system prompt no longer keeps a
	// team on one backend while others idle. It has no effect while all have requests.
	// Default 1.25.
	Occupied float64
	// SlotWait is how much the time in an engine's own queue counts, against the same time
	// of prefill, while no backend is idle. At 0 a hot prefix fills an engine with few slots; far
	// above 1 conversations give up their cache for a short wait. Default 0.5.
	SlotWait float64

	// Without names one of CostRules that is left out, to measure what it gains. Default: none.
	Without string
}

// DefaultCost are the constants that the defaults use: good on all workloads of bench/lab/study,
// not the best on any. The optimum is flat: with Interference from 0.2 to 0.4 and Busy from 0.15
// to 0.45, the recorded agents' mean time to the last token differs by about 1 %.
func DefaultCost() CostConfig {
	return CostConfig{
		NovelFactor: 4, Busy: 0.45, Interference: 0.25, FanHalf: 1, Pressure: 1000 * time.Second, Evict: 0.1,
		Slow: 0.05, CrossZone: 4096, Resume: 0.25, Resident: 0.1, Occupied: 1.25, SlotWait: 0.5,
	}
}

// Validate returns the first fault of c, or nil.
func (c *CostConfig) Validate() error {
	if c.NovelFactor < 0 || c.FanHalf <= 0 || c.Pressure <= 0 || c.Evict < 0 || c.Slow < 0 {
		return fmt.Errorf("cost: novel factor %v, evict %v and slow %v must not be negative, fan half %v and pressure %v must be above zero",
			c.NovelFactor, c.Evict, c.Slow, c.FanHalf, c.Pressure)
	}
	if !(min(c.Resume, c.Resident, c.Occupied, c.SlotWait) >= 0) {
		return fmt.Errorf("cost: resume %v, resident %v, occupied %v and slot wait %v must not be negative", c.Resume, c.Resident, c.Occupied, c.SlotWait)
	}
	if !(min(c.Busy, c.Interference) >= 0) {
		return fmt.Errorf("cost: busy %v and interference %v must not be negative", c.Busy, c.Interference)
	}
	if !(c.CrossZone >= 0) || math.IsInf(c.CrossZone, 0) {
		return fmt.Errorf("cost: cross zone %v must be 0 or more bytes", c.CrossZone)
	}
	if c.Without != "" && !slices.Contains(CostRules(), c.Without) {
		return fmt.Errorf("cost: without %q: want one of %s", c.Without, strings.Join(CostRules(), ", "))
	}
	return nil
}

// CostRules returns the names of the rules whose sum is the cost.
func CostRules() []string { return cost.Names() }

// weights returns the constants that the rules read, with Config.ActiveBytes.
func (c *CostConfig) weights(activeBytes float64) cost.Weights {
	return cost.Weights{
		ActiveBytes: activeBytes, NovelFactor: c.NovelFactor, Busy: c.Busy, Interference: c.Interference, Without: c.Without,
		FanHalf: c.FanHalf, Evict: c.Evict, Slow: c.Slow, CrossZone: c.CrossZone, Resume: c.Resume, Resident: c.Resident,
		Occupied: c.Occupied, SlotWait: c.SlotWait,
	}
}

// costPolicy is the default. It reads what is known of the request and the eligible backends, and package
// cost prices that.
type costPolicy struct{ c CostConfig }

func (costPolicy) UsesPrompt() bool { return true }

func (p costPolicy) order(o *Offer) {
	o.price(&p.c)
	o.Order.ActiveBytes = o.Prices.PerRequest
	for i, price := range o.Prices.Costs {
		o.addCandidate(i, price)
		o.Order.Candidates[i].Slowness = o.Input.Candidates[i].Slowness // only this policy goes by learned speeds
	}
	if o.req.Detail {
		o.Terms = o.Prices.Terms()
	}
}

// PriceOnly fills Input and Prices as the cost policy would, and leaves the order as it is.
func (o *Offer) PriceOnly(set *eligible.Set, held *match.Match) {
	o.set = set
	o.match = held
	o.price(&o.cfg.Cost)
}

func (o *Offer) price(c *CostConfig) {
	o.readInput(c, o.req.Estimates)
	o.Prices.Price(&o.Input)
}

// Priced reports whether Input and Prices are those of this decision.
func (o *Offer) Priced() bool { return len(o.Input.Candidates) > 0 }

// residentTurns is after how many of a model's usual turns an idle session counts 37 % as a resident. Most
// sessions end without saying so.
const residentTurns = 8

// readInput fills input with all that the cost depends on.
func (o *Offer) readInput(c *CostConfig, m *fleet.Model) {
	in := &o.Input
	in.Weights = c.weights(o.cfg.ActiveBytes)
	in.Model = m.Snapshot()
	in.Request = cost.Request{Bytes: o.req.Bytes, FollowUp: o.req.Phase == cbr.FollowUp}
	in.Request.OutputTokens, in.Request.Context = o.req.ExpectedAnswer()
	in.Request.SampleTokens = o.sampleTokens(m)
	in.Prefix = cost.Prefix{Longest: o.match.Longest, Shared: o.match.Shared, Sharers: o.match.Sharers, IdleSeconds: o.match.Walk.Idle.Seconds()}
	in.Prefix.NeedsCheckpoint = o.set.Backends[0].Described().Layout.Checkpoints // all candidates run the same model
	in.Session = cost.Session{
		Agent: o.req.Session.Agent, Starts: o.match.Session.Starts, Continues: o.match.Session.Continues(),
		Home: o.match.Session.Backend, Expired: o.match.Session.Expired, LastBytes: o.match.Session.LastBytes,
	}
	if s := &in.Session; s.Continues && s.Expired == 0 && !o.set.Facts[s.Home].Slotted {
		s.HomeBytes = o.set.Backends[s.Home].MirrorBlocks() * int64(o.tables.BlockSize)
	}
	o.readCandidates(c.Pressure)
	o.readResidents(m)
	o.readSlotCaches(m)
	o.readLoading(m)
	in.Evicted = o.req.Place.Evicted(in.Evicted[:0], o.set.Backends, o.req.PrefillLeg, func(i int) (novel, backlog int64) {
		return o.match.NovelOn(i), in.Candidates[i].Queued
	})
}

// readCandidates fills the input's candidates, and LeastQueued. pressure is CostConfig.Pressure.
func (o *Offer) readCandidates(pressure time.Duration) {
	o.loads = o.tables.Loads.BackendLoads(o.loads[:0], o.set.Numbers)
	leastQueued := int64(math.MaxInt64)
	facts, loads, held := o.set.Facts, o.loads, o.match.Held
	stamp := fleet.PressureStamp(o.req.Now)
	candidates := slices.Grow(o.Input.Candidates[:0], len(o.set.Facts))[:len(o.set.Facts)]
	for i := range candidates {
		c, f, load := &candidates[i], &facts[i], &loads[i]
		*c = cost.Candidate{}
		c.Slowness = f.Slowness
		if b := o.set.Backends[i]; b.IsSlow() {
			c.Slowness = o.req.Estimates.SlownessOf(b, o.req.Now)
		}
		c.Held = held[i]
		c.Queued = load.Novel
		leastQueued = min(leastQueued, load.Novel)
		c.Active = f.Requests(load.Load)
		c.KnownContexts = load.Requests
		c.ContextBytes = load.ContextBytes
		c.Slots = f.Slots
		if f.Slotted && f.Slots > 0 && o.req.Request.FindsModelLoaded(o.set.Backends[i]) { // loading may have to wait for other models
			c.Slots = int32(o.set.Backends[i].LimitToModel(o.req.Model, o.fleet.MaxActive(), int(f.Slots)))
			c.Slots += int32(o.fleet.OtherRequests(o.set.Backends[i], o.req.Model, o.fleet.MaxActive()))
		}
		if f.Room > 0 && c.Active > f.Room && !o.set.Backends[i].HasTiers() {
			c.Room = int32(f.Room)
		}
		c.Remote = f.Remote
		if c.Ahead() > 0 {
			answerSeconds := max(o.Input.Request.OutputTokens*o.Input.Model.StepSeconds, 1) // until a request has waited there
			c.SecondsPerSlot = o.set.Backends[i].SlotSeconds().Or(answerSeconds / float64(f.Slots))
		}
		if f.Mirrored {
			c.Pressure = f.CachePressure()
			if !f.HasFreshPressure(stamp) {
				c.Pressure = o.fleet.Mirrors.RenewPressure(o.set.Backends[i], pressure, o.req.Now)
			}
			if b := o.set.Backends[i]; c.Pressure > 0 && o.req.Session.Agent && !b.HasTiers() {
				c.Kept = b.KeptShare()
				c.Missed = 1 - c.Kept
			}
		}
	}
	o.Input.Candidates = candidates
	o.LeastQueued = leastQueued
}

// readResidents fills the input's residents, if its session needs them.
func (o *Offer) readResidents(m *fleet.Model) {
	in := &o.Input
	in.Residents = in.Residents[:0]
	if !in.Session.Starts && !in.Session.Continues {
		return
	}
	o.residents = o.tables.Sessions.ResidentsWithin(o.residents, o.req.Session.Key, residentTurns*m.TurnInterval(), o.req.Now)
	for i := range o.set.Facts {
		var others session.Residents
		if s := o.set.Facts[i].Number; int(s) < len(o.residents) && o.residents[s].Generation == o.tables.Locations.Generation(s) {
			others = o.residents[s]
		}
		in.Residents = append(in.Residents, others)
	}
}

// sampleTokens is cost.Request.SampleTokens.
func (o *Offer) sampleTokens(m *fleet.Model) float64 {
	if !o.match.IsSample {
		return 0
	}
	return m.Answers.Expected(estimate.Query{Class: o.req.Class(), Limit: o.req.MaxOutputTokens})
}

// livePauses is for how many of this conversation's pauses another one counts as going on.
const livePauses = 4

// readSlotCaches fills what the input says of caches of slots.
func (o *Offer) readSlotCaches(m *fleet.Model) {
	in, view := &o.Input, &o.match.SlotView
	in.SlotCaches = in.SlotCaches[:0]
	if !o.set.Slotted {
		return
	}
	in.Session.LostSlot = view.Lost
	in.Session.SlotHome = view.Home
	for i := range o.set.Facts {
		var cache cost.SlotCache
		if o.set.Facts[i].Slotted {
			cache.Overfilled = o.overfills(i, m)
			cache.Occupied = view.Lost && (o.Input.Candidates[i].Active > 0 || o.match.Session.OthersSince(i, o.req.Now-livePauses*view.Pause) > 0)
		}
		in.SlotCaches = append(in.SlotCaches, cache)
	}
}

// answerTokens is the room that a request is expected to need in a context beyond its prompt.
const answerTokens = 256

// overfills reports whether the request would exceed the context that the slots of the eligible
// backend i share. Requests that this node did not route are taken to be as long as this one.
func (o *Offer) overfills(i int, m *fleet.Model) bool {
	b := o.set.Backends[i]
	context := b.Described().SharedContext.Value
	requests := o.Input.Candidates[i].Active + 1
	if context == 0 || requests == 1 {
		return false
	}
	own, ownBytes := b.SlotCache().Running()
	bytes := ownBytes + max(requests-own, 1)*o.req.Bytes
	each := float64(bytes)/float64(requests)/m.BytesPerToken() + answerTokens
	return each*float64(min(requests, int64(o.set.Facts[i].Slots))) > float64(context)
}

// defaultLoadSeconds is the time to load a model until one was measured.
const defaultLoadSeconds = 5.0

// readLoading fills what the input says of models and adapters that have to be loaded.
func (o *Offer) readLoading(m *fleet.Model) {
	in := &o.Input
	in.Loads = in.Loads[:0]
	maySwap := o.fleet.MaySwapModels() && o.req.Adapter == 0 && o.req.Work != query.WorkNone
	if !o.set.Slotted && o.req.Adapter == 0 && !maySwap {
		return
	}
	for i, b := range o.set.Backends {
		var load cost.Load
		if o.set.Facts[i].Slotted {
			load = o.modelLoad(b, m)
		} else {
			load = o.adapterLoad(i, m)
		}
		if maySwap && load == (cost.Load{}) && heuristic.Uses("last-model") {
			load = guessedLoad(b, m)
		}
		in.Loads = append(in.Loads, load)
	}
}

// guessedLoadSeconds is the price of a load that may not happen at all. It decides between equal backends, and is too small to outweigh a
// queue or a long cached prompt.
const guessedLoadSeconds = 0.01

// guessedLoad prefers the backend that has served the model last, and then one that has served none.
func guessedLoad(b *fleet.Backend, m *fleet.Model) cost.Load {
	switch may, evicts := b.MaySwapModel(m); {
	case evicts:
		return cost.Load{Seconds: 2 * guessedLoadSeconds}
	case may:
		return cost.Load{Seconds: guessedLoadSeconds}
	}
	return cost.Load{}
}

// modelLoad says what b has to load for the request.
func (o *Offer) modelLoad(b *fleet.Backend, m *fleet.Model) cost.Load {
	switch {
	case o.req.Request.FindsModelLoaded(b):
		return cost.Load{}
	case b.Described().NoAutoload:
		return cost.Load{Refuses: true}
	case o.req.Work == query.WorkNone:
		return cost.Load{}
	}
	load := cost.Load{Seconds: m.LoadSeconds.Or(defaultLoadSeconds)}
	switch {
	case b.HasLoaded(o.req.Model): // with another context
		load.Evicts = chanceOfUse(o.req.Reloads[b])
	case !b.HasNoModel():
		load.Evicts = 1
	}
	return load
}

// chanceOfUse is how likely an adapter or a context is still in use after an idle time: 37 % after a minute.
func chanceOfUse(idle time.Duration) float64 { return math.Exp(-max(idle, 0).Minutes()) }

// An engine keeps a few LoRA adapters in memory and evicts the least recently used. It does not tell
// which, so the session table remembers where the cluster has sent each.

const (
	// defaultAdapterSeconds is the time to load an adapter until one was measured.
	defaultAdapterSeconds = 0.25
	// maxAdapterSeconds bounds the measured time, which includes the request's wait and its prefill.
	maxAdapterSeconds = 1.0
)

// adapterLoad says what the eligible backend i has to load for the request's adapter.
func (o *Offer) adapterLoad(i int, m *fleet.Model) cost.Load {
	memory, tracked := o.match.Session.AdapterMemory(i)
	if !tracked || memory.Loaded {
		return cost.Load{}
	}
	load := cost.Load{Seconds: AdapterSeconds(m)}
	if memory.Full {
		load.Evicts = chanceOfUse(o.req.Now - memory.LastUse)
	}
	return load
}

// AdapterSeconds is the time to load the model as an adapter.
func AdapterSeconds(m *fleet.Model) float64 {
	return min(m.LoadSeconds.Or(defaultAdapterSeconds), maxAdapterSeconds)
}
