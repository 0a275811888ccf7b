package admission

import (
	"cmp"
	"math"
	"slices"
	"time"

	"kvca/router/queue/room"
)

// MaxSmallPool is the largest number of engines for which a request looks at every engine of its pool. Only a test that
// runs in its own process may lower it, to check the rules for large pools on a few engines.
var MaxSmallPool = 32

const (
	// roomyCandidates is the number of engines of each kind that a waiter in a large pool looks at, in addition to its
	// homes.
	roomyCandidates = 8
	// anyClass is the class of a waiter that no parked waiter can keep off an engine.
	anyClass = -1
)

// pool is the set of engines that some requests may use.
type pool struct {
	engines []*Engine
	indexes map[uint64]int // in engines, by key; empty until find needs them
	// reserved has sorted lists of engine keys. The free capacity of these engines is reserved for tenants that can use
	// no other engines.
	reserved [][]uint64
	// isUnlimited says that the pool has no limit, so its requests never wait.
	isUnlimited bool

	// The rest is set only by a Scheduler.

	name string
	// readIn is the number of the last call of Schedule for which the readings are current. A large pool stays current
	// until validUntil, provided that its changed engines are read again.
	readIn     uint64
	validUntil time.Time
	// isLarge says that the pool has more than MaxSmallPool engines. The remaining fields are set only for a large
	// pool.
	isLarge bool
	// block applies to all engines of the pool. It is set only during a pass.
	block block
	kinds []engineKind
	// roomy has the lists that waiters have asked for since the whole pool was last read.
	roomy []*roomyList
	// candidates is a reusable buffer.
	candidates []*Engine
}

func poolOf(engines []Engine) *pool {
	p := &pool{engines: make([]*Engine, len(engines))}
	for i := range engines {
		p.engines[i] = &engines[i]
	}
	return p
}

func (p *pool) setEngines(engines []*Engine) {
	p.engines = engines
	clear(p.indexes)
	p.reserved = nil
	p.roomy = nil
	p.kinds = p.kinds[:0]
	p.isLarge = len(engines) > MaxSmallPool
	if !p.isLarge {
		return
	}
	for _, e := range engines {
		for _, asSplit := range [...]bool{false, true} {
			kind := engineKind{transfer: e.Transfer, isPrefill: e.Role == Prefill, asSplit: asSplit}
			if kind.has(e) && !slices.Contains(p.kinds, kind) {
				p.kinds = append(p.kinds, kind)
			}
		}
	}
}

// find returns the engine with that key, or nil.
func (p *pool) find(key uint64) *Engine {
	if i, isFound := p.indexOf(key); isFound {
		return p.engines[i]
	}
	return nil
}

func (p *pool) indexOf(key uint64) (index int, isFound bool) {
	if p.indexes == nil {
		p.indexes = make(map[uint64]int, len(p.engines))
	}
	if len(p.indexes) == 0 {
		for i, e := range p.engines {
			p.indexes[e.Key] = i
		}
	}
	index, isFound = p.indexes[key]
	return index, isFound
}

func (p *pool) isReserved(e *Engine) bool {
	return slices.ContainsFunc(p.reserved, func(keys []uint64) bool {
		_, isFound := slices.BinarySearch(keys, e.Key)
		return isFound
	})
}

// hasAnyRoom reports whether the smallest request of the highest priority would fit on any engine.
func (p *pool) hasAnyRoom() bool {
	if !p.isLarge {
		return slices.ContainsFunc(p.engines, func(e *Engine) bool { return e.isOpen(room.First) })
	}
	return slices.ContainsFunc(p.kinds, func(kind engineKind) bool {
		return !kind.isPrefill && len(p.roomyList(roomyKey{kind, anyClass, room.First}).sorted) > 0
	})
}

// candidates returns the engines that the request looks at. The result is valid until the next call. In a large pool,
// it has the request's homes, and for each engineKind the usable engines with the most free capacity.
func (r *request) candidates() []*Engine {
	p := r.pool
	if !p.isLarge {
		return p.engines
	}
	all := p.candidates[:0]
	for _, h := range r.Homes {
		if e := p.find(h.Key); e != nil && !slices.Contains(all, e) {
			all = append(all, e)
		}
	}
	class := r.class
	if r.isUrgent {
		class = anyClass
	}
	for _, kind := range p.kinds {
		if r.MaySplit || !kind.isPrefill && !kind.asSplit {
			all = r.appendRoomiest(all, p.roomyList(roomyKey{kind, class, r.Need.Priority}))
		}
	}
	p.candidates = all
	return all
}

