package cost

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
	case p.Session.HomeBytes > 0:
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
