package cost

import "math"

const (
	// pinnedPressure is the pressure of a cache that running requests hold entirely, for a prefix that
	// no backend has. Later requests follow that prefix, so one engine would otherwise collect more
	// prefixes than it can run at once, long before its mirror is full.
	pinnedPressure = 3
	// maxLaterRequests bounds for how many requests a difference of load is believed to last.
	maxLaterRequests = 64
	// busyQueueSeconds is the queue of prompts at which a backend is half as fit for a copy.
	busyQueueSeconds = 1.0 / 3
)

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
	pinned := 0.0
	if p.Prefix.Longest == 0 && !p.Session.Agent { // agents pay for residents
		pinned = pinnedPressure
	}
	price := p.Weights.Evict * p.perNovel
	for i, novel := range p.novel {
		c := &p.Candidates[i]
		costs[i] += price * (c.Pressure + pinned*c.Pinned) * novel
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
	return p.perNovel * float64(p.Prefix.Shared-c.Held) / (1 + (1-c.Pressure)*float64(p.Prefix.Sharers-1)/half)
}

// fitForCopy is how far a copy on a candidate would pay, from 0 to 1. A cache under pressure would not keep it, and an engine
// that is behind with its prompts has no time to spare for it.
func (p *Prices) fitForCopy(c *Candidate) float64 {
	busy := busyQueueSeconds * p.Model.PrefillRate
	return (1 - c.Pressure) * busy / (busy + float64(c.Queued))
}

// priceCopy credits a copy of the known prefix with what it saves the steps of this request and of those to come, up to
// its whole cost.
func priceCopy(p *Prices, costs []float64) {
	atHolder := p.stepsAtHolder()
	if atHolder <= 0 && p.Request.SampleTokens == 0 {
		return
	}
	requests := min(float64(p.Prefix.Sharers-1), maxLaterRequests) // as many as there were
	for i, steps := range p.steps {
		c := &p.Candidates[i]
		credit := p.sampleCredit(c)
		if c.Held < p.Prefix.Shared && atHolder > 2*steps { // a smaller difference of load may not last
			gain := p.Weights.NovelFactor * requests * (atHolder - 2*steps) * p.fitForCopy(c)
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

// overwritten is the part of the conversation that a candidate will have lost when the request runs there, from 0 to 1. A
// waiting request pins no blocks in vLLM or SGLang, so the conversation keeps only the room that running requests leave. Those
// do pin a shared prefix. The part fades as the emptiest backend fills up, since the small chance of a hit is then better than none.
func (p *Prices) overwritten(c *Candidate) float64 {
	if !c.isCrowded() || c.Held <= p.Prefix.Shared {
		return 0
	}
	room := float64(c.Room)
	lacking := min(max(float64(c.Active+1)-room/FullUsage, 0), 1)
	roomElsewhere := min(max(2*(1-float64(p.fleet.leastActive)/room), 0), 1)
	return lacking * roomElsewhere
}
