package cost

import "slices"

// Prices are the costs of one Input. The zero value is ready, and may be used for one Input after another
// without allocating.
type Prices struct {
	// Costs has each candidate's cost beyond its load. Whoever books the request adds the load of that moment:
	// Slowness times the novel-block load and PerRequest for each active request.
	Costs      []float64
	PerRequest float64

	*Input
	meanRunning float64 // requests on a candidate
	perNovel    float64 // the price of a novel byte
	decode      decodePrices
	discount    discount
}

// Price prices the candidates of in, which must not change while p is in use.
func (p *Prices) Price(in *Input) {
	p.prepare(in)
	p.Costs = slices.Grow(p.Costs[:0], len(in.Candidates))[:len(in.Candidates)]
	clear(p.Costs)
	for i := range rules {
		rules[i].price(p, p.Costs)
	}
	p.subtractLoads()
}

// Terms returns the whole cost of each candidate, with its load, by terms. Call Price first.
func (p *Prices) Terms() []Terms {
	terms := make([]Terms, len(p.Candidates))
	costs := make([]float64, len(p.Candidates))
	for _, r := range rules {
		clear(costs)
		r.price(p, costs)
		for i, cost := range costs {
			terms[i][r.term] += cost
		}
	}
	return terms
}

// prepare works out what several rules need.
func (p *Prices) prepare(in *Input) {
	p.Input = in
	var running, contexts, contextBytes int64
	for i := range in.Candidates {
		c := &in.Candidates[i]
		running += c.Running()
		contexts += c.KnownContexts
		contextBytes += c.ContextBytes
	}
	p.meanRunning = float64(running) / float64(len(in.Candidates))
	p.perNovel = in.Weights.NovelFactor + in.Weights.Busy*p.meanRunning
	p.prepareDecode(contexts, contextBytes)
	p.discount.known = [MaxPressure + 1]bool{}
}

// subtractLoads takes the loads that the rules have seen out of Costs.
func (p *Prices) subtractLoads() {
	p.PerRequest = p.Weights.ActiveBytes + p.decode.perRequest
	unseen := p.unseenRequest()
	p.PerRequest += unseen
	most := 0.0
	for i := range p.Candidates {
		c := &p.Candidates[i]
		p.Costs[i] -= (float64(c.Queued) + p.PerRequest*float64(c.Active)) * c.Slowness
		most = max(most, unseen*c.Slowness*float64(c.Active))
	}
	for i := range p.Costs {
		p.Costs[i] += most
	}
}

// novel is what the candidate has to compute of the prompt.
func (p *Prices) novel(c *Candidate) float64 { return float64(max(p.Request.Bytes-c.Held, 0)) }

// addToOthers makes all candidates but one dearer.
func addToOthers(costs []float64, except int, cost float64) {
	for i := range costs {
		if i != except {
			costs[i] += cost
		}
	}
}
