package clusterstatus

import (
	"cmp"
	"maps"
	"math"
	"slices"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/internal/collect"
	"kvca/proxy/request/waiting"
	"kvca/proxy/status/accounting"
	"kvca/proxy/status/backendstats"
	"kvca/proxy/status/finding"
	"kvca/proxy/tenant"
	"kvca/router"
	"kvca/router/fleet"
	"kvca/router/queue"
	"kvca/router/queue/waitlist"
	"kvca/state/queuemsg"
)

// queueStatus is what waits in this node, and how the tenants share the slots.
type queueStatus struct {
	Waiting int64 `json:"waiting"`
	// Limited says that --max-active is set, so that Shares lists the tenants whenever they have
	// requests.
	Limited bool `json:"limited,omitempty"`
	// Auto says that --max-active is auto. Each backend then has 10,000 slots, and a request holds
	// its share of them.
	Auto bool `json:"auto,omitempty"`
	// Shares has the tenants that hold slots, wait for some, or have a reserve; MaxListed at most.
	Shares []SlotShare `json:"shares,omitempty"`
	// Problem says why the tenants' reserves have no effect.
	Problem string `json:"problem,omitempty"`
}

// SlotShare is what one tenant has of a model's slots, on all nodes. Its JSON form is part of
// /cluster/status.
type SlotShare struct {
	// Model stands for all models that share backends with it. Slots are the slots of all their
	// backends.
	Model string `json:"model"`
	Slots int    `json:"slots"`
	// Group names a group of backends with a share, which has slots of its own. It is "" for the
	// other backends.
	Group string `json:"group,omitempty"`
	// Tenant is "" for the clients of the trusted listener.
	Tenant string  `json:"tenant"`
	Class  int     `json:"class"`
	Weight float64 `json:"weight"`
	// Reserved and Held count slots, Waiting counts requests.
	Reserved int `json:"reserved"`
	Held     int `json:"held"`
	Waiting  int `json:"waiting"`
	// Due is how many slots it should hold on average, by the settings and the requests of all
	// tenants.
	Due float64 `json:"due"`
}

// QueueStatus returns the state of the queue.
func (s *Sources) QueueStatus() queueStatus {
	status := queueStatus{Problem: s.Roster.ReserveProblem(s.Waiting.MayOrder()), Limited: s.MaxActive != 0, Auto: s.MaxActive == fleet.AutoMaxActive}
	if s.Queue == nil {
		return status
	}
	status.Waiting = s.Queue.WaitingAll()
	if s.MaxActive == 0 {
		return status
	}
	usage, backends := s.Queue.Usage(), s.backendsByGroup()
	var shares []SlotShare
	for group, members := range backends {
		for _, side := range s.Shares.Divide(slices.Collect(maps.Keys(members))) {
			used := usage[s.Waiting.GroupName(group, side.Name)]
			if side.Percent == 0 && len(used) == 0 {
				continue
			}
			slots, _ := s.Router.Slots(side.Backends, s.MaxActive)
			shares = append(shares, s.slotShares(group, side.Name, s.Waiting.Reserves.OfGroup(group, side.Name, slots), used)...)
		}
	}
	slices.SortFunc(shares, func(a, b SlotShare) int {
		return cmp.Or(cmp.Compare(a.Model, b.Model), cmp.Compare(a.Group, b.Group), cmp.Compare(a.Class, b.Class), cmp.Compare(a.Tenant, b.Tenant))
	})
	status.Shares = shares[:min(len(shares), MaxListed)]
	return status
}

// QueueFallback returns why this node stays outside one of its shared queues, or the zero value.
// Any queue may be nil.
func QueueFallback(queues ...*queue.Queue) (f backendstats.QueueFallback) {
	for _, q := range queues {
		if q != nil {
			f = cmp.Or(f, backendstats.QueueFallback(q.Fallback()))
		}
	}
	return f
}

func (s *Sources) backendsByGroup() map[string]map[*fleet.Backend]bool {
	groups := make(map[string]map[*fleet.Backend]bool)
	for _, model := range s.Pool.Models() {
		group := s.Pool.SlotSharing(model).Group
		if groups[group] == nil {
			groups[group] = make(map[*fleet.Backend]bool)
		}
		members, _ := s.Pool.Model(model)
		for _, b := range members {
			groups[group][b] = true
		}
	}
	return groups
}

