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

// CostConfig has the tunable constants of the cost policy. The zero value is not usable, so start from DefaultCost.
type CostConfig struct {
	// NovelFactor (k) is the cost of one novel byte, relative to one byte of queued prefill. It is above 1 because a
	// prefill also delays the requests behind it and evicts blocks that other requests would have hit. At 1, prefixes
	// scatter over the fleet. Far above 5, a long queue no longer drives requests to other backends. The default is 4.
	NovelFactor float64
	// Busy is added to NovelFactor for each request that the eligible backends are running on average, because a busy
	// fleet has no spare capacity to prefill a prompt twice. At 0, conversations give up their cache for random load
	// differences. Far above 1, they stay on overloaded backends. The default is 0.45.
	Busy float64
	// Interference is the weight of the time that running requests lose to each other, through prefill stalls and
	// slower decode steps, relative to time to first token. At 0, long responses to the same prompt concentrate on one
	// backend. Near 1, time to first token rises, because requests queue for prefill in order to join a smaller batch.
	// The default is 0.25.
	Interference float64
	// FanHalf (c) is the number of continuations per KiB that a shared prefix needs for a copy on another backend to
	// cost half. A longer prefix thus needs more requests to justify its prefill. Small values copy any prefix that
	// three conversations share. Large values keep a popular system prompt on one backend. The default is 1.
	FanHalf float64
	// Pressure is the time constant of cache pressure. The pressure of a full cache is 37 % if the block that it would
	// evict next has been idle for this long. If the time is too short, thrashing caches still get copies of prefixes.
	// If it is too long, idle caches get none. The default is 1000 s.
	Pressure time.Duration
	// Evict is the surcharge on novel bytes at full cache pressure, as a fraction of their cost. It accounts for
	// evicting blocks that other requests would have hit. At 0, conversations are placed regardless of free cache
	// space. Far above 0.25, free cache space outweighs queue lengths. The default is 0.1.
	Evict float64
	// Slow is the weight of the extra time that a slower backend needs for the request's own prefill and decode. At 0,
	// an idle slow backend is as good as an idle fast one. Far above 0.1, conversations crowd the caches of the fast
	// backends. The default is 0.05.
	Slow float64
	// CrossZone is the cost of a backend outside this node's zone, in bytes of CBR. Cross-zone traffic has a higher
	// latency and is often billed. It is only one term of the cost, so a cached prefix or a shorter queue can still
	// draw a request to another zone. At 0, zones are ignored. Above about 100 KiB, one zone's backends are driven to
	// their limit while another zone idles. It does not apply if the node or the backend has no zone. The default is 4
	// KiB.
	CrossZone float64
	// Resume is the fraction of a session's last prompt that its backend is assumed to still have cached after the
	// block map has expired it. At 0, a slightly busy backend loses a session that returns from a pause. At 1, this
	// assumption counts as much as a known match. The default is 0.25.
	Resume float64
	// Resident is the cost per byte of a backend's resident sessions. It applies to an agent that starts or has lost
	// its cache. At 0, sessions concentrate wherever the load happens to be low when they start. Far above 0.3,
	// residents outweigh queue lengths. The default is 0.1.
	Resident float64
	// Occupied is the cost for a new session of a backend that already has sessions or requests, as a multiple of the
	// cost of copying the session's cached prefix. Above 1, a shared system prompt no longer keeps a team of agents on
	// one backend while other backends idle. It has no effect while all backends have requests. The default is 1.25.
	Occupied float64
	// SlotWait is the weight of the time that a request waits for a slot in an engine's own queue, relative to the wait
	// for prefill. It applies while no backend is idle. At 0, a popular prefix overloads an engine that has few slots.
	// Far above 1, conversations give up their cache to avoid a short wait. The default is 0.5.
	SlotWait float64

	// Without is the name of one of the CostRules to leave out, in order to measure that rule's benefit. By default,
	// all rules apply.
	Without string
}

// DefaultCost returns the default constants. They perform well on all workloads of bench/lab/study, but are not the
// best for any one of them. The optimum is flat: with Interference from 0.2 to 0.4 and Busy from 0.15 to 0.45, the mean
// end-to-end latency of the recorded agents varies by about 1 %.
func DefaultCost() CostConfig {
	return CostConfig{
		NovelFactor: 4, Busy: 0.45, Interference: 0.25, FanHalf: 1, Pressure: 1000 * time.Second, Evict: 0.1,
		Slow: 0.05, CrossZone: 4096, Resume: 0.25, Resident: 0.1, Occupied: 1.25, SlotWait: 0.5,
	}
}

