package waitlist

import (
	"math"
	"slices"
)

// maxReserveUses bounds the reserveUse values that a group caches. There is one for each ReserveTable and number of
// slots.
const maxReserveUses = 64

// Reserves describes the slots of one model that are reserved for particular tenants. Several Reserves can apply to one
// pool. In such a list, the first element belongs to the pool's own model.
type Reserves struct {
	// Slots is the model's number of slots, and Free is the number that no request holds.
	Slots, Free int
	// Unbooked is the number of admitted requests that are about to take free slots. Each is assumed to be as large as
	// the next waiter.
	Unbooked int
	// Percent is each tenant's reserved percentage of Slots.
	Percent map[string]float64
	// Nested says that the pool can also use other slots than these. An example is an adapter that is loaded on half of
	// a base model's engines. Nested reserves stop no request by themselves. Instead, their unused slots are added to
	// the pool's other Reserves.
	Nested bool
	// Engines has the sorted keys of the engines that have these Nested slots. Only the scheduler reads it.
	Engines []uint64
	// Pinned says that the pool is restricted to these Nested slots, so that these reserves do stop its requests.
	Pinned bool
	// Apart names the groups that count a tenant's slots on other models. Those slots do not use up these reserves.
	// List.SetApart must be called for Apart to take effect.
	Apart []string

	apart map[string]int // the slots in those groups, by tenant
	table *ReserveTable  // nil unless the value comes from ReserveTable.Reserves
}

// ReserveTable has each tenant's reserved percentage. It is immutable, so a List can cache sums for it. For Reserves
// that are not from a table, the List recalculates those sums on every Walk.
type ReserveTable struct {
	percent map[string]float64
	sum     float64
}

// NewReserveTable returns a table that takes ownership of percent.
func NewReserveTable(percent map[string]float64) *ReserveTable {
	t := &ReserveTable{percent: percent}
	for _, p := range percent {
		t.sum += p
	}
	return t
}

// Reserves applies the table to a model with the given numbers of slots and free slots.
func (t *ReserveTable) Reserves(slots, free int) Reserves {
	return Reserves{Slots: slots, Free: free, Percent: t.percent, table: t}
}

// Of returns the number of slots that are reserved for a tenant, rounded up.
func (r Reserves) Of(tenant string) int { return roundUp(r.slotsOf(r.Percent[tenant])) }

// Exceeds reports whether a tenant is below its reserve if it holds the given number of the group's slots.
func (r Reserves) Exceeds(tenant string, slots int) bool { return r.used(tenant, slots) < r.Of(tenant) }

func (r Reserves) used(tenant string, slots int) int { return max(slots-r.apart[tenant], 0) }

// SetApart returns r, completed with the slots that tenants currently hold in the groups r.Apart.
func (l *List) SetApart(r Reserves) Reserves {
	for _, name := range r.Apart {
		g := l.groups[name]
		if g == nil {
			continue
		}
		if r.apart == nil {
			r.apart = make(map[string]int)
			r.table = nil // the table's cached sums don't subtract those slots
		}
		for tenant, h := range g.holdings {
			r.apart[tenant] += h.slots
		}
	}
	return r
}

func (r Reserves) slotsOf(percent float64) float64 { return percent * float64(r.Slots) / 100 }

func roundUp(slots float64) int {
	const rounding = 1e-9 // 8.8 % of 375 is 33, and a little more in floating point
	return int(math.Ceil(slots - rounding))
}

// reserveKey identifies Reserves, ignoring their number of free slots.
type reserveKey struct {
	table *ReserveTable
	slots int
}

func (r Reserves) key() reserveKey { return reserveKey{r.table, r.Slots} }

// reserveUse sums up how much of some Reserves the tenants are using.
type reserveUse struct {
	reserves Reserves
	unused   float64 // slots, not rounded
	held     int     // whole slots
}

func newReserveUse(r Reserves) *reserveUse {
	table := r.table
	if table == nil {
		table = NewReserveTable(r.Percent)
	}
	return &reserveUse{reserves: r, unused: r.slotsOf(table.sum)}
}

// change records that a tenant's number of slots has changed.
func (u *reserveUse) change(tenant string, from, to int) {
	exact := u.reserves.slotsOf(u.reserves.Percent[tenant])
	u.unused -= min(float64(to), exact) - min(float64(from), exact)
	u.held += min(to, roundUp(exact)) - min(from, roundUp(exact))
}

// kept returns how many slots must stay free for these reserves, plus nested further slots. Only the sum is rounded up.
// One slot always stays unreserved, or rounding could lock all other tenants out of a small fleet.
func (u *reserveUse) kept(nested float64) int {
	const drift = 1e-6 // the rounding error of a sum that has been changed billions of times
	return max(min(roundUp(u.unused+nested-drift), u.reserves.Slots-1-u.held), 0)
}

func (g *group) useOf(r Reserves) *reserveUse {
	if use := g.inUse[r.key()]; use != nil {
		return use
	}
	use := newReserveUse(r)
	for tenant, h := range g.holdings {
		use.change(tenant, 0, r.used(tenant, h.slots))
	}
	if r.table != nil {
		if g.inUse == nil || len(g.inUse) == maxReserveUses {
			g.inUse = make(map[reserveKey]*reserveUse)
		}
		g.inUse[r.key()] = use
	}
	return use
}

// Kept returns how many of r's slots must stay free for the tenants that are not using their reserves in a group.
func (l *List) Kept(group string, r Reserves) int {
	if g := l.groups[group]; g != nil {
		return g.useOf(r).kept(0)
	}
	return newReserveUse(r).kept(0)
}

// reserveBar decides which tenants may take a free slot of a pool. The zero value allows all tenants.
type reserveBar struct {
	own   Reserves   // the reserves of the pool's own model
	tight []Reserves // the reserves that leave no free slot to other tenants
}

// barOf returns the bar for a request that takes the given number of slots.
func (g *group) barOf(all []Reserves, slots int) (bar reserveBar) {
	nested := 0.0
	for _, r := range all {
		if r.Nested {
			nested += min(g.useOf(r).unused, float64(max(r.Free-r.Unbooked*slots, 0)))
		}
	}
	for _, r := range all {
		if !r.Nested && !r.leaves(g.useOf(r).kept(nested), slots) || r.Pinned && !r.leaves(g.useOf(r).kept(0), slots) {
			bar.own = all[0]
			bar.tight = append(bar.tight, r)
		}
	}
	return bar
}

// leaves reports whether kept slots are still free after a request takes its slots. A request counts as at most half of
// the unreserved slots, or a large request might never be admitted.
func (r Reserves) leaves(kept, slots int) bool {
	return r.Free-r.Unbooked*slots-min(slots, max((r.Slots-kept)/2, 1)) >= kept
}

func (b reserveBar) allows(a *account) bool {
	for _, r := range b.tight {
		if !a.isBelow(r) {
			return a.isBelow(b.own)
		}
	}
	return true
}

func (a *account) isBelow(r Reserves) bool { return r.Exceeds(a.tenant, a.holding.slots) }

// setReserves refiles all flows of the pool, unless the reserves are known to be unchanged.
func (p *pool) setReserves(all []Reserves) {
	same := slices.EqualFunc(p.reserves, all, func(a, b Reserves) bool { return a.table != nil && a.key() == b.key() })
	p.reserves = all
	if same {
		return
	}
	for _, f := range slices.Collect(p.flows) {
		f.refile()
	}
}
