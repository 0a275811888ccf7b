package cost

// priceOverfill keeps a request from a backend whose shared context has no room for it.
func priceOverfill(p *Prices, costs []float64) {
	for i, cache := range p.SlotCaches {
		if cache.Overfilled {
			costs[i] += failureCost
		}
	}
}

// priceVacant sends a conversation that others overwrite to a backend that has no others. Copying
// its prefix once is cheaper than computing its history in every turn. If there is none, it stays.
func priceVacant(p *Prices, costs []float64) {
	if !p.Session.LostSlot {
		return
	}
	stay := p.stay()
	addToOthers(costs, p.Session.SlotHome, stay)
	occupied := p.Weights.Occupied * (p.perNovel*float64(p.Prefix.Longest) + 2*stay)
	for i, cache := range p.SlotCaches {
		if cache.Occupied {
			costs[i] += occupied
		}
	}
}
