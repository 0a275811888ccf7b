package plan

import (
	"fmt"
	"math"
	"strings"
)

// The share of a fleet to add.
const (
	// reserveShare covers the 11 to 17 % by which the simulator overrated busy tiers although it charged for their loads.
	reserveShare = 0.2
	// freeLoadsReserveShare covers the 35 to 40 % by which it overrated them without that.
	freeLoadsReserveShare = 0.4
)

// nameReserve sets Reserve for a set-up that has been sized.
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

// reserveSentences tells the user of the set-ups' reserves. It is nil if none has one.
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
