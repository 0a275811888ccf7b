package cost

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
	if p.fleet.leastActive == 0 {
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
	return max(bytes-p.Model.Forgone, 1) + evictionLoads*load.Evicts*bytes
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
