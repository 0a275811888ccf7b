package waiting

import (
	"math/bits"
	"slices"
	"sync"
	"time"

	"kvca/internal/admission"
	"kvca/internal/room"
	"kvca/router"
	"kvca/state/ring"
)

const (
	// maxViewAge is for how long a view of a large pool is kept, unless the fleet changes.
	maxViewAge = 250 * time.Millisecond
	// maxViews bounds the views that are kept.
	maxViews = 1024
	// A scheduler lacks many engines if more than one in fewDown is down for it.
	fewDown = 32
)

// view is a pool as this node sees it at one moment. Only the fields behind its lock change.
type view struct {
	backends         []*router.Backend
	hasSlotsPerModel bool
	// members is the same on the nodes that have the same backends in the pool, and the same kind of limit.
	members uint64
	// down has the keys of the backends that are not eligible, and downSum their sum.
	down    []uint64
	downSum uint64

	mu       sync.Mutex
	counters map[string]*router.SlotCounter // by model
	rooms    map[needClass]int
}

// needClass stands for the needs of one priority whose sizes differ by less than a factor of two.
type needClass struct {
	priority room.Priority
	sizeBits int
}

// perModelMark is added to the fingerprints of backends with slots for each model. No backend's ID has a space.
var perModelMark = ring.Key("slots per model")

func (v *view) isLarge() bool { return len(v.backends) > admission.MaxSmallPool }

// withHealth is the same on the nodes that would find the same room in the pool.
func (v *view) withHealth() uint64 { return v.members + v.downSum }

// matches reports whether a peer's fingerprint with health is that of this view. Releases up to 0.8.0 count the slots of all
// models together, and their waiters would seldom find such a backend empty if they had to schedule themselves.
func (v *view) matches(withHealth uint64) bool {
	return withHealth == v.withHealth() || v.hasSlotsPerModel && withHealth == v.withHealth()-perModelMark
}

// roomForNeed returns the result of count, which reads all engines. A large pool's view keeps it for similar needs. That is exact enough
// to tell whether a request may pass a full queue, or waiters of other pools.
func (v *view) roomForNeed(n room.Need, count func() int) int {
	if !v.isLarge() {
		return count()
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	class := needClass{n.Rank, bits.Len64(uint64(n.Prompt + n.Answer))}
	if _, isKnown := v.rooms[class]; !isKnown {
		v.rooms[class] = count()
	}
	return v.rooms[class]
}

// views keeps the views of large pools, since each request asks for its pool's several times.
type views struct {
	mu     sync.Mutex
	byPool map[Pool]*view
	// They hold until a time, or until Service.changes leaves that value.
	until   time.Time
	changes uint64
}

// viewOf returns the current view of a pool.
func (s *Service) viewOf(p Pool) *view {
	all := &s.views
	all.mu.Lock()
	defer all.mu.Unlock()
	if changes := s.changes.Load(); len(all.byPool) == 0 || changes != all.changes || time.Now().After(all.until) {
		clear(all.byPool)
		all.changes = changes
	}
	if v := all.byPool[p]; v != nil {
		return v
	}
	v := s.newView(p)
	if v.isLarge() && len(all.byPool) < maxViews {
		if len(all.byPool) == 0 {
			all.until = time.Now().Add(maxViewAge)
		}
		all.byPool[p] = v
	}
	return v
}

func (s *Service) newView(p Pool) *view {
	v := &view{backends: s.Backends(p), members: s.cfg.Fleet.Fingerprint(p.Model)}
	if v.isLarge() {
		v.counters = make(map[string]*router.SlotCounter)
		v.rooms = make(map[needClass]int)
	}
	if s.isAuto() {
		v.members = ring.Mix(v.members)
	}
	v.hasSlotsPerModel = slices.ContainsFunc(v.backends, router.HasSlotsPerModel)
	if v.hasSlotsPerModel {
		v.members += perModelMark
	}
	for _, b := range v.backends {
		if b.Eligibility() != router.Eligible {
			v.down = append(v.down, ring.Key(b.ID))
			v.downSum += ring.Key(b.ID)
		}
	}
	return v
}

// slots returns router.Router.ModelSlots of a pool's backends, as the requests of a model find them.
func (s *Service) slots(in Pool, model string) (slots, free int) {
	v, most := s.viewOf(in), s.settings.Load().MaxActive
	if !v.isLarge() {
		return s.cfg.Router.ModelSlots(model, v.backends, most)
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.counters[model] == nil {
		v.counters[model] = s.cfg.Router.NewSlotCounter(model, v.backends, most)
	}
	return v.counters[model].Slots()
}
