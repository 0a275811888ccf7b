package cost

import (
	"math"
	"slices"

	"kvca/internal/heuristic"
)

// Prices are the costs of one Input. The zero value is ready, and may be used for one Input after another
// without allocating.
type Prices struct {
	// Costs has each candidate's cost beyond its load. Whoever books the request adds the load of that moment:
	// Slowness times the novel-block load and PerRequest for each active request.
	Costs      []float64
	PerRequest float64

	*Input
	fleet    fleet
	perNovel float64 // the price of a novel byte
	decode   decodePrices
	// novel has what each candidate has to compute of the prompt, and steps its sharedSteps.
	novel, steps []float64
}

// fleet sums up the candidates. With it, most rules need no pass over thousands of them.
type fleet struct {
	meanRunning                 float64 // requests on a candidate
	meanQueued                  float64 // novel bytes of an active request that are still to be computed
	leastActive                 int64
	knownContexts, contextBytes int64
	hasFull, hasPressure        bool // has no free slot; is short of room
	hasOtherSpeed, hasRemote    bool
}

// Price prices the candidates of in, which must not change while p is in use.
func (p *Prices) Price(in *Input) {
	p.prepare(in)
	for i := range rules {
		if rules[i].name != in.Weights.Without {
			rules[i].price(p, p.Costs)
		}
	}
}

// Terms returns the whole cost of each candidate, with its load, by terms. Call Price first.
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

// prepare works out what several rules need. Costs start below 0 by the load, which the rules add again.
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

// addToOthers makes all candidates but one dearer.
func addToOthers(costs []float64, except int, cost float64) {
	for i := range costs {
		if i != except {
			costs[i] += cost
		}
	}
}

const (
	// failureCost outweighs all else for a backend on which the request would fail.
	failureCost = 1 << 30
	// evictionLoads is how many further loads it costs to evict a model or an adapter that is in use: it comes
	// back, and evicts the next.
	evictionLoads = 2
)

// priceQueue is the wait for the prompts that a backend has to compute first.
func priceQueue(p *Prices, costs []float64) {
	if p.fleet.meanQueued == 0 {
		return
	}
	for i := range costs {
		c := &p.Candidates[i]
		costs[i] += float64(c.Queued) * c.Slowness
	}
}

// priceSlotWait is the wait for a slot, as far as it is longer than that for the prompts ahead. Beside an idle backend,
// where a prefill delays no other request, a second of waiting costs as much as a second of prefill.
func priceSlotWait(p *Prices, costs []float64) {
	if !p.fleet.hasFull {
		return
	}
	weight := p.Weights.SlotWait
	if p.fleet.leastActive == 0 && heuristic.Uses("slot-beside-idle") {
		weight = max(weight, p.perNovel)
	}
	for i := range costs {
		c := &p.Candidates[i]
		costs[i] += weight * max(p.SlotWait(c)-float64(c.Queued)*c.Slowness, 0)
	}
}

// SlotWait is how long the request would wait for a slot of the candidate.
func (in *Input) SlotWait(c *Candidate) float64 {
	return float64(c.Ahead()) * c.SecondsPerSlot * in.Model.PrefillRate
}

// priceSlow is the time that a slower backend takes longer for the request's own prefill and answer.
func priceSlow(p *Prices, costs []float64) {
	if !p.fleet.hasOtherSpeed {
		return
	}
	answer := p.Request.OutputTokens * p.Model.StepSeconds * p.Model.PrefillRate
	for i, novel := range p.novel {
		costs[i] += p.Weights.Slow * (p.Candidates[i].Slowness - 1) * (novel + answer)
	}
}

// priceLoading is the time to load the model or the adapter.
func priceLoading(p *Prices, costs []float64) {
	for i := range p.Loads {
		costs[i] += p.Loading(i)
	}
}

// Loading is the price of what candidate i has to load. A load is discounted by what requests have lost without
// it, so a hot model spreads once that pays. What it evicts is never discounted.
func (p *Prices) Loading(i int) float64 {
	load := &p.Loads[i]
	bytes := load.Seconds * p.Model.PrefillRate
	switch {
	case load.Refuses:
		return 2 * failureCost // an overfilled context is only an estimate
	case load.Seconds == 0:
		return 0
	}
	discount := p.Model.Forgone
	if !heuristic.Uses("load-discount") {
		discount = 0
	}
	return max(bytes-discount, 1) + evictionLoads*load.Evicts*bytes
}

// priceZone is the way to another zone.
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

// Every step of an engine reads all contexts in its batch. So a request with the context c that joins n
// others adds, to its own answer and to theirs,
//
//	output tokens * seconds per step and byte of context * (their contexts + n * c)
//
// A request whose context is unknown counts as one with the mean context.

