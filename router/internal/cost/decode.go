package cost

// Every step of an engine reads all contexts in its batch. So a request with the context c that joins n
// others adds, to its own answer and to theirs,
//
//	output tokens * seconds per step and byte of context * (their contexts + n * c)
//
// A request whose context is unknown counts as one with the mean context.

// largeBatch is the mean number of running requests at which a stall counts half. Among many, a few more or
// less are chance, and would outweigh the queues and the room in the caches.
const largeBatch = 8

// decodePrices are the prices of shared and of stalled steps.
type decodePrices struct {
	perByte     float64 // of context that the request shares its steps with
	perRequest  float64 // with the mean context
	perStall    float64 // for each novel byte and running request
	meanContext float64
}

func (p *Prices) prepareDecode() {
	d := &p.decode
	d.meanContext = (float64(p.fleet.contextBytes) + p.Request.Context) / float64(p.fleet.knownContexts+1)
	d.perByte = p.Weights.Interference * p.Request.OutputTokens * p.Model.ContextShare
	d.perRequest = d.perByte * (p.Request.Context + d.meanContext)
	d.perStall = p.Weights.Interference / (1 + p.fleet.meanRunning/largeBatch)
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
	d := &p.decode
	cost := d.perRequest*float64(c.Active) + d.perByte*(float64(c.ContextBytes)-float64(c.KnownContexts)*d.meanContext)
	if running := c.Running(); running < c.Active {
		cost *= float64(running) / float64(c.Active)
	}
	return max(cost, 0) * c.Slowness // peers' batches and their loads may be a moment apart
}

// ownSteps is what a request like this one adds to sharedSteps.
func (p *Prices) ownSteps() float64 { return 2 * p.decode.perByte * p.Request.Context }

// priceStall is the pause of a backend's answers during the request's prefill.
func priceStall(p *Prices, costs []float64) {
	if p.fleet.meanRunning == 0 {
		return
	}
	for i, novel := range p.novel {
		costs[i] += p.decode.perStall * novel * float64(p.Candidates[i].Running())
	}
}
