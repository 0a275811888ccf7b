package plan

import (
	"fmt"
	"math"
	"strings"
)

// These are the fractions of a fleet to add as spare capacity.
const (
	// reserveShare covers the 11 to 17 % by which the simulator overrated fleets with busy CPU
	// tiers when it included the cost of loads.
	reserveShare = 0.2
	// freeLoadsReserveShare covers the 35 to 40 % by which it overrated them without that cost.
	freeLoadsReserveShare = 0.4
)

// nameReserve sets Reserve for a setup that has been sized.
//
// Real fleets that rely on a busy CPU tier served less than their simulations: see make gpu-fleet.
func (u *Setup) nameReserve() {
	size := u.Needed + u.Useful
	if size == 0 || u.find(size).TierHitRate < busyTierShare {
		return
	}
	share := reserveShare
	if u.config.Profile.PerLoadedToken == 0 {
		share = freeLoadsReserveShare
	}
	u.Reserve = int(math.Ceil(share * float64(size)))
}

// reserveSentences returns the message about the setups' spare capacity, or nil if none needs any.
func (p *Plan) reserveSentences() []string {
	var reserves []string
	for _, u := range p.Setups {
		if u.Reserve > 0 {
			reserves = append(reserves, fmt.Sprintf("%s for %q", engines(u.Reserve), u.Name))
		}
	}
	if reserves == nil {
		return nil
	}
	return []string{"Real fleets with heavily used CPU offloading were slower than simulated ones, so add spare capacity: " + strings.Join(reserves, "; ") + "."}
}