// slotShares returns the shares of one group of models on one side.
func (s *Sources) slotShares(group, side string, reserves waitlist.Reserves, usage []queuemsg.TenantUsage) []SlotShare {
	idle := maps.Clone(reserves.Percent)
	for _, u := range usage {
		delete(idle, u.Tenant)
	}
	for name := range idle {
		usage = append(usage, queuemsg.TenantUsage{Tenant: name})
	}
	shares, demands := make([]SlotShare, len(usage)), make([]waitlist.Demand, len(usage))
	for i, u := range usage {
		t := cmp.Or(s.Roster.Named(u.Tenant), &tenant.Tenant{Class: s.DefaultClass, Weight: 1})
		demands[i] = waitlist.Demand{Tenant: u.Tenant, Class: t.Class, Weight: t.Weight, Requests: u.Held + u.Waiting}
		// Peers don't report the sizes of their waiters.
		if s.MaxActive == fleet.AutoMaxActive && u.Waiting > 0 {
			demands[i].Requests = reserves.Slots
		}
		shares[i] = SlotShare{
			Model: group, Group: side, Slots: reserves.Slots, Tenant: u.Tenant, Class: t.Class, Weight: t.Weight,
			Reserved: reserves.Of(u.Tenant), Held: u.Held, Waiting: u.Waiting,
		}
	}
	for i, due := range waitlist.Due(reserves, demands) {
		shares[i].Due = math.Round(100*due) / 100
	}
	return shares
}

// roomOf returns a backend's capacity for the lowest priority class that may use it. It is nil
// without --max-active auto, and for a backend that takes no requests, whatever capacity it has.
func (s *Sources) roomOf(b *BackendStatus) *fleet.RoomStatus {
	own := s.Pool.Get(b.ID)
	if s.MaxActive != fleet.AutoMaxActive || own == nil || own.Facts().Standing() != fleet.Available || len(b.Models) == 0 {
		return nil
	}
	return s.Router.RoomStatus(own.Facts(), s.Waiting.LastPriority(b.Models[0]))
}

// backendRoom is a backend's row of RoomCollector.
type backendRoom struct {
	BackendStatus
	// queued requests wait in this node for one of its models.
	queued int64
}

func (s *Sources) backendRooms() (rows []backendRoom) {
	if s.MaxActive == 0 {
		return nil
	}
	waiting := s.Accounts.WaitingByModel()
	for _, b := range s.Pool.Status() {
		row := backendRoom{BackendStatus: BackendStatus{Status: b}}
		row.Room = s.roomOf(&row.BackendStatus)
		for _, model := range b.Models {
			row.queued += waiting[model]
		}
		rows = append(rows, row)
	}
	return rows
}

// RoomCollector returns the gauges that say why requests wait. It calls sources at each scrape.
func RoomCollector(sources func() *Sources) prometheus.Collector {
	table := collect.Rows(func() []backendRoom { return sources().backendRooms() }, func(b backendRoom) []string { return []string{b.ID} }, "backend")
	table.GaugeVec("kvca_backend_full", "While the queue is on: 1 for the resource that keeps requests of the lowest priority out of the backend, else 0; take the maximum over the nodes.", "resource",
		func(b backendRoom, emit collect.Emit) {
			if b.Room == nil {
				return
			}
			for _, resource := range fleet.RoomLimits() {
				emit(resource, collect.Bool(b.Room.Full && b.Room.Limit == resource))
			}
		})
	table.Gauge("kvca_backend_queued_requests", "Requests that wait in this node for a model of the backend. Each counts for all backends of its model, except prefill engines.",
		func(b backendRoom) float64 { return collect.If(b.Role != "prefill", float64(b.queued)) })
	return table
}

// SessionsStatus says whether sessions fit the caches. Its JSON form is part of /cluster/status.
type SessionsStatus struct {
	// WaitS is how long --session-wait queues a turn at most, in seconds. Auto says that its value
	// is auto.
	WaitS float64 `json:"wait_s"`
	Auto  bool    `json:"auto,omitempty"`
	// Models are those that have sessions with a cache reservation or waiting for one, or are
	// overloaded.
	Models []finding.ModelSessions `json:"models,omitempty"`
}

