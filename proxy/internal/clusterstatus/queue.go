package clusterstatus

import (
	"cmp"
	"maps"
	"math"
	"slices"

	"kvca/internal/waitlist"
	"kvca/proxy/tenant"
	"kvca/router"
)

// queueStatus is what waits in this node, and how the tenants share the slots.
type queueStatus struct {
	Waiting int64 `json:"waiting"`
	// Auto says that --max-active is auto. Each backend then has 10,000 slots, and a request holds its share of them.
	Auto bool `json:"auto,omitempty"`
	// Shares has the tenants that hold slots, wait for some, or have a reserve; MaxListed at most.
	// It is nil for none. A pointer keeps the type comparable, as it is released.
	Shares *[]SlotShare `json:"shares,omitempty"`
	// Problem says why the tenants' reserves have no effect.
	Problem string `json:"problem,omitempty"`
}

// SlotShare is what one tenant has of a model's slots, on all nodes. Its JSON form is part of /cluster/status.
type SlotShare struct {
	// Model stands for all models that share backends with it. Slots are those of all their backends.
	Model string `json:"model"`
	Slots int    `json:"slots"`
	// Group names a group of backends with a share, which has slots of its own. It is "" for the other backends.
	Group string `json:"group,omitempty"`
	// Tenant is "" for the clients of the trusted listener.
	Tenant string  `json:"tenant"`
	Class  int     `json:"class"`
	Weight float64 `json:"weight"`
	// Reserved and Held count slots, Waiting counts requests.
	Reserved int `json:"reserved"`
	Held     int `json:"held"`
	Waiting  int `json:"waiting"`
	// Due is how many slots it should hold on average, by the settings and the requests of all tenants.
	Due float64 `json:"due"`
}

// QueueStatus returns the state of the queue.
func (s *Sources) QueueStatus() queueStatus {
	status := queueStatus{Problem: s.Roster.ReserveProblem(s.MaxActive), Auto: s.MaxActive == router.AutoMaxActive}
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
	if len(shares) > 0 {
		status.Shares = new(shares[:min(len(shares), MaxListed)])
	}
	return status
}

func (s *Sources) backendsByGroup() map[string]map[*router.Backend]bool {
	groups := make(map[string]map[*router.Backend]bool)
	for _, model := range s.Pool.Models() {
		group := s.Pool.SlotSharing(model).Group
		if groups[group] == nil {
			groups[group] = make(map[*router.Backend]bool)
		}
		members, _ := s.Pool.Model(model)
		for _, b := range members {
			groups[group][b] = true
		}
	}
	return groups
}

// slotShares returns the shares of one group of models on one side.
func (s *Sources) slotShares(group, side string, reserves tenant.Reserves, usage []tenant.TenantUsage) []SlotShare {
	idle := maps.Clone(reserves.Percent)
	for _, u := range usage {
		delete(idle, u.Tenant)
	}
	for name := range idle {
		usage = append(usage, tenant.TenantUsage{Tenant: name})
	}
	shares, demands := make([]SlotShare, len(usage)), make([]waitlist.Demand, len(usage))
	for i, u := range usage {
		t := cmp.Or(s.Roster.Named(u.Tenant), &tenant.Tenant{Class: s.DefaultClass, Weight: 1})
		demands[i] = waitlist.Demand{Tenant: u.Tenant, Class: t.Class, Weight: t.Weight, Requests: u.Held + u.Waiting}
		if s.MaxActive == router.AutoMaxActive && u.Waiting > 0 { // peers don't tell the sizes of their waiters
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
