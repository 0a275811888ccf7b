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
	p.perNovel = in.Weights.NovelFactor + in.Weights.Busy*p.fleet.meanRunning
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
		f.hasPressure = f.hasPressure || c.Pressure+c.Pinned > 0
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
