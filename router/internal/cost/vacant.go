package cost

// priceVacant sends a conversation that others overwrite to a backend that has room for it. Copying
// its prefix once is cheaper than computing its history in every turn. If there is none, it stays.
func priceVacant(p *Prices, costs []float64) {
	switch {
	case p.Session.LostSlot:
		p.priceVacantSlots(costs)
	case len(p.CacheBytes) > 0:
		p.priceVacantMemory(costs)
	}
}

// priceVacantSlots charges the backends whose slots other conversations use.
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

// priceVacantMemory charges the backends whose caches have no room for the session beside their residents. There it would lose
// as much before each later turn as before this one.
func (p *Prices) priceVacantMemory(costs []float64) {
	home := p.Session.Home
	if p.fillWithSession(home) <= FullUsage { // its client has changed the prompt, or the others have left
		return
	}
	repeated := p.perNovel * p.laterTurns() * float64(p.Lost())
	for i := range costs {
		if p.CacheBytes[i] == 0 || p.fillWithSession(i) > FullUsage {
			costs[i] += repeated
		}
	}
}

// fillWithSession is the part of candidate i's cache that the session would take together with the residents, or with the
// running requests if those take more. It is 0 for a cache of unknown size.
func (p *Prices) fillWithSession(i int) float64 {
	if p.CacheBytes[i] == 0 {
		return 0
	}
	c, r := &p.Candidates[i], &p.Residents[i]
	shared := float64(min(c.Held, p.Prefix.Shared))
	others := max(r.Bytes-r.Sessions*shared, float64(c.ContextBytes)-float64(c.KnownContexts)*shared, 0)
	return (float64(p.Request.Bytes) + others) / p.CacheBytes[i]
}
