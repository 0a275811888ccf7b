package queue

import (
	"slices"
	"strconv"
	"time"

	"kvca/router/queue/admission"
	"kvca/router/queue/waitlist"
	"kvca/state/ring"
)

// Subset selects some of a pool's engines. It is immutable.
//
// Some waiters may use only a part of their pool's engines, and engine_lists.go decides which. The scheduler treats
// such a subset as one more pool of the same group. So its waiters keep their positions in the common order, and block
// no engine that they can't use. A subset's name is never sent to other nodes.
type Subset struct {
	keys []uint64 // sorted
	// isExtra says that keys lists the selected engines, which the pool's scheduler lacks. Otherwise keys lists the
	// excluded engines.
	isExtra bool

	pool, name string
}

// Has reports whether the subset has an engine of its pool. key is ring.Key of the backend's ID.
func (s *Subset) Has(key uint64) bool {
	_, isListed := slices.BinarySearch(s.keys, key)
	return isListed == s.isExtra
}

// IsExtra reports whether the subset consists of engines that the pool's scheduler lacks. Otherwise it consists of the
// scheduler's engines that a peer can use too.
func (s *Subset) IsExtra() bool { return s.isExtra }

// NewSubset returns the pool's engines with the given keys if isExtra is true, and all its other engines otherwise. It
// sorts and retains keys, and returns nil if keys is empty. Equal subsets have the same name.
func NewSubset(pool string, keys []uint64, isExtra bool) *Subset {
	if len(keys) == 0 {
		return nil
	}
	slices.Sort(keys)
	mark := "\x00without "
	if isExtra {
		mark = "\x00only "
	}
	return &Subset{keys: keys, isExtra: isExtra, pool: pool, name: pool + mark + strconv.FormatUint(Fingerprint(keys), 16)}
}

// Fingerprint is the same for equal sets of engines' keys, in any order. It is never 0.
func Fingerprint(keys []uint64) uint64 {
	var sum uint64
	for _, key := range keys {
		sum += ring.Mix(key)
	}
	return sum | 1
}

// subsets has the subsets that are in use, by name. Nodes that lack the same engines share one.
type subsets map[string]usedSubset

type usedSubset struct {
	*Subset
	refcount int
}

// replace decrements the refcount of old, and increments the refcount of next. It returns the shared subset to use
// instead of next. Both arguments may be nil.
func (all subsets) replace(old, next *Subset) *Subset {
	if next != nil {
		if used, isKnown := all[next.name]; isKnown {
			next = used.Subset
		}
		all[next.name] = usedSubset{next, all[next.name].refcount + 1}
	}
	if old != nil {
		all[old.name] = usedSubset{old, all[old.name].refcount - 1}
		if all[old.name].refcount == 0 {
			delete(all, old.name)
		}
	}
	return next
}

// poolOf returns the pool that a name in the scheduler stands for.
func (all subsets) poolOf(name string) string {
	if s, isSubset := all[name]; isSubset {
		return s.pool
	}
	return name
}

// isExtra reports whether a name in the scheduler stands for engines that the pool's scheduler lacks.
func (all subsets) isExtra(name string) bool {
	s, isSubset := all[name]
	return isSubset && s.isExtra
}

// subsetFleet is the scheduler's view of Queue.fleet, in which subsets appear as pools. A subset has the reserves of
// its whole pool.
type subsetFleet struct{ queue *Queue }

func (f subsetFleet) AppendEngines(to []admission.Engine, name string) ([]admission.Engine, bool) {
	c := &f.queue.cluster
	if s, isSubset := c.subsets[name]; isSubset {
		return c.lists.AppendEnginesIn(to, s.pool, s.Subset)
	}
	return f.queue.fleet.AppendEngines(to, name)
}

func (f subsetFleet) Reserves(name string) []waitlist.Reserves {
	return f.queue.fleet.Reserves(f.queue.cluster.subsets.poolOf(name))
}

func (f subsetFleet) ReserveScope(name string) string {
	return f.queue.fleet.ReserveScope(f.queue.cluster.subsets.poolOf(name))
}

func (f subsetFleet) AppendChanged(to []uint64) (keys []uint64, isComplete bool) {
	if log, ok := f.queue.fleet.(admission.ChangeLog); ok {
		return log.AppendChanged(to)
	}
	return to, false
}

// ReadEngine is called only after AppendChanged was complete.
func (f subsetFleet) ReadEngine(name string, key uint64) (admission.Engine, bool) {
	return f.queue.fleet.(admission.ChangeLog).ReadEngine(f.queue.cluster.subsets.poolOf(name), key)
}

// schedule adds e to this node's scheduler, for the engines of subset s. If s is nil, e may use its whole pool.
func (c *cluster) schedule(e *entry, s *Subset, now time.Time) {
	grace := time.Hour // a local waiter is removed together with e.listed
	if e.id.Node != "" {
		grace = remoteGrace
	}
	w := e.forScheduler(c.queue.fleet.Group(e.pool), grace)
	if s != nil {
		w.Pool = s.name
		w.Room = func() int { return c.lists.RoomIn(e.pool, s, e.Size) }
	}
	c.queue.scheduler.Add(w, now)
}
