package cost

import (
	"math"
	"slices"

	"kvca/internal/heuristic"
)

// Prices holds the costs that were computed for one Input. The zero value is ready to use, and can be reused for
// further Inputs without allocating.
type Prices struct {
	// Costs has each candidate's cost, excluding its load. The node that reserves the request has more recent loads,
	// and adds Slowness * (Queued + PerRequest * Active) itself.
	Costs []float64
	// PerRequest is the load of one active request, in bytes of prefill.
	PerRequest float64

	*Input
	fleet    fleet
	perNovel float64 // the cost of one novel byte
	decode   decodePrices
	// novel has the bytes that each candidate is expected to prefill, and steps has each candidate's sharedSteps.
	novel, steps []float64
}

// fleet has aggregates over all candidates. They let a rule that does not apply skip its loop over what may be
// thousands of candidates.
type fleet struct {
	meanRunning                 float64 // running requests per candidate
	meanQueued                  float64 // queued novel bytes per active request
	leastActive                 int64
	knownContexts, contextBytes int64
	hasFull, hasPressure        bool // some candidate has no free slot; some cache is under pressure
	hasOtherSpeed, hasRemote    bool
}

// Price computes the costs of the candidates of in. The Input must not change while p is in use.
func (p *Prices) Price(in *Input) {
	p.prepare(in)
	for i := range rules {
		if rules[i].name != in.Weights.Without {
			rules[i].price(p, p.Costs)
		}
	}
}

// Terms returns each candidate's total cost, including its load, broken down by term. Call Price first.
func (p *Prices) Terms() []Terms {
	terms := make([]Terms, len(p.Candidates))
	costs := make([]float64, len(p.Candidates))
	for _, r := range rules {
		if r.name == p.Weights.Without {
			continue
		}
		clear(costs)
		r.price(p, costs)
		for i, cost := range costs {
			terms[i][r.term] += cost
		}
	}
	return terms
}

// prepare computes the values that several rules need. It initializes each cost to minus the candidate's load, because
// the rules add the load and Costs must exclude it.
func (p *Prices) prepare(in *Input) {
	p.Input = in
	p.fleet = sumUp(in.Candidates)
	p.perNovel = in.Weights.NovelFactor
	if heuristic.Uses("busy-fleet") {
		p.perNovel += in.Weights.Busy * p.fleet.meanRunning
	}
	p.prepareDecode()
	p.PerRequest = in.Weights.ActiveBytes + p.decode.perRequest

	n := len(in.Candidates)
	p.Costs = slices.Grow(p.Costs[:0], n)[:n]
	p.novel = slices.Grow(p.novel[:0], n)[:n]
	p.steps = slices.Grow(p.steps[:0], n)[:n]
	for i := range in.Candidates {
		c := &in.Candidates[i]
		p.Costs[i] = -(float64(c.Queued) + p.PerRequest*float64(c.Active)) * c.Slowness
		p.novel[i] = float64(max(in.Request.Bytes-c.Held, 0))
		p.steps[i] = 0
		if c.Active > 0 {
			p.novel[i] += p.overwritten(c) * float64(c.Held-in.Prefix.Shared)
			p.steps[i] = p.sharedSteps(c)
		}
	}
}

func sumUp(candidates []Candidate) fleet {
	f := fleet{leastActive: candidates[0].Active}
	var running, active, queued int64
	for i := range candidates {
		c := &candidates[i]
		f.leastActive = min(f.leastActive, c.Active)
		f.hasPressure = f.hasPressure || c.Pressure > 0
		f.hasOtherSpeed = f.hasOtherSpeed || c.Slowness != 1
		f.hasRemote = f.hasRemote || c.Remote
		if c.Active|c.Queued|c.KnownContexts == 0 {
			continue
		}
		running += c.Running()
		active += c.Active
		queued += c.Queued
		f.knownContexts += c.KnownContexts
		f.contextBytes += c.ContextBytes
		f.hasFull = f.hasFull || c.Ahead() > 0
	}
	f.meanRunning = float64(running) / float64(len(candidates))
	f.meanQueued = float64(queued) / float64(max(active, 1))
	return f
}