// largeBatch is the mean number of running requests at which a stall counts half. Among many, a few more or
// less are chance, and would outweigh the queues and the room in the caches.
const largeBatch = 8

// decodePrices are the prices of shared steps.
type decodePrices struct {
	perByte     float64 // of context that the request shares its steps with
	perRequest  float64 // with the mean context
	meanContext float64
}

func (p *Prices) prepareDecode() {
	d := &p.decode
	d.meanContext = (float64(p.fleet.contextBytes) + p.Request.Context) / float64(p.fleet.knownContexts+1)
	d.perByte = p.Weights.Interference * p.Request.OutputTokens * p.Model.ContextShare
	d.perRequest = d.perByte * (p.Request.Context + d.meanContext)
}

// priceDecode is by how much the request and a backend's other requests slow each other's steps. Each of them
// weighs ActiveBytes at least.
func priceDecode(p *Prices, costs []float64) {
	if p.fleet.meanRunning == 0 {
		return
	}
	for i, steps := range p.steps {
		c := &p.Candidates[i]
		costs[i] += p.Weights.ActiveBytes*float64(c.Active)*c.Slowness + steps
	}
}

// sharedSteps is what sharing steps on a candidate costs. Requests that wait for a slot are not in its batch.
// Those that wait for room in its cache delay the request about as much as running ones, and count as such.
func (p *Prices) sharedSteps(c *Candidate) float64 {
	cost := p.allSteps(c)
	if running := c.Running(); running < c.Active {
		cost *= float64(running) / float64(c.Active)
	}
	return cost
}

// allSteps is sharedSteps if all of the candidate's requests ran at once.
func (p *Prices) allSteps(c *Candidate) float64 {
	d := &p.decode
	cost := d.perRequest*float64(c.Active) + d.perByte*(float64(c.ContextBytes)-float64(c.KnownContexts)*d.meanContext)
	return max(cost, 0) * c.Slowness // peers' batches and their loads may be a moment apart
}

// ownSteps is what a request like this one adds to sharedSteps.
func (p *Prices) ownSteps() float64 { return 2 * p.decode.perByte * p.Request.Context }

// priceStall is the pause of a backend's answers during the request's prefill.
func priceStall(p *Prices, costs []float64) {
	if p.fleet.meanRunning == 0 {
		return
	}
	price := p.Weights.Interference
	if heuristic.Uses("large-batch") {
		price /= 1 + p.fleet.meanRunning/largeBatch
	}
	for i, novel := range p.novel {
		costs[i] += price * novel * float64(p.Candidates[i].Running())
	}
}

// maxLaterRequests bounds for how many requests a difference of load is believed to last.
const maxLaterRequests = 64

// pricePrefill is the request's novel work. It delays those behind it too, and a busy fleet has no time to compute a
// prompt twice. The price of a byte stands for both.
func pricePrefill(p *Prices, costs []float64) {
	for i, novel := range p.novel {
		costs[i] += p.perNovel * novel
	}
}

// priceEviction makes novel work dearer in a cache that is short of room.
func priceEviction(p *Prices, costs []float64) {
	if !p.fleet.hasPressure {
		return
	}
	price := p.Weights.Evict * p.perNovel
	for i, novel := range p.novel {
		costs[i] += price * p.Candidates[i].Pressure * novel
	}
}

// pricePopular divides the cost of the shared prefix between the requests to come, so that it spreads before queues form.
// The longer it is, the more continuations it takes. A cache under pressure would not keep the copy.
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

// copyCost is the request's part of computing the shared prefix on a candidate that lacks some of it.
func (p *Prices) copyCost(c *Candidate) float64 {
	half := max(p.Weights.FanHalf*float64(p.Prefix.Shared)/1024, 1)
	bytes := float64(p.Prefix.Shared - c.Held)
	if p.Prefix.NeedsCheckpoint && heuristic.Uses("copy-computed-twice") {
		bytes *= 2
	}
	return p.perNovel * bytes / (1 + (1-c.Pressure)*float64(p.Prefix.Sharers-1)/half)
}

// laterRequests estimates how many more requests with the shared prefix arrive while the current difference in load lasts. That is about
// as long as one response takes. The time since the prefix was last used is one sample of the interval between its requests.
func (p *Prices) laterRequests() float64 {
	requests := min(float64(p.Prefix.Sharers-1), maxLaterRequests)
	if lasts := p.Request.OutputTokens * p.Model.StepSeconds; lasts > 0 && p.Prefix.IdleSeconds > 0 && heuristic.Uses("copy-by-rate") {
		return min(requests, lasts/p.Prefix.IdleSeconds)
	}
	return requests
}