// Sessions returns the state of the models' sessions.
func (s *Sources) Sessions() SessionsStatus {
	status := SessionsStatus{WaitS: waiting.LongestHold(s.SessionWait).Seconds(), Auto: s.SessionWait == router.AutoSessionWait}
	for _, m := range s.modelSessions() {
		if m.Running > 0 || m.Waiting > 0 || m.Overloaded {
			status.Models = append(status.Models, m)
		}
	}
	return status
}

func (s *Sources) modelSessions() (list []finding.ModelSessions) {
	for _, model := range s.Pool.Models() {
		places, overload := s.Waiting.PlaceCounts(model), s.Router.Overload(model)
		m := finding.ModelSessions{
			Model: model, Running: places.Residents, Waiting: places.Waiters, LongestWaitS: places.LongestWait.Seconds(),
			Recomputed: overload.Recomputed,
		}
		if s.SessionWait == router.AutoSessionWait {
			turns := s.Router.Turns(model)
			m.TakingTurns = turns.Active
			m.Gain = turns.Gain
		}
		if overload.Overloaded {
			m.Advice = s.OverloadAdvice(model, overload.HoldingPays)
			m.OtherPolicy = s.Router.PolicyOf(model) != "cost"
		}
		m.Overloaded = m.Advice != ""
		list = append(list, m)
	}
	return list
}

// SessionsCollector returns the gauges of the sessions. It calls sources at each scrape.
func SessionsCollector(sources func() *Sources) prometheus.Collector {
	rows := func() []finding.ModelSessions { return sources().modelSessions() }
	table := collect.Rows(rows, func(m finding.ModelSessions) []string { return []string{m.Model} }, "model")
	table.Gauge("kvca_sessions_running", "Sessions that session admission has admitted to a cache, in the whole cluster; take the maximum over the nodes.",
		func(m finding.ModelSessions) float64 { return float64(m.Running) })
	table.Gauge("kvca_sessions_waiting", "Sessions whose next request is queued by session admission, in the whole cluster; take the maximum over the nodes.",
		func(m finding.ModelSessions) float64 { return float64(m.Waiting) })
	table.Gauge("kvca_sessions_taking_turns", "1 while --session-wait auto applies session admission to the model's agents, because they have outgrown the caches.",
		func(m finding.ModelSessions) float64 { return collect.Bool(m.TakingTurns) })
	table.Gauge("kvca_sessions_recomputed_ratio", "Share of this node's recently sent prompts that engines recomputed.",
		func(m finding.ModelSessions) float64 { return m.Recomputed })
	table.Gauge("kvca_sessions_overloaded", "1 while the model's engines are thrashing: they keep recomputing the same sessions; see --session-wait.",
		func(m finding.ModelSessions) float64 { return collect.Bool(m.Overloaded) })
	return table
}

// classOn returns a tenant's priority class. ok is false if it may not use the model, or is no
// longer in the keys file.
func (s *Sources) classOn(name, model string) (class int, ok bool) {
	t := s.Roster.Named(name)
	if t == nil {
		return s.DefaultClass, name == accounting.NoTenant
	}
	return t.Class, s.Allows(t, model)
}

// classRange has the classes of the highest and the lowest priority among some tenants.
type classRange struct{ first, last int }

// isBatch reports whether a class is the lowest of several.
func (r classRange) isBatch(class int) bool { return class > r.first && class == r.last }

func (s *Sources) classesOn(names []string, model string) classRange {
	r := classRange{first: math.MaxInt}
	for _, name := range names {
		if class, ok := s.classOn(name, model); ok {
			r = classRange{min(r.first, class), max(r.last, class)}
		}
	}
	return r
}