// addToOthers adds cost to all candidates except one.
func addToOthers(costs []float64, except int, cost float64) {
	for i := range costs {
		if i != except {
			costs[i] += cost
		}
	}
}

const (
	// failureCost is the cost of a backend on which the request would fail. It outweighs all other costs.
	failureCost = 1 << 30
	// evictionLoads is the cost of evicting a model or adapter that is in use, as a multiple of the loading time. The
	// evicted model has to be loaded again, which evicts another one.
	evictionLoads = 2
)

// priceQueue charges the wait for the prefill of the requests that are ahead on the backend.
func priceQueue(p *Prices, costs []float64) {
	if p.fleet.meanQueued == 0 {
		return
	}
	for i := range costs {
		c := &p.Candidates[i]
		costs[i] += float64(c.Queued) * c.Slowness
	}
}

// priceSlotWait charges the wait for a free slot, as far as it exceeds the wait that priceQueue charges. If any backend
// is idle, a second of waiting costs as much as a second of prefill, because a prefill on that backend would delay no
// other request.
func priceSlotWait(p *Prices, costs []float64) {
	if !p.fleet.hasFull {
		return
	}
	weight := p.Weights.SlotWait
	if p.fleet.leastActive == 0 {
		weight = max(weight, p.perNovel)
	}
	for i := range costs {
		c := &p.Candidates[i]
		costs[i] += weight * max(p.SlotWait(c)-float64(c.Queued)*c.Slowness, 0)
	}
}

// SlotWait returns how long the request would wait for a slot on the candidate, in bytes of prefill.
func (in *Input) SlotWait(c *Candidate) float64 {
	return float64(c.Ahead()) * c.SecondsPerSlot * in.Model.PrefillRate
}

// priceSlow charges the extra time that a slower backend needs for the request's own prefill and decode.
func priceSlow(p *Prices, costs []float64) {
	if !p.fleet.hasOtherSpeed {
		return
	}
	answer := p.Request.OutputTokens * p.Model.StepSeconds * p.Model.PrefillRate
	for i, novel := range p.novel {
		costs[i] += p.Weights.Slow * (p.Candidates[i].Slowness - 1) * (novel + answer)
	}
}

// priceLoading charges the time to load the model or the LoRA adapter.
func priceLoading(p *Prices, costs []float64) {
	for i := range p.Loads {
		costs[i] += p.Loading(i)
	}
}

// Loading returns the cost of loading the model or adapter on candidate i. The time that earlier requests have lost for
// lack of another replica is subtracted from the loading time, so a popular model spreads to another backend once that
// pays off. The cost of evicting another model is never discounted.
func (p *Prices) Loading(i int) float64 {
	load := &p.Loads[i]
	bytes := load.Seconds * p.Model.PrefillRate
	switch {
	case load.Refuses:
		return 2 * failureCost // a certain failure is worse than an overflow, which is only an estimate
	case load.Seconds == 0:
		return 0
	}
	return max(bytes-p.Model.Forgone, 1) + evictionLoads*load.Evicts*bytes
}

// priceZone charges a fixed penalty for a backend in another zone.
func priceZone(p *Prices, costs []float64) {
	if !p.fleet.hasRemote {
		return
	}
	for i := range costs {
		if p.Candidates[i].Remote {
			costs[i] += p.Weights.CrossZone
		}
	}
}

// The decode cost follows from the fact that each decode step reads the contexts of all requests in the batch. A
// request with the context length c that joins n other requests adds this much time to its own response and to their
// responses together:
//
//	output tokens * seconds per step and byte of context * (their contexts + n * c)
//
// A request whose context length is unknown counts with the mean context length.