// appendRoomiest appends the first roomyCandidates engines of l that the request may use, without duplicates.
func (r *request) appendRoomiest(to []*Engine, l *roomyList) []*Engine {
	found := 0
	for i := 0; i < len(l.sorted) && found < roomyCandidates; i++ {
		e := l.sorted[i].engine
		if !r.mayUse(e) {
			continue
		}
		found++
		if !slices.Contains(to, e) {
			to = append(to, e)
		}
	}
	return to
}

// spareSlots returns the sum of room.Engine.SpareSlots over a large pool, excluding prefill engines.
func (p *pool) spareSlots(class int, priority room.Priority) (sum int64) {
	for _, kind := range p.kinds {
		if !kind.isPrefill && !kind.asSplit {
			sum += p.roomyList(roomyKey{kind, class, priority}).spareSlots
		}
	}
	return sum
}

// roomyList returns a large pool's list for a key, and builds it at the first call.
func (p *pool) roomyList(key roomyKey) *roomyList {
	if i := slices.IndexFunc(p.roomy, func(l *roomyList) bool { return l.roomyKey == key }); i >= 0 {
		return p.roomy[i]
	}
	l := &roomyList{roomyKey: key, ratings: make([]rating, len(p.engines))}
	for i, e := range p.engines {
		r := key.rate(e)
		l.ratings[i] = r
		l.spareSlots += r.spareSlots
		if r.isListed {
			l.sorted = append(l.sorted, r)
		}
	}
	slices.SortFunc(l.sorted, roomiestFirst)
	p.roomy = append(p.roomy, l)
	return l
}

// rate updates e's position in all roomy lists. It does nothing for an engine of another pool.
func (p *pool) rate(e *Engine) {
	if len(p.roomy) == 0 {
		return
	}
	if i, isFound := p.indexOf(e.Key); isFound && p.engines[i] == e {
		for _, l := range p.roomy {
			l.replace(i, l.rate(e))
		}
	}
}

// engineKind identifies interchangeable engines. Disaggregated prefill needs one engine from each of two matching
// kinds.
type engineKind struct {
	transfer  string
	isPrefill bool
	// asSplit stands for the engines with the role Either, rated for a request whose prompt a prefill engine computes.
	asSplit bool
}

func (k engineKind) has(e *Engine) bool {
	return e.Transfer == k.transfer && (e.Role == Prefill) == k.isPrefill && (!k.asSplit || e.Role == Either)
}

// roomyKey identifies the engines of one kind, as seen by the waiters of one class and priority.
type roomyKey struct {
	kind     engineKind
	class    int
	priority room.Priority
}

// rating is what a roomyList knows of one engine.
type rating struct {
	engine *Engine
	// free is the engine's unused memory, or its free slots under a fixed --max-active.
	free, spareSlots int64
	// isListed says that the smallest request would fit, and that no parked waiter comes first.
	isListed bool
}

// rate rates e for the list with key k. It includes the pending grants that are likely to choose e.
func (k *roomyKey) rate(e *Engine) rating {
	r, smallest := rating{engine: e}, room.Need{Priority: k.priority}
	if !k.kind.has(e) {
		return r
	}
	saved := int64(notQueued)
	if k.kind.asSplit && k.priority.LeavesHeadroom() {
		saved = math.MaxInt32 // lifts the limit on pending prefill
	}
	r.isListed = !isBehind(e.parked, k.class, k.priority) && e.fits(smallest, e.likely, saved) > 0
	if e.HasSlotsOnly {
		r.free = int64(e.fits(smallest, e.likely, saved))
		return r
	}
	state := e.with(smallest, e.likely)
	r.spareSlots, _ = state.SpareSlots(smallest)
	r.free = int64(state.MemoryOrUsual()) * int64(room.Units-state.Used()) / room.Units
	return r
}

func roomiestFirst(a, b rating) int {
	if a.free != b.free {
		return cmp.Compare(b.free, a.free)
	}
	return cmp.Compare(a.engine.Key, b.engine.Key)
}

// roomyList has the engines of a large pool on which some waiters could start.
type roomyList struct {
	roomyKey
	// sorted has the listed engines, with the most free capacity first. ratings has all engines, in the order of the
	// pool.
	sorted, ratings []rating
	spareSlots      int64
}

// replace changes the rating of the pool's engine i.
func (l *roomyList) replace(i int, r rating) {
	was := l.ratings[i]
	l.ratings[i] = r
	l.spareSlots += r.spareSlots - was.spareSlots
	if was.isListed == r.isListed && was.free == r.free {
		return
	}
	if was.isListed {
		at, _ := slices.BinarySearchFunc(l.sorted, was, roomiestFirst)
		l.sorted = slices.Delete(l.sorted, at, at+1)
	}
	if r.isListed {
		at, _ := slices.BinarySearchFunc(l.sorted, r, roomiestFirst)
		l.sorted = slices.Insert(l.sorted, at, r)
	}
}