// paces adds the tenants' settings to their times per token. --time-per-token does not apply to a
// batch, which has no lower priority to be protected from.
func (s *Sources) paces(measured []accounting.Pace) []finding.Pace {
	paces, byModel := make([]finding.Pace, len(measured)), make(map[string]classRange)
	for i, p := range measured {
		classes, known := byModel[p.Model]
		if !known {
			classes = s.classesOn(s.Roster.Names(), p.Model)
			byModel[p.Model] = classes
		}
		t := s.Roster.Named(p.Tenant)
		paces[i] = finding.Pace{Pace: p, IsBatch: t != nil && classes.isBatch(t.Class)}
		switch {
		case t != nil && t.TimePerToken > 0:
			paces[i].Goal = t.TimePerToken
			paces[i].HasOwnGoal = true
		case !paces[i].IsBatch:
			paces[i].Goal = s.TimePerToken
		}
	}
	return paces
}

// markLowerPriorities sets BehindHigherPriority for the tenants whose requests wait on purpose: a
// tenant with a higher priority is being served, or their own priority is the lowest of several.
// Peers don't report which tenant uses which model, so the models that a tenant may use stand in.
func (s *Sources) markLowerPriorities(usage *accounting.Overview) {
	var active []string
	for _, row := range usage.Tenants {
		if row.MakesProgress() {
			active = append(active, row.Name)
		}
	}
	for _, model := range usage.Models {
		if model.Waiting == 0 {
			continue
		}
		first, all := s.classesOn(active, model.Name).first, s.classesOn(s.Roster.Names(), model.Name)
		for i, row := range usage.Tenants {
			if class, ok := s.classOn(row.Name, model.Name); ok && row.Waiting > 0 && (class > first || all.isBatch(class)) {
				usage.Tenants[i].BehindHigherPriority = true
			}
		}
	}
}

// setShares sets each tenant's RoomShare, which is the part that it holds, and its DueShare, which
// is the part that it should hold. Both are parts of what all tenants hold together, and not of the
// engines' size. A busy engine is seldom used in full, since the gateway keeps capacity free for
// higher priorities, and slows lower ones down.
func setShares(tenants []accounting.Row, shares []SlotShare) {
	rows := make(map[string]accounting.Row, len(tenants))
	for _, row := range tenants {
		rows[row.Name] = row
	}
	pools := make(map[[2]string][]SlotShare)
	for _, s := range shares {
		if key := [2]string{s.Model, s.Group}; s.Held+s.Waiting > 0 {
			s.Tenant = cmp.Or(s.Tenant, accounting.NoTenant)
			pools[key] = append(pools[key], s)
		}
	}
	held, due, all := make(map[string]float64), make(map[string]float64), make(map[string]float64)
	for _, pool := range pools {
		inUse, dues := divideUse(pool, rows)
		for i, s := range pool {
			held[s.Tenant] += float64(s.Held)
			due[s.Tenant] += dues[i]
			all[s.Tenant] += float64(inUse)
		}
	}
	for i, row := range tenants {
		if sum := all[row.Name]; sum > 0 {
			tenants[i].RoomShare = new(held[row.Name] / sum)
			tenants[i].DueShare = new(min(due[row.Name]/sum, 1))
		}
	}
}

// divideUse returns the slots that a pool's tenants hold together, and how many of those each is
// due. A waiter counts as one of its tenant's running requests, or as wanting all if none runs.
// Flex requests and those that only pass through the queue claim nothing.
func divideUse(pool []SlotShare, rows map[string]accounting.Row) (inUse int, due []float64) {
	for _, s := range pool {
		inUse += s.Held
	}
	reserves := waitlist.Reserves{Slots: inUse, Percent: make(map[string]float64)}
	demands := make([]waitlist.Demand, len(pool))
	for i, s := range pool {
		row, wanted := rows[s.Tenant], s.Held
		switch waiting := min(s.Waiting, int(row.Waiting-row.Flex.Waiting)); {
		case waiting == 0:
		case s.Held == 0, row.Running == 0:
			wanted = inUse
		default:
			wanted += waiting * max(s.Held/int(row.Running), 1)
		}
		demands[i] = waitlist.Demand{Tenant: s.Tenant, Class: s.Class, Weight: s.Weight, Requests: wanted}
		if used := min(s.Reserved, wanted, inUse); used > 0 {
			reserves.Percent[s.Tenant] = 100 * float64(used) / float64(inUse)
		}
	}
	return inUse, waitlist.Due(reserves, demands)
}