// largeBatch is the mean number of running requests at which priceStall halves its price. Large batches differ by a few
// requests at random, and at the full price that noise would outweigh queue lengths and free cache space.
const largeBatch = 8

// decodePrices has the coefficients of the decode cost.
type decodePrices struct {
	perByte     float64 // the cost of one byte of context in the same batch
	perRequest  float64 // the cost of one other request with the mean context length
	meanContext float64
}

func (p *Prices) prepareDecode() {
	d := &p.decode
	d.meanContext = (float64(p.fleet.contextBytes) + p.Request.Context) / float64(p.fleet.knownContexts+1)
	d.perByte = p.Weights.Interference * p.Request.OutputTokens * p.Model.ContextShare
	d.perRequest = d.perByte * (p.Request.Context + d.meanContext)
}

// priceDecode charges for how much the request and the backend's other requests slow each other's decode steps. Each
// active request also costs a fixed ActiveBytes.
func priceDecode(p *Prices, costs []float64) {
	if p.fleet.meanRunning == 0 {
		return
	}
	for i, steps := range p.steps {
		c := &p.Candidates[i]
		costs[i] += p.Weights.ActiveBytes*float64(c.Active)*c.Slowness + steps
	}
}

// sharedSteps returns the cost of decoding in one batch with the candidate's running requests. Requests that wait for a
// slot are not in the batch. Requests that wait for KV cache memory count as running, because they delay the request
// about as much.
func (p *Prices) sharedSteps(c *Candidate) float64 {
	cost := p.allSteps(c)
	if running := c.Running(); running < c.Active {
		cost *= float64(running) / float64(c.Active)
	}
	return cost
}

// allSteps is like sharedSteps, but counts all of the candidate's active requests as running.
func (p *Prices) allSteps(c *Candidate) float64 {
	d := &p.decode
	cost := d.perRequest*float64(c.Active) + d.perByte*(float64(c.ContextBytes)-float64(c.KnownContexts)*d.meanContext)
	return max(cost, 0) * c.Slowness // a peer's request counts and context sums may be briefly out of sync
}

// ownSteps returns how much one more request of this size adds to sharedSteps.
func (p *Prices) ownSteps() float64 { return 2 * p.decode.perByte * p.Request.Context }

// priceStall charges for the time during which the request's prefill stalls the decoding of the backend's running
// requests.
func priceStall(p *Prices, costs []float64) {
	if p.fleet.meanRunning == 0 {
		return
	}
	price := p.Weights.Interference / (1 + p.fleet.meanRunning/largeBatch)
	for i, novel := range p.novel {
		costs[i] += price * novel * float64(p.Candidates[i].Running())
	}
}

// maxLaterRequests limits the number of future requests or turns for which a load imbalance is assumed to last.
const maxLaterRequests = 64

// pricePrefill charges for the request's novel bytes. A byte costs more than its own prefill time, because it also
// delays the requests behind it, and because a busy fleet has no spare capacity to prefill a prompt twice.
func pricePrefill(p *Prices, costs []float64) {
	for i, novel := range p.novel {
		costs[i] += p.perNovel * novel
	}
}

// priceEviction adds a surcharge for novel bytes in a cache under pressure, where they evict blocks that are still in
// use.
func priceEviction(p *Prices, costs []float64) {
	if !p.fleet.hasPressure {
		return
	}
	price := p.Weights.Evict * p.perNovel
	for i, novel := range p.novel {
		costs[i] += price * p.Candidates[i].Pressure * novel
	}
}

// pricePopular amortizes the prefill of the shared prefix over the future requests that will use it, so that a popular
// prefix is copied to more backends before queues form. It replaces what pricePrefill has charged for that prefix with
// copyCost.
func pricePopular(p *Prices, costs []float64) {
	if p.Prefix.Shared == 0 {
		return
	}
	for i := range costs {
		if c := &p.Candidates[i]; c.Held < p.Prefix.Shared {
			costs[i] -= p.perNovel*float64(p.Prefix.Shared-c.Held) - p.copyCost(c)
		}
	}
}

