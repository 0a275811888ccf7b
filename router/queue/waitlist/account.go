package waitlist

import (
	"cmp"
	"time"
)

// account records one tenant's use of a group's slots, in one priority class. Accounts implement start-time fair
// queuing: the tag is the tenant's virtual time, and grows each second by its charged slots divided by its weight. To
// settle an account is to bring its tag up to date.
//
// The tenant with the lowest score goes next. The score is the tag plus the expected future use of the slots that the
// tenant holds. Without that second term, a tenant that is slightly behind would get every slot that becomes free, and
// the tenants would alternate in occupying the whole fleet.
type account struct {
	tenant  string
	class   *class
	flows   map[*pool]*flow
	persons rotation[person]
	// since and seq identify the request with which the tenant began to wait. They break ties.
	since time.Time
	seq   uint64

	weight  float64
	holding holding
	tag     float64   // slot-seconds per unit of weight, comparable with class.clock
	score   float64   // the lowest goes next
	settled time.Time // the time up to which tag and score are calculated
	// chargedTurns is the number of slots that the tenant took in its latest consecutive charged turns.
	chargedTurns int
}

const (
	// maxIdle is the maximum number of accounts without waiters in each class of a group.
	maxIdle = 4096
	// minMemory bounds a tenant's debt: it owes at most the use of all slots for this long, or for the queue timeout if
	// that is longer. Without a bound, a stream that ran for hours would lock its tenant out for hours.
	minMemory = time.Minute
	// settlesPerHold limits how often an unchanged account is settled during the mean duration of a request. So the
	// cost of an admission does not grow with the number of tenants that hold slots.
	settlesPerHold = 16
)

// class has the accounts of one class of a group.
type class struct {
	// clock is the system virtual time: the tag of the tenant that was served last. It never decreases. A tenant that
	// begins to wait starts at the clock or later, so it earns no credit while idle, but keeps its debt.
	clock    float64
	accounts map[string]*account // by tenant
	waiting  int                 // the number of accounts with waiters
	emptied  time.Time           // when the last waiter left
	lastTurn uint64              // group.turns at the class's last admission
}

// moment has the current time, and the values of a group that its accounts need at that time.
type moment struct {
	now       time.Time
	usualHold float64 // the mean duration of a request, in seconds
	// horizon is the number of seconds for which a score assumes that the held slots stay in use. If it is shorter than
	// a response, the shares oscillate. If it is longer, debts are only repaid more slowly.
	horizon float64
	// A tenant can be at most maxLead slot-seconds ahead of the clock. A tenant whose backends are full, while other
	// tenants are served elsewhere, falls at most maxLag slot-seconds behind.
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

// settle brings the tag up to date. The caller must then call rescore.
func (a *account) settle(at moment) {
	used := float64(a.holding.charged) * max(at.now.Sub(a.settled).Seconds(), 0)
	a.tag = min(a.tag+used/a.weight, max(a.tag, a.class.clock+at.maxLead/a.weight))
	a.tag = max(a.tag, a.class.clock-at.maxLag/a.weight)
	a.settled = at.now
}

// rescore recalculates the score, and reorders the tenant in each pool where it waits.
func (a *account) rescore(at moment) {
	a.score = a.tag + float64(a.holding.slots)*at.horizon/a.weight
	for _, f := range a.flows {
		f.refile()
	}
}

// hasRival reports whether another tenant of the class waits.
func (a *account) hasRival() bool { return a.class.waiting > min(len(a.flows), 1) }

// chargeTurn accounts for the admission of e. It reports whether e's slots are charged to the tenant, which they are if
// another tenant is waiting.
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
	if !charged { // the clock follows, so the turn creates no debt and reduces other tenants' debts
		c.clock = max(c.clock, a.tag)
		a.chargedTurns = 0
	}
	return charged
}

// open returns the account in which e is to wait, and creates it if necessary. h is what e's tenant holds.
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

// isEven reports whether an account has no debt and no charged slots, so that deleting it loses nothing.
func (c *class) isEven(a *account) bool { return a.holding.charged == 0 && a.tag <= c.clock }

// forgetIdle deletes the even accounts without waiters. If too many accounts remain, it deletes all accounts without
// waiters.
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
