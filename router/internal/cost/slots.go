package cost

// priceOverfill keeps a request from a backend whose shared context has no room for it.
func priceOverfill(p *Prices, costs []float64) {
	for i, cache := range p.SlotCaches {
		if cache.Overfilled {
			costs[i] += failureCost
		}
	}
}
