package waiting

import (
	"maps"
	"sync/atomic"
	"time"
)

// adoptions has the adopted names by this node's own, so it has no more entries than the node has had models of late. The map is replaced
// and never changed. Only the queue does that, under its lock.
type adoptions struct {
	byOwn atomic.Pointer[map[string]adoption]
}

type adoption struct {
	model string
	until time.Time
}

// find returns the zero value for a group that has its own name.
func (all *adoptions) find(own string) adoption {
	if byOwn := all.byOwn.Load(); byOwn != nil {
		if a, isKnown := (*byOwn)[own]; isKnown && time.Now().Before(a.until) {
			return a
		}
	}
	return adoption{}
}

// adopt ignores a model that sorts behind the present one. It prolongs that one by a second or more, so that the map is seldom copied.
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
