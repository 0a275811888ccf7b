package waiting

import (
	"slices"
	"strings"

	"kvca/router/fleet"
	"kvca/router/queue"
	"kvca/router/queue/admission"
	"kvca/router/queue/room"
	"kvca/state/queuemsg"
)

// maxSubsets bounds the number of subsets whose backends a view caches.
const maxSubsets = 256

// usableEngines has the backends of a view that have the best eligibility.
type usableEngines struct {
	list     queue.EngineList
	backends []*fleet.Backend // in the order of list.Usable
	// subsets caches the results of backendsIn for a large pool. The view's lock guards it.
	subsets map[*queue.Subset][]*fleet.Backend
}

// backendsIn returns the usable backends of a pool on which the waiters of a subset may run. The
// result must not be changed.
func (l engineLists) backendsIn(p Pool, subset *queue.Subset) []*fleet.Backend {
	v := l.viewOf(p)
	u := l.usableIn(p, v)
	v.mu.Lock()
	defer v.mu.Unlock()
	backends, isKnown := u.subsets[subset]
	if isKnown {
		return backends
	}
	var others []*fleet.Backend
	for i, b := range u.backends {
		if subset.Has(u.list.Usable[i]) {
			backends = append(backends, b)
		} else {
			others = append(others, b)
		}
	}
	if subset.IsExtra() && !l.isForPlaces && l.isAuto() {
		backends = withPartners(backends, others)
	}
	// Capacity is checked on the engines that generate responses, and cache reservations on the
	// engines that cache the prompts.
	wantsPrefill := l.isForPlaces && l.cfg.Router.SplitsAll(u.backends)
	if !slices.ContainsFunc(backends, func(b *fleet.Backend) bool { return isPrefill(b) == wantsPrefill }) {
		backends = nil
	}
	if wantsPrefill {
		backends = slices.DeleteFunc(backends, func(b *fleet.Backend) bool { return !isPrefill(b) })
	}
	if v.isLarge() && len(u.subsets) < maxSubsets {
		u.subsets[subset] = backends
	}
	return backends
}

// withPartners adds the backends from others that engines need for disaggregated prefill. It adds
// prefill engines if engines has none, and decode engines if engines has only prefill engines.
// Under --max-active auto, a grant lists the engines for both parts of a request.
func withPartners(engines, others []*fleet.Backend) []*fleet.Backend {
	hasPrefill := slices.ContainsFunc(engines, isPrefill)
	hasAnswering := slices.ContainsFunc(engines, func(b *fleet.Backend) bool { return !isPrefill(b) })
	for _, b := range others {
		_, transfer := b.Role()
		if isPrefill(b) && !hasPrefill || !isPrefill(b) && transfer.Required && hasPrefill && !hasAnswering {
			engines = append(engines, b)
		}
	}
	return engines
}

func isPrefill(b *fleet.Backend) bool {
	role, _ := b.Role()
	return role == fleet.RolePrefill
}

// engineLists implements queue.EngineLists. It serves Config.SessionQueue if isForPlaces is true,
// and otherwise Config.Queue.
type engineLists struct {
	*Service
	isForPlaces bool
}

func (l engineLists) parse(name string) Pool {
	return ParsePool(strings.TrimPrefix(name, placePoolPrefix))
}

func (l engineLists) List(name string) queue.EngineList {
	p := l.parse(name)
	return l.usableIn(p, l.viewOf(p)).list
}

func (l engineLists) CanSchedule(name string, limit queuemsg.Limit) bool {
	hasLimit := limit == queuemsg.PlaceLimit && l.schedulesPlaces()
	if !l.isForPlaces {
		hasLimit = limit == l.roomLimit(l.parse(name)) && l.hasPool(name)
	}
	return hasLimit && len(l.List(name).Usable) > 0
}

func (l engineLists) AppendEnginesIn(to []admission.Engine, name string, subset *queue.Subset) (engines []admission.Engine, isLimited bool) {
	p := l.parse(name)
	if l.roomLimit(p) == 0 {
		return to, false
	}
	backends := l.backendsIn(p, subset)
	if len(backends) == 0 {
		return to, true
	}
	return l.cfg.Router.AppendModelEngines(to, p.Model, backends, p.pinAmong(backends)), true
}

// RoomIn is placeRoom for a subset. For Config.Queue it returns the capacity of the whole pool,
// because that queue asks only whether a waiter could use the capacity that an arrival would take.
func (l engineLists) RoomIn(name string, subset *queue.Subset, bytes int64) int {
	p := l.parse(name)
	if !l.isForPlaces {
		return l.room(p, room.Need{})
	}
	backends := l.backendsIn(p, subset)
	if !l.schedulesPlaces() || len(backends) > 0 && l.cfg.Router.HasPlace(p.Name(), backends, bytes) {
		return 1
	}
	return 0
}
