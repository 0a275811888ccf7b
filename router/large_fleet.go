package router

import (
	"slices"

	"kvca/internal/admission"
	"kvca/router/internal/fleet"
	"kvca/state"
	"kvca/state/queuemsg"
)

// Reading an engine's room takes about a microsecond, and a queue wants it at each arrival and each end. On 1,000 engines it
// therefore keeps its readings, and reads only the engines whose load has changed.

// LoadChanges finds the backends whose load changes. It is not safe for concurrent use.
type LoadChanges struct {
	router  *Router
	since   uint64
	numbers []state.BackendNumber // kept for its memory
}

// WatchLoads returns the changes from this moment on.
func (r *Router) WatchLoads() *LoadChanges {
	c := &LoadChanges{router: r}
	c.each(func(*Backend) {})
	return c
}

// each visits the backends whose load has changed since the last call, some perhaps twice. It returns false if it has lost track.
func (c *LoadChanges) each(visit func(*Backend)) (isComplete bool) {
	r := c.router
	if r.tables.Search == nil {
		return false
	}
	r.fleet.Prefills.EndDue()
	c.numbers, c.since, isComplete = r.tables.Search.AppendChanged(c.numbers[:0], c.since)
	for _, number := range c.numbers {
		if b := r.fleet.ByNumber(number); b != nil {
			visit(b)
		}
	}
	return isComplete
}

// AppendKeys appends the keys of the engines whose load has changed since the last call, some perhaps twice. isComplete is false if
// others may have changed too.
func (c *LoadChanges) AppendKeys(to []uint64) (keys []uint64, isComplete bool) {
	isComplete = c.each(func(b *Backend) { to = append(to, fleet.GrantKey(b)) })
	return to, isComplete
}

// ReadEngine is AppendModelEngines for the engine with one key, without its Role. ok is false if there is no such backend.
func (r *Router) ReadEngine(key uint64, model string) (e admission.Engine, ok bool) {
	b := r.fleet.ByKey(key)
	if b == nil {
		return e, false
	}
	return r.fleet.ReadEngine(b, model, r.fleet.MaxActive()), true
}

// SlotCounter is ModelSlots for a caller that often asks about the same backends. It follows only their loads, so make a new one
// several times a second, and after a change of their health. It is not safe for concurrent use.
type SlotCounter struct {
	changes *LoadChanges
	model   string
	members []*Backend
	most    int

	// counts has those of members that sum is of. It is nil until they are counted.
	counts map[*Backend]slotCount
	sum    slotCount
}

// NewSlotCounter takes the arguments of ModelSlots, and keeps members.
func (r *Router) NewSlotCounter(model string, members []*Backend, most int) *SlotCounter {
	return &SlotCounter{changes: r.WatchLoads(), model: model, members: members, most: most}
}

// Slots returns what ModelSlots would.
func (c *SlotCounter) Slots() (slots, free int) {
	isComplete := c.changes.each(func(b *Backend) {
		if _, isCounted := c.counts[b]; isCounted {
			c.recount(b)
		}
	})
	if !isComplete || c.counts == nil {
		c.counts = make(map[*Backend]slotCount, len(c.members))
		c.sum = slotCount{}
		for b := range withSlots(&Request{Model: c.model}, c.members) {
			c.recount(b)
		}
	}
	return c.sum.slots, c.sum.free
}

func (c *SlotCounter) recount(b *Backend) {
	var count slotCount
	count.slots, count.free = c.changes.router.fleet.SlotsAndFree(b, c.model, c.most)
	c.sum.slots += count.slots - c.counts[b].slots
	c.sum.free += count.free - c.counts[b].free
	c.counts[b] = count
}

// WithFavorites returns a demand that also names the engines which routing would choose at this moment, as homes that save nothing.
// The scheduler of a large pool would else offer only those with most room, whatever their zone, speed or streams. For a
// small pool, or a policy other than cost, it returns d.
func (r *Router) WithFavorites(d *admission.Demand, req *Request, members []*Backend) *admission.Demand {
	if len(members) <= admission.MaxSmallPool || len(d.Homes) == queuemsg.MaxHomes {
		return d
	}
	p := r.openPlan(req)
	defer p.Close()
	p.Eligible.List(p.Query, members)
	next := *d
	next.Homes = slices.Clone(d.Homes)
	for _, i := range p.Favorites(queuemsg.MaxHomes - len(d.Homes)) {
		key := fleet.GrantKey(p.Eligible.Backends[i])
		if !slices.ContainsFunc(d.Homes, func(h admission.Home) bool { return h.Key == key }) {
			next.Homes = append(next.Homes, admission.Home{Key: key, Prefill: p.Match.NovelOn(i)})
		}
	}
	return &next
}
