package waiting

import (
	"maps"
	"sync/atomic"
	"time"
)

// adoptions maps this node's own name of a group to the name that it has adopted from a peer. It
// has at most one entry for each model that the node has had recently. The map is copied on write.
// Only the queue writes it, under the queue's lock.
type adoptions struct {
	byOwn atomic.Pointer[map[string]adoption]
}

type adoption struct {
	model string
	until time.Time
}

// find returns the adopted name of a group, or the zero value if the group uses its own name.
func (all *adoptions) find(own string) adoption {
	if byOwn := all.byOwn.Load(); byOwn != nil {
		if a, isKnown := (*byOwn)[own]; isKnown && time.Now().Before(a.until) {
			return a
		}
	}
	return adoption{}
}

// adopt records a peer's name for a group, unless that name sorts after the current one. It extends
// the current name only by a second or more, so that the map is rarely copied.
func (all *adoptions) adopt(own string, next adoption) {
	if next.model >= own {
		return
	}
	present := all.find(own)
	if present.model != "" && (next.model > present.model || next.model == present.model && next.until.Sub(present.until) < time.Second) {
		return
	}
	byOwn := make(map[string]adoption)
	if old := all.byOwn.Load(); old != nil {
		maps.Copy(byOwn, *old)
	}
	maps.DeleteFunc(byOwn, func(_ string, a adoption) bool { return time.Now().After(a.until) })
	byOwn[own] = next
	all.byOwn.Store(&byOwn)
}

func (s queueFleet) GroupModel(pool string) (own, adopted string, until time.Time) {
	own = s.cfg.Fleet.SlotSharing(ParsePool(pool).Model).Group
	a := s.adoptions.find(own)
	return own, a.model, a.until
}

func (s queueFleet) AdoptGroupModel(pool, model string, until time.Time) {
	if shared, isServed := (*s.cfg.Fleet.SharingTable())[ParsePool(pool).Model]; isServed {
		s.adoptions.adopt(shared.Group, adoption{model, until})
	}
}
