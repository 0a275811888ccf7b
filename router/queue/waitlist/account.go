package waitlist

import (
	"cmp"
	"time"
)

// account is what one tenant has had of a group's slots, in one class.
//
// Its tag grows by the tenant's charged slots, each second, divided by its weight. Nothing tells how long an answer will last, so
// its score adds a usual duration for each slot that the tenant holds. Otherwise a tenant that is a little behind would get every
// slot that becomes free, and the tenants would have the whole fleet in turns. The tenant with the lowest score goes first. To
// settle an account is to count its slots' time up to a moment.
type account struct {
	tenant  string
	class   *class
	flows   map[*pool]*flow
	persons rotation[person]
	// since and seq are those of the request with which it began to wait.
	since time.Time
	seq   uint64

	weight  float64
	holding holding
	tag     float64   // slot-seconds for each unit of weight, on the scale of class.clock
	score   float64   // the lowest goes next
	settled time.Time // up to when tag and score count
	// chargedTurns is how many charged slots its last turns in a row took.
	chargedTurns int
}

const (
	// maxIdle is how many accounts without waiters are kept in each class of a group.
	maxIdle = 4096
	// minMemory is the least time for which a tenant's use of all slots counts against it. A longer wait
	// replaces it. Without a bound, a tenant would be kept out for hours after a stream of hours.
	minMemory = time.Minute
	// settlesPerHold is how often an account is brought up to date in the usual time of a slot, at most, unless its
	// tenant takes or frees one. So each admission pays for that many updates, however many tenants hold slots.
	settlesPerHold = 16
)

// class has the accounts of one class of a group.
type class struct {
	// clock is the tag of the tenant that was served last, and never goes back. A tenant that begins to wait starts no
	// lower: it saves nothing up while idle, but its earlier use still counts.
	clock    float64
	accounts map[string]*account // by tenant
	waiting  int                 // how many of them have waiters
	emptied  time.Time           // when the last waiter left
	lastTurn uint64              // the group's count of turns at the last admission
}

// moment is the time of a step, with the measures of a group at that time.
type moment struct {
	now       time.Time
	usualHold float64 // seconds
	// horizon is for how many seconds a score counts the slots that are held. Below the time of an answer, shares swing. Above
	// it, debts are only paid back more slowly.
	horizon float64
	// A tenant is at most maxLead slot-seconds ahead of the clock. One that waits for full backends while others are
	// served falls at most maxLag behind.
	maxLead, maxLag float64
}

func (a *account) compare(b *account) int {
	if a.score != b.score {
		return cmp.Compare(a.score, b.score)
	}
	return cmp.Or(a.since.Compare(b.since), cmp.Compare(a.seq, b.seq))
}

func (a *account) isStale(at moment) bool {
	return at.now.Sub(a.settled).Seconds() > at.usualHold/settlesPerHold
}

// settle brings the tag up to date. A call of rescore must follow.
func (a *account) settle(at moment) {
	used := float64(a.holding.charged) * max(at.now.Sub(a.settled).Seconds(), 0)
	a.tag = min(a.tag+used/a.weight, max(a.tag, a.class.clock+at.maxLead/a.weight))
	a.tag = max(a.tag, a.class.clock-at.maxLag/a.weight)
	a.settled = at.now
}

// rescore moves the tenant to its place in each pool where it waits.
func (a *account) rescore(at moment) {
	a.score = a.tag + float64(a.holding.slots)*at.horizon/a.weight
	for _, f := range a.flows {
		f.refile()
	}
}

// hasRival reports whether another tenant of the class waits.
func (a *account) hasRival() bool { return a.class.waiting > min(len(a.flows), 1) }

// chargeTurn accounts for the admission of e, and reports whether its slot is charged: whether another tenant waits.
func (a *account) chargeTurn(e *Entry, at moment) (charged bool) {
	c := a.class
	a.settle(at)
	if e.flow.kind&belowReserve == 0 { // a reserve may serve a tenant that is far ahead
		c.clock = max(c.clock, a.tag)
	}
	charged = a.hasRival()
	a.chargedTurns += e.slots()
	if !charged || !e.Timed {
		a.tag += float64(e.slots()) * at.usualHold / a.weight
	}
	if !charged { // the clock keeps up, so the turn makes no debt, and lessens those of the other tenants
		c.clock = max(c.clock, a.tag)
		a.chargedTurns = 0
	}
	return charged
}

// open returns the account of e's tenant, which has that holding, for e to wait in.
func (c *class) open(e *Entry, h holding, at moment) *account {
	if c.waiting == 0 && at.now.Sub(c.emptied).Seconds() > max(at.usualHold, firstHold) {
		c.accounts = nil // debts matter only while requests wait
	}
	if c.accounts == nil {
		c.accounts = make(map[string]*account)
	}
	a := c.accounts[e.Tenant]
	if a == nil {
		a = &account{tenant: e.Tenant, class: c, flows: make(map[*pool]*flow), weight: e.Weight, holding: h, settled: at.now}
		c.accounts[e.Tenant] = a
	}
	a.settle(at)
	a.weight = e.Weight
	if len(a.flows) == 0 {
		c.waiting++
		a.tag = max(a.tag, c.clock)
		a.since, a.seq = e.Since, e.seq
	}
	a.rescore(at)
	return a
}

// close records that the last waiter of an account has left.
func (c *class) close(a *account, now time.Time) {
	c.waiting--
	c.emptied = now
	if c.isEven(a) {
		delete(c.accounts, a.tenant)
	} else if len(c.accounts)-c.waiting > maxIdle {
		c.forgetIdle()
	}
}

// isEven reports whether an account would be made anew just as it is.
func (c *class) isEven(a *account) bool { return a.holding.charged == 0 && a.tag <= c.clock }

// forgetIdle drops the idle accounts that are even, or all idle accounts if that is not enough.
func (c *class) forgetIdle() {
	for _, all := range []bool{false, true} {
		for tenant, a := range c.accounts {
			if len(a.flows) == 0 && (all || c.isEven(a)) {
				delete(c.accounts, tenant)
			}
		}
		if len(c.accounts)-c.waiting <= maxIdle/2 {
			return
		}
	}
}