// copyCost returns this request's part of the cost of prefilling the shared prefix on a candidate that lacks some of
// it. The longer the prefix is, the more sharers it needs for the same discount. The discount shrinks under cache
// pressure, because the copy would soon be evicted.
func (p *Prices) copyCost(c *Candidate) float64 {
	half := max(p.Weights.FanHalf*float64(p.Prefix.Shared)/1024, 1)
	bytes := float64(p.Prefix.Shared - c.Held)
	if p.Prefix.NeedsCheckpoint && heuristic.Uses("copy-computed-twice") {
		bytes *= 2
	}
	return p.perNovel * bytes / (1 + (1-c.Pressure)*float64(p.Prefix.Sharers-1)/half)
}

// laterRequests estimates how many more requests with the shared prefix will arrive while the current load imbalance
// lasts, which is about the duration of two responses. The time since the prefix was last used serves as one sample of
// the interval between its requests.
func (p *Prices) laterRequests() float64 {
	requests := min(float64(p.Prefix.Sharers-1), maxLaterRequests)
	if lasts := 2 * p.Request.OutputTokens * p.Model.StepSeconds; lasts > 0 && p.Prefix.IdleSeconds > 0 && heuristic.Uses("copy-by-rate") {
		return min(requests, lasts/p.Prefix.IdleSeconds)
	}
	return requests
}

// priceCopy discounts a copy of the shared prefix by the decode time that later requests will save in a smaller batch.
// It also applies sampleCredit. A candidate gets the larger of the two discounts, which never exceeds the cost of the
// copy.
func priceCopy(p *Prices, costs []float64) {
	atHolder := p.stepsAtHolder()
	if atHolder <= 0 && p.Request.SampleTokens == 0 {
		return
	}
	requests := p.laterRequests()
	for i, steps := range p.steps {
		c := &p.Candidates[i]
		credit := p.sampleCredit(c)
		if c.Held < p.Prefix.Shared && atHolder > 2*steps { // a smaller imbalance may not last
			// A cache under pressure would soon evict the copy.
			gain := p.Weights.NovelFactor * requests * (atHolder - 2*steps) * (1 - c.Pressure)
			credit = max(credit, min(gain, p.copyCost(c)))
		}
		costs[i] -= credit
	}
}

// stepsAtHolder returns the lowest sharedSteps among the candidates that have the shared prefix cached, minus ownSteps.
// It returns 0 if no candidate has that prefix.
func (p *Prices) stepsAtHolder() float64 {
	shared := p.Prefix.Shared
	if shared == 0 || p.Prefix.Longest < shared {
		return 0
	}
	least := math.Inf(1)
	for i, steps := range p.steps {
		if steps < least && p.Candidates[i].Held >= shared {
			least = steps
		}
	}
	return least - p.ownSteps()
}

// sampleCredit returns the discount for spreading the samples of one prompt over several backends. All samples of a
// hard prompt get long responses, so a single engine with all of them would still be decoding after the other engines
// have finished. Copying the prompt is free if its missing part is no longer than the response, because the prefill
// then takes a small fraction of the decode time. The discount falls to 0 at twice that length.
func (p *Prices) sampleCredit(c *Candidate) float64 {
	missing := float64(p.Prefix.Longest - c.Held)
	if p.Request.SampleTokens == 0 || missing <= 0 {
		return 0
	}
	price := p.perNovel * float64(p.Prefix.Longest-max(c.Held, p.Prefix.Shared))
	if c.Held < p.Prefix.Shared {
		price += p.copyCost(c)
	}
	share := min(max(2*p.Request.SampleTokens*p.Model.BytesPerToken/missing-1, 0), 1)
	return price * share
}

