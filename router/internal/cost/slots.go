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
	if p.Session.Slot != SlotLost {
		return
	}
	stay := min(p.Weights.Move, float64(p.Request.Bytes))
	addToOthers(costs, p.Session.SlotHome, stay)
	occupied := p.Weights.Occupied * (p.perNovel*float64(p.Prefix.Longest) + p.Weights.Move + stay)
	for i, cache := range p.SlotCaches {
		if cache.Slotted && (p.Candidates[i].Active > 0 || cache.Others > 0) {
			costs[i] += occupied
		}
	}
}

// priceOverwrite charges a first turn for the conversations that it would compete with, as if
// each had as much to lose as itself. Short questions about one document thus stay together.
func priceOverwrite(p *Prices, costs []float64) {
	if p.Session.Slot != SlotNeeded {
		return
	}
	each := p.perNovel * float64(max(p.Request.Bytes-p.Prefix.Longest, 0))
	for i, cache := range p.SlotCaches {
		c := &p.Candidates[i]
		costs[i] += each * c.Slowness * float64(cache.Others) / float64(max(c.Slots, 1))
	}
}

// unseenRequest is what a request weighs more that is booked between this decision and its reservation. For a
// first turn on caches of slots that is the whole prompt, since such a request takes the slot with the prefix.
func (p *Prices) unseenRequest() float64 {
	if p.Session.Slot != SlotNeeded {
		return 0
	}
	return p.perNovel * float64(p.Request.Bytes)
}
