package kvindex

// refcounts counts the copies of a block in each tier: an engine may have several and reports each
// one's removal. The counters saturate, after which the block is removed too early.
//
//	remote 6 | ssd 6 | cpu 6 | gpu 14
type refcounts uint32

var refcountShift = [Tiers]uint{0, 14, 20, 26}

var refcountMax = [Tiers]refcounts{1<<14 - 1, 1<<6 - 1, 1<<6 - 1, 1<<6 - 1}

func (c refcounts) of(t Tier) refcounts { return c >> refcountShift[t] & refcountMax[t] }

func (c refcounts) set(t Tier, n refcounts) refcounts {
	return c&^(refcountMax[t]<<refcountShift[t]) | min(n, refcountMax[t])<<refcountShift[t]
}

// tiers has a bit for each tier with a copy.
func (c refcounts) tiers() (tiers uint8) {
	for t := range Tier(Tiers) {
		if c.of(t) > 0 {
			tiers |= 1 << t
		}
	}
	return tiers
}
