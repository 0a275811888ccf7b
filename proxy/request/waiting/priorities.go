package waiting

import (
	"slices"
	"sync/atomic"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/tenant"
	"kvca/router/query"
	"kvca/router/queue"
	"kvca/router/queue/fairness"
	"kvca/router/queue/room"
	"kvca/router/queue/waitlist"
)

// Priorities finds where a request's priority class stands among the classes that use the same
// engines.
type Priorities struct {
	cfg     *Config
	users   *queue.RecentUsers         // the end users of groups with a single tenant
	classes atomic.Pointer[classTable] // see classTableFor
}

// classTable has the classes of the tenants that may use each group of models. Its maps are
// immutable.
type classTable struct {
	roster  *tenant.Roster
	sharing *backend.SharingTable
	byGroup map[string]room.Classes // by SlotSharing.Group
	flex    latestRequests
}

// latestRequests has, for each group, the Unix time of the latest request of one kind at this node,
// or 0. It has no entry for a model without backends.
type latestRequests map[string]*atomic.Int64

// recentTime is how long after a request its engines are assumed to still have traffic of that
// kind.
const recentTime = 5 * time.Minute

func (l latestRequests) note(group string) {
	if latest := l[group]; latest != nil {
		latest.Store(time.Now().Unix())
	}
}

func (l latestRequests) hasRecent(group string) bool {
	latest := l[group]
	return latest != nil && time.Since(time.Unix(latest.Load(), 0)) < recentTime
}

// Last returns the priority of the least important requests for a model's backends.
func (p *Priorities) Last(model string) room.Priority {
	table, group := p.classTableFor(model)
	last := table.byGroup[group].LastPriority()
	switch {
	case table.flex.hasRecent(group):
		return room.Last
	case last == room.Alone && p.users.HasSeveral(group):
		return room.Equal
	}
	return last
}

// classTableFor returns the current table, and the model's group in it. The first call after a
// change of the tenants or models rebuilds the table.
func (p *Priorities) classTableFor(model string) (table *classTable, group string) {
	table, roster, sharing := p.classes.Load(), p.cfg.Roster(), p.cfg.Fleet.SharingTable()
	if table == nil || table.roster != roster || table.sharing != sharing {
		table = p.buildClassTable(roster, sharing)
		p.classes.Store(table)
	}
	return table, (*sharing)[model].Group
}

func (p *Priorities) buildClassTable(roster *tenant.Roster, sharing *backend.SharingTable) *classTable {
	table := &classTable{roster: roster, sharing: sharing, byGroup: make(map[string]room.Classes), flex: latestRequests{}}
	modelsOf := make(map[string][]string) // by group
	for model, shared := range *sharing {
		modelsOf[shared.Group] = append(modelsOf[shared.Group], model)
	}
	for group, models := range modelsOf {
		var classes room.Classes
		for _, name := range roster.Names() {
			t := roster.Named(name)
			mayUse := func(model string) bool { return p.cfg.Allows(t, model) }
			if more := classes.With(t.Class); more != classes && slices.ContainsFunc(models, mayUse) {
				classes = more
			}
		}
		table.byGroup[group] = classes
		table.flex[group] = new(atomic.Int64)
	}
	return table
}

// note records a request as competing with other requests for its model's engines.
func (p *Priorities) note(described *queue.Waiter, model string) {
	table, group := p.classTableFor(model)
	switch {
	case described.IsFlex:
		table.flex.note(group)
	case table.priorityOfTenant(described, group) == room.Alone:
		p.users.Add(group, described.Person^described.User) // both are hashes, so each pair gives a different value
	}
}

// priorityOf returns a request's current priority. A retry is first in the queue, but still leaves
// the headroom of its class. Flex requests raise the priority of other requests only if there is a
// single tenant. With several tenants, one of them could send flex requests to gain an advantage.
func (p *Priorities) priorityOf(described *queue.Waiter, model string) room.Priority {
	table, group := p.classTableFor(model)
	if described.IsFlex {
		return room.Last
	}
	priority := table.priorityOfTenant(described, group)
	if priority != room.Alone {
		return priority
	}
	switch {
	case p.users.HasSeveral(group): // users compete like tenants, since an engine's own queue does not rotate between them
		return room.Equal
	case table.flex.hasRecent(group):
		return room.First
	}
	return priority
}

// givesWay reports whether a request is flex, or a tenant of a higher priority may use its model's
// engines.
func (p *Priorities) givesWay(described *queue.Waiter, model string) bool {
	table, group := p.classTableFor(model)
	priority := table.priorityOfTenant(described, group)
	return described.IsFlex || priority == room.Middle || priority == room.Last
}

// priorityOfTenant uses the tenant's class from the keys file, because a retry waits in class 0.
func (c *classTable) priorityOfTenant(described *queue.Waiter, group string) room.Priority {
	class := described.Class
	if t := c.roster.Named(described.Tenant); t != nil {
		class = t.Class
	}
	return c.byGroup[group].PriorityOf(class)
}

// SetPriority gives a request its tenant, its priority and its goal under --max-active auto. If its
// sender yields, the request waits one class lower, unless it is a retry.
func (s *Service) SetPriority(q *query.Request, described *queue.Waiter, sender fairness.Identity) {
	if !s.isAuto() {
		return
	}
	if v := s.contestOf(q.Model); v == nil {
		s.Priorities.note(described, q.Model)
	} else if v.Yields(sender.ID) && described.Class == sender.Class && described.Class < waitlist.FlexClass-1 {
		described.Class++
	}
	q.Priority = s.priorityOf(described, q.Model, sender)
	q.Tenant = described.Tenant
	q.TimePerToken = s.timePerToken(described.Tenant)
}

// priorityOf ranks a request among the recent users of contested engines, and otherwise among all
// tenants.
func (s *Service) priorityOf(described *queue.Waiter, model string, sender fairness.Identity) room.Priority {
	if v := s.contestOf(model); v != nil {
		return v.PriorityOf(sender.ID, sender.Class)
	}
	return s.Priorities.priorityOf(described, model)
}

// LastPriority returns the priority of the least important requests for a model's backends.
func (s *Service) LastPriority(model string) room.Priority {
	if v := s.contestOf(model); v != nil {
		return v.LastPriority()
	}
	return s.Priorities.Last(model)
}

// timePerToken returns the goal of a tenant's streams, or 0 for the default.
func (s *Service) timePerToken(tenant string) time.Duration {
	if t := s.cfg.Roster().Named(tenant); t != nil && t.TimePerToken > 0 {
		return t.TimePerToken
	}
	return s.settings.Load().TimePerToken
}

// hasNewPriority reports whether a second user or a reload has changed the request's priority while
// it waited. If a backlog kept the priority of a lone user, it would fill the engines' own queues
// ahead of the new user.
func (w *waiter) hasNewPriority(described *queue.Waiter) bool {
	if w.IsFair() && !(w.isOrdered && w.needsOrder()) {
		return w.isOrdered != w.needsOrder()
	}
	return w.isAuto() && w.priorityOf(described, w.routing.Model, w.sender) != w.priority
}