// overwritten returns the fraction of the conversation's own cached text that the candidate will evict before the
// request starts to run, from 0 to 1. In vLLM and SGLang, a waiting request does not pin its blocks, so they survive
// only in the memory that the running requests leave free. The shared prefix is safe, because the running requests pin
// it. The result falls to 0 as the least loaded backend fills up too, because a small chance of a cache hit is then
// better than none.
func (p *Prices) overwritten(c *Candidate) float64 {
	if !c.isCrowded() || c.Held <= p.Prefix.Shared {
		return 0
	}
	room := float64(c.Room)
	lacking := min(max(float64(c.Active+1)-room/FullUsage, 0), 1)
	roomElsewhere := min(max(2*(1-float64(p.fleet.leastActive)/room), 0), 1)
	return lacking * roomElsewhere
}

const (
	// vacantBelow is the number of residents up to which a backend counts as vacant. It is the weight of one session
	// that has been idle for about 12 of the usual intervals between turns.
	vacantBelow = 0.2
	// A cache miss of up to 1/minLostPart of a prompt is ignored, because the end of a prompt can be missing without
	// any eviction.
	minLostPart = 16
)

// priceVacant moves a conversation that other conversations keep evicting to a vacant backend. Copying its prefix once
// is cheaper than prefilling its history again in every turn. If no backend is vacant, the conversation stays.
func priceVacant(p *Prices, costs []float64) {
	switch {
	case p.Session.LostSlot:
		p.priceVacantSlots(costs)
	case p.Session.HomeBytes > 0: // one cache for all requests, of known size
		p.priceVacantMemory(costs)
	}
}

// priceVacantSlots is priceVacant for backends that cache one prompt per slot. Leaving SlotHome, where the conversation
// has lost its slot, costs stay, so that random load differences do not move it. An occupied backend costs more than
// copying the prefix, leaving SlotHome and a random load difference together, so a vacant backend wins.
func (p *Prices) priceVacantSlots(costs []float64) {
	stay := p.loadNoise()
	addToOthers(costs, p.Session.SlotHome, stay)
	occupied := p.Weights.Occupied * (p.perNovel*float64(p.Prefix.Longest) + 2*stay)
	for i, cache := range p.SlotCaches {
		if cache.Occupied {
			costs[i] += occupied
		}
	}
}

// priceVacantMemory is priceVacant for backends with one cache for all requests. It charges the home, and every backend
// that is in use, for prefilling the evicted text again in each later turn. Free cache space is not enough to make a
// backend vacant, because its sessions grow and return from pauses. Accepting such backends made the recorded agents
// 2 % slower.
func (p *Prices) priceVacantMemory(costs []float64) {
	repeated := p.perNovel * p.laterTurns() * p.lostToResidents()
	if repeated == 0 || p.fleet.leastActive > 0 {
		return
	}
	for i := range costs {
		if i == p.Session.Home || p.Candidates[i].Active > 0 || p.Residents[i].Sessions > vacantBelow {
			costs[i] += repeated
		}
	}
}

// lostToResidents returns how many bytes of the session's last prompt the home's residents have evicted. It returns 0
// if the session fits in the cache beside them. In that case the client has changed the prompt, or the sessions that
// evicted it have left.
func (p *Prices) lostToResidents() float64 {
	s := &p.Session
	held, r := p.Candidates[s.Home].Held, &p.Residents[s.Home]
	last := min(s.LastBytes, p.Request.Bytes)
	others := r.Bytes - r.Sessions*float64(min(held, p.Prefix.Shared))
	if last-held <= last/minLostPart || r.Sessions <= vacantBelow || float64(p.Request.Bytes)+others <= FullUsage*float64(s.HomeBytes) {
		return 0
	}
	return float64(last - held)
}

// priceOverfill keeps the request away from a backend whose shared context window it would overflow.
func priceOverfill(p *Prices, costs []float64) {
	for i, cache := range p.SlotCaches {
		if cache.Overfilled {
			costs[i] += failureCost
		}
	}
}
