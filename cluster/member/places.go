package member

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"kvca/state"
)

// WaitingState is what status and metrics call a live member that has no place. See
// Config.MaxMembers.
const WaitingState = "waiting"

// waiting names the live members that have no place in the cluster: all but the r.places
// that started first, by their own clocks. So nodes that know the same members agree
// without asking each other, and a place that becomes free goes to whoever has waited
// longest.
func (r *roster) waiting() map[string]bool {
	if r.live <= r.places {
		return nil
	}
	live := make([]*Member, 0, r.live)
	for _, m := range r.members {
		if m.State.Live() {
			live = append(live, m)
		}
	}
	slices.SortFunc(live, func(a, b *Member) int {
		return cmp.Or(cmp.Compare(a.Meta.Boot, b.Meta.Boot), cmp.Compare(a.Name, b.Name))
	})
	names := make(map[string]bool, len(live)-r.places)
	for _, m := range live[r.places:] {
		names[m.Name] = true
	}
	return names
}

// withPlaces gives the live members that this node is in a cluster with, itself included:
// those that have a place, or itself alone while it has none. It logs whose place has
// come or gone since the last call, and that places are running out. Run's goroutine
// calls it.
func (m *Members) withPlaces(live []Member) []Member {
	waiting := make(map[string]bool)
	var with, self []Member
	for _, o := range live {
		if o.Name == m.config.Name {
			self = []Member{o}
		}
		switch {
		case o.Waiting:
			waiting[o.Name] = true
			if !m.waiting[o.Name] {
				m.refuseForRoom(&o)
			}
		default:
			with = append(with, o)
			if m.waiting[o.Name] {
				m.log.Info("node has a place in the cluster now", "node", o.Name, "address", o.Address)
			}
		}
	}
	if state.NearBound(m.placesTaken, len(with), m.config.MaxMembers) {
		m.log.Warn("the cluster has nearly as many nodes as it can: each one beyond serves by itself",
			"nodes", len(with), "most", m.config.MaxMembers)
	}
	m.placesTaken = len(with)
	changed := !maps.Equal(waiting, m.waiting)
	m.waiting = waiting
	if changed {
		m.signal(m.hurry) // compare with a live member soon: all must know the same ones
	}
	if waiting[m.config.Name] {
		return self
	}
	return with
}

// refuseForRoom counts and logs that a live member, or this node, has no place.
func (m *Members) refuseForRoom(o *Member) {
	m.metrics.refused.WithLabelValues(string(noRoom)).Inc()
	which := "that node"
	if o.Name == m.config.Name {
		which = "this node"
	}
	m.log.Warn("node refused", "node", o.Name, "address", o.Address, "reason", string(noRoom), "most", m.config.MaxMembers,
		"text", fmt.Sprintf("the cluster has %d nodes, the most that it can have, and all of them started before %s, which serves its clients by itself until one of them ends: "+
			"run fewer nodes, or give some another --cluster-name", m.config.MaxMembers, which))
}
