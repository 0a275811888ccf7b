package member

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"kvca/state"
)

// WaitingState is the state, in status and metrics, of a live member beyond Config.MaxMembers.
const WaitingState = "waiting"

// waiting returns the live members beyond the limit, in the order of their own start times. Nodes
// with the same list therefore agree, and the longest-waiting member becomes active first.
func (r *memberList) waiting() map[string]bool {
	if r.live <= r.maxActive {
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
	names := make(map[string]bool, len(live)-r.maxActive)
	for _, m := range live[r.maxActive:] {
		names[m.Name] = true
	}
	return names
}

// activeMembers returns the active members, or only this node if it is waiting. It logs who started or
// stopped waiting, and warns near the limit. Run's goroutine calls it.
func (m *Members) activeMembers(live []Member) []Member {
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
				m.logWaiting(&o)
			}
		default:
			with = append(with, o)
			if m.waiting[o.Name] {
				m.log.Info("node has a place in the cluster now", "node", o.Name, "address", o.Address)
			}
		}
	}
	if state.NearBound(m.activeCount, len(with), m.config.MaxMembers) {
		m.log.Warn("the cluster is near its limit of nodes: further nodes will serve alone",
			"nodes", len(with), "most", m.config.MaxMembers)
	}
	m.activeCount = len(with)
	changed := !maps.Equal(waiting, m.waiting)
	m.waiting = waiting
	if changed {
		state.Wake(m.joinSoon) // compare with a live member soon: all must know the same ones
	}
	if waiting[m.config.Name] {
		return self
	}
	return with
}

// logWaiting counts and logs that a live member, or this node, has no place.
func (m *Members) logWaiting(o *Member) {
	m.metrics.refused.WithLabelValues(clusterFull).Inc()
	which := "that node"
	if o.Name == m.config.Name {
		which = "this node"
	}
	m.log.Warn("node refused", "node", o.Name, "address", o.Address, "reason", clusterFull, "most", m.config.MaxMembers,
		"text", fmt.Sprintf("the cluster is at its limit of %d nodes, all started before %s, which serves alone until one of them stops: "+
			"run fewer nodes, or give some another --cluster-name", m.config.MaxMembers, which))
}
