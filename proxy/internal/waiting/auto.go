package waiting

import (
	"slices"
	"sync/atomic"
	"time"

	"kvca/internal/room"
	"kvca/proxy/backend"
	"kvca/proxy/internal/queue"
	"kvca/proxy/tenant"
	"kvca/router"
)

func (s *Service) isAuto() bool { return s.settings.Load().MaxActive == router.AutoMaxActive }

// classTable has the classes of the tenants that may use each group of models. Its maps are immutable.
type classTable struct {
	roster  *tenant.Roster
	sharing *backend.SharingTable
	byGroup map[string]room.Classes // by SlotSharing.Group
	// lastFlex has the Unix time of each group's latest flex request at this node, or 0.
	lastFlex map[string]*atomic.Int64
}

// flexMemory is for how long after a flex request its engines are taken to have such work.
const flexMemory = 5 * time.Minute

func (t *classTable) hasFlex(group string) bool {
	last := t.lastFlex[group]
	return last != nil && time.Since(time.Unix(last.Load(), 0)) < flexMemory
}

// LastPriority returns the priority of the least important requests for a model's backends.
func (s *Service) LastPriority(model string) room.Priority {
	table, group := s.classTableFor(model)
	if table.hasFlex(group) {
		return room.Last
	}
	return table.byGroup[group].LastPriority()
}

// classTableFor returns the current table, and the model's group in it. The first call after a change of the tenants or the
// models finds the classes for all models.
func (s *Service) classTableFor(model string) (table *classTable, group string) {
	table, roster, sharing := s.classes.Load(), s.cfg.Roster(), s.cfg.Fleet.SharingTable()
	if table == nil || table.roster != roster || table.sharing != sharing {
		table = s.buildClassTable(roster, sharing)
		s.classes.Store(table)
	}
	return table, (*sharing)[model].Group
}

func (s *Service) buildClassTable(roster *tenant.Roster, sharing *backend.SharingTable) *classTable {
	table := &classTable{roster: roster, sharing: sharing, byGroup: make(map[string]room.Classes), lastFlex: make(map[string]*atomic.Int64)}
	modelsOf := make(map[string][]string) // by group
	for model, shared := range *sharing {
		modelsOf[shared.Group] = append(modelsOf[shared.Group], model)
	}
	for group, models := range modelsOf {
		var classes room.Classes
		for _, name := range roster.Names() {
			t := roster.Named(name)
			mayUse := func(model string) bool { return s.cfg.Allows(t, model) }
			if more := classes.With(t.Class); more != classes && slices.ContainsFunc(models, mayUse) {
				classes = more
			}
		}
		table.byGroup[group] = classes
		table.lastFlex[group] = new(atomic.Int64)
	}
	return table
}

// estimate returns what the request would take at this moment.
func (w *waiter) estimate() router.Estimate { return w.cfg.Router.Estimate(w.request.Candidates()) }

// addDemand completes a waiter by its demand, and under --max-active auto by its size and its head start.
func (w *waiter) addDemand(described *queue.Waiter) {
	e := w.estimate()
	described.Demand = e.Demand
	described.Units = e.Units
	described.Need = e.Least
	if e.Units > 0 {
		precedence := room.Precedence(e.Prefill, w.cfg.Queue.MaxWait())
		described.Cached = func() float64 { return precedence }
	}
}

// SetPriority gives a request its tenant, its priority and its goal under --max-active auto.
func (s *Service) SetPriority(q *router.Request, described *queue.Waiter) {
	if !s.isAuto() {
		return
	}
	q.Rank = s.priorityOf(described, q.Model)
	q.Tenant = described.Tenant
	if t := s.cfg.Roster().Named(described.Tenant); t != nil {
		q.TimePerToken = t.TimePerToken
	}
}

// priorityOf returns the priority of a request, and notes a flex one. A retry goes first, but leaves the headroom of its class. Only
// a lone tenant rises beside flex requests: one of several could send them to gain on the others.
func (s *Service) priorityOf(described *queue.Waiter, model string) room.Priority {
	table, group := s.classTableFor(model)
	if described.IsFlex {
		if lastFlex := table.lastFlex[group]; lastFlex != nil { // nil for a model without backends
			lastFlex.Store(time.Now().Unix())
		}
		return room.Last
	}
	class := described.Class
	if t := table.roster.Named(described.Tenant); t != nil {
		class = t.Class
	}
	priority := table.byGroup[group].PriorityOf(class)
	switch {
	case priority != room.Alone:
	case described.User != 0: // users compete as tenants do, and take no turns in an engine's own queue
		return room.Equal
	case table.hasFlex(group):
		return room.First
	}
	return priority
}

// PaysBySize reports whether Charge has an effect: the node has tenants, and --max-active auto.
func (use RoomUse) PaysBySize() bool { return use.isSized && use.lease != nil }

// Charge makes the tenant pay for so many room.Units from here on. It does nothing for 0.
func (use RoomUse) Charge(units int) {
	if use.PaysBySize() && units > 0 {
		use.lease.Resize(units)
	}
}