// priceCopy credits a copy of the known prefix with what it saves the steps of this request and of those to come, up to
// its whole cost.
func priceCopy(p *Prices, costs []float64) {
	atHolder := p.stepsAtHolder()
	if atHolder <= 0 && p.Request.SampleTokens == 0 {
		return
	}
	requests := p.laterRequests()
	for i, steps := range p.steps {
		c := &p.Candidates[i]
		credit := p.sampleCredit(c)
		if c.Held < p.Prefix.Shared && atHolder > 2*steps { // a smaller difference of load may not last
			gain := p.Weights.NovelFactor * requests * (atHolder - 2*steps) * (1 - c.Pressure) // a full cache would not keep the copy
			credit = max(credit, min(gain, p.copyCost(c)))
		}
		costs[i] -= credit
	}
}

// stepsAtHolder is the least sharedSteps, less the request's own, where the shared prefix is cached. It is 0 if it is nowhere.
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

// sampleCredit is what it is worth to part the samples of one prompt. A hard prompt has long answers in all of them, and
// their engine would work alone at the end. A prompt that is no longer than its answer takes a small part of that time, so its
// copy is free. From twice that length on it has its full price.
func (p *Prices) sampleCredit(c *Candidate) float64 {
	missing := float64(p.Prefix.Longest - c.Held)
	if p.Request.SampleTokens == 0 || missing <= 0 || !heuristic.Uses("spread-samples") {
		return 0
	}
	price := p.perNovel * float64(p.Prefix.Longest-max(c.Held, p.Prefix.Shared))
	if c.Held < p.Prefix.Shared {
		price += p.copyCost(c)
	}
	share := min(max(2*p.Request.SampleTokens*p.Model.BytesPerToken/missing-1, 0), 1)
	return price * share
}

// overwritten is the part of the conversation that a candidate will have lost when the request runs there, from 0 to 1. A
// waiting request pins no blocks in vLLM or SGLang, so the conversation keeps only the room that running requests leave. Those
// do pin a shared prefix. The part fades as the emptiest backend fills up, since the small chance of a hit is then better than none.
func (p *Prices) overwritten(c *Candidate) float64 {
	if !c.isCrowded() || c.Held <= p.Prefix.Shared || !heuristic.Uses("crowded-cache") {
		return 0
	}
	room := float64(c.Room)
	lacking := min(max(float64(c.Active+1)-room/FullUsage, 0), 1)
	roomElsewhere := min(max(2*(1-float64(p.fleet.leastActive)/room), 0), 1)
	return lacking * roomElsewhere
}

const (
	// vacantBelow is how many resident sessions count as none: one that has been idle for a dozen turns.
	vacantBelow = 0.2
	// The end of a prompt may be missing without an eviction, so a loss of one part in minLostPart counts as none.
	minLostPart = 16
)

// priceVacant sends a conversation that others overwrite to a backend that has no others. Copying
// its prefix once is cheaper than computing its history in every turn. If there is none, it stays.
func priceVacant(p *Prices, costs []float64) {
	switch {
	case p.Session.LostSlot:
		p.priceVacantSlots(costs)
	case p.Session.HomeBytes > 0 && heuristic.Uses("vacant-memory"): // the home has one cache for all requests, which holds that much
		p.priceVacantMemory(costs)
	}
}

// priceVacantSlots charges the backends whose slots other conversations use. SlotHome is the one where this conversation has lost its
// slot. stay is the largest difference of loads that chance explains, and leaving SlotHome costs that much. Occupied slots cost more than
// copying the prefix, leaving, and such a difference together, so that a vacant backend wins.
func (p *Prices) priceVacantSlots(costs []float64) {
	stay := p.stay()
	addToOthers(costs, p.Session.SlotHome, stay)
	occupied := p.Weights.Occupied * (p.perNovel*float64(p.Prefix.Longest) + 2*stay)
	for i, cache := range p.SlotCaches {
		if cache.Occupied {
			costs[i] += occupied
		}
	}
}

// priceVacantMemory charges the backends in use with what the session has lost, for each later turn. Mere room in a cache is not
// enough: the recorded agents would take 2 % longer, since the sessions there grow and come back from pauses.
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

// lostToResidents is how much of its last prompt the session has lost, if it does not fit its cache beside the residents. Otherwise
// its client has changed the prompt, or the others have left.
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

// priceOverfill keeps a request from a backend whose shared context has no room for it.
func priceOverfill(p *Prices, costs []float64) {
	for i, cache := range p.SlotCaches {
		if cache.Overfilled {
			costs[i] += failureCost
		}
	}
}