// Validate returns an error for the first invalid group of fields in c, or nil.
func (c *CostConfig) Validate() error {
	if !(min(c.NovelFactor, c.Evict, c.Slow) >= 0 && c.FanHalf > 0 && c.Pressure > 0) {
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

// weights returns the constants that the rules read. activeBytes is Config.ActiveBytes.
func (c *CostConfig) weights(activeBytes float64) cost.Weights {
	return cost.Weights{
		ActiveBytes: activeBytes, NovelFactor: c.NovelFactor, Busy: c.Busy, Interference: c.Interference, Without: c.Without,
		FanHalf: c.FanHalf, Evict: c.Evict, Slow: c.Slow, CrossZone: c.CrossZone, Resume: c.Resume, Resident: c.Resident,
		Occupied: c.Occupied, SlotWait: c.SlotWait,
	}
}

// costPolicy is the default policy. It collects the state of the request and the eligible backends in a cost.Input,
// from which package cost computes the costs.
type costPolicy struct{ c CostConfig }

func (costPolicy) UsesPrompt() bool { return true }

func (p costPolicy) order(o *Offer) {
	o.price(&p.c)
	o.Order.ActiveBytes = o.Prices.PerRequest
	for i, price := range o.Prices.Costs {
		o.addCandidate(i, price)
		o.Order.Candidates[i].Slowness = o.Input.Candidates[i].Slowness // only this policy uses learned speeds
	}
	if o.req.Detail {
		o.Terms = o.Prices.Terms()
	}
}

// PriceOnly fills Input and Prices as the cost policy would, but does not change the order.
func (o *Offer) PriceOnly(set *eligible.Set, held *match.Match) {
	o.set = set
	o.match = held
	o.price(&o.cfg.Cost)
}

func (o *Offer) price(c *CostConfig) {
	o.readInput(c, o.req.Estimates)
	o.Prices.Price(&o.Input)
}

// Priced reports whether Input and Prices have been computed for the current decision.
func (o *Offer) Priced() bool { return len(o.Input.Candidates) > 0 }

// residentTurns is the time constant with which an idle resident's weight decays, in multiples of the model's typical
// interval between turns. After that time, the resident counts 37 %. The decay is needed because most sessions end
// without notice.
const residentTurns = 8

// readInput fills o.Input with everything that the costs depend on.
func (o *Offer) readInput(c *CostConfig, m *fleet.Model) {
	in := &o.Input
	in.Weights = c.weights(o.cfg.ActiveBytes)
	in.Model = m.Snapshot()
	in.Request = cost.Request{Bytes: o.req.Bytes, FollowUp: o.req.Phase == cbr.FollowUp}
	in.Request.OutputTokens, in.Request.Context = o.req.ExpectedAnswer()
	in.Request.SampleTokens = o.sampleTokens(m)
	in.Prefix = o.readPrefix()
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

// readPrefix returns what is known about the beginning of the prompt.
func (o *Offer) readPrefix() cost.Prefix {
	m := o.match
	p := cost.Prefix{Longest: m.Longest, Shared: m.Shared, Sharers: m.Sharers}
	// A prefix that is still being prefilled is in use now, and the block map has no time of last use for it.
	if int64(m.Walk.Divergence*o.tables.BlockSize) >= m.Shared && m.Samples == 0 {
		// Peers rarely report that they have used a prefix again, so the block map shows only this node's share of the uses.
		p.IdleSeconds = m.Walk.Idle.Seconds() / float64(o.tables.Loads.NodeCount())
	}
	// All candidates run the same model. An engine saves a checkpoint at the end of each prompt, which its samples hit.
	p.NeedsCheckpoint = o.set.Backends[0].Described().Layout.Checkpoints && m.Samples == 0
	return p
}

// readCandidates fills Input.Candidates and LeastQueued. pressure is CostConfig.Pressure.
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
		// Use the model's own slot limit only if it is loaded, because loading may have to wait for other models.
		if f.Slotted && f.Slots > 0 && o.req.Request.FindsModelLoaded(o.set.Backends[i]) {
			c.Slots = int32(o.set.Backends[i].LimitToModel(o.req.Model, o.fleet.MaxActive(), int(f.Slots)))
			c.Slots += int32(o.fleet.OtherRequests(o.set.Backends[i], o.req.Model, o.fleet.MaxActive()))
		}
		if f.Room > 0 && c.Active > f.Room && !o.set.Backends[i].HasTiers() {
			c.Room = int32(f.Room)
		}
		c.Remote = f.Remote
		if c.Ahead() > 0 {
			// The expected response time is a fallback until the backend has been measured with all slots busy.
			answerSeconds := max(o.Input.Request.OutputTokens*o.Input.Model.StepSeconds, 1)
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

// readResidents fills Input.Residents if the request starts or continues a session.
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

// reasoningTokens is the assumed response length for a large group of samples. Such groups are mostly the rollouts of
// a reasoning model.
const reasoningTokens = 3000

// sampleTokens returns the value of cost.Request.SampleTokens. The first step of a training run is routed before any
// response has ended, so its lengths must be guessed. The guess rises from 0 to reasoningTokens as the groups grow from
// one to two samples per backend. Each copy of the prompt then serves two samples, which halves the cost of a wrong
// guess.
func (o *Offer) sampleTokens(m *fleet.Model) float64 {
	if o.match.Samples == 0 {
		return 0
	}
	q := estimate.Query{Class: o.req.Class(), Limit: o.req.MaxOutputTokens}
	if heuristic.Uses("large-groups") {
		q.Guess = reasoningTokens * min(m.GroupSize()/float64(len(o.set.Facts))-1, 1)
	}
	return m.Answers.Expected(q)
}

// livePauses determines how long another conversation counts as active after its last turn, in multiples of the pause
// before this request.
const livePauses = 4

// readSlotCaches fills Input.SlotCaches and the slot fields of Input.Session, if any eligible backend is slotted.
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

// answerTokens is the number of tokens that a response is assumed to need in a shared context window.
const answerTokens = 256

// overfills reports whether the request would overflow the context window that the slots of the eligible backend i
// share. Requests that this node did not route are assumed to be as long as this request.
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

// defaultLoadSeconds is the assumed time to load a model until that time has been measured.
const defaultLoadSeconds = 5.0

// readLoading fills Input.Loads with the model or adapter that each candidate would have to load.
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
		if maySwap && load == (cost.Load{}) {
			load = guessedLoad(b, m)
		}
		in.Loads = append(in.Loads, load)
	}
}

// guessedLoadSeconds is the loading time that is charged if it is unknown whether a backend must load the model at all.
// It breaks ties between equal backends, but is too small to outweigh a queue or a long cached prefix.
const guessedLoadSeconds = 0.01

// guessedLoad is for a backend that does not report its loaded models. It favors a backend whose last request was for
// this model, and then a backend that has not served any model.
func guessedLoad(b *fleet.Backend, m *fleet.Model) cost.Load {
	switch may, evicts := b.MaySwapModel(m); {
	case evicts:
		return cost.Load{Seconds: 2 * guessedLoadSeconds}
	case may:
		return cost.Load{Seconds: guessedLoadSeconds}
	}
	return cost.Load{}
}

// modelLoad returns what it takes to load the request's model on b.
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
	case b.HasLoaded(o.req.Model): // loaded with a different context length
		load.Evicts = chanceOfUse(o.req.Reloads[b])
	case !b.HasNoModel():
		load.Evicts = 1
	}
	return load
}

// chanceOfUse returns the probability that an adapter or a loaded model is still in use after an idle time. It decays
// exponentially, to 37 % after one minute.
func chanceOfUse(idle time.Duration) float64 { return math.Exp(-max(idle, 0).Minutes()) }

// An engine keeps a few LoRA adapters in memory, and evicts the least recently used one. It does not report which
// adapters it has, so the session table records where the cluster has sent each adapter's requests.

const (
	// defaultAdapterSeconds is the assumed time to load an adapter until that time has been measured.
	defaultAdapterSeconds = 0.25
	// maxAdapterSeconds caps the measured time, because a measurement includes the request's queueing and prefill.
	maxAdapterSeconds = 1.0
)

// adapterLoad returns what it takes to load the request's adapter on the eligible backend i.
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

// AdapterSeconds returns the expected time to load m, which must be a LoRA adapter.
func AdapterSeconds(m *fleet.Model) float64 {
	return min(m.LoadSeconds.Or(defaultAdapterSeconds), maxAdapterSeconds)
}
