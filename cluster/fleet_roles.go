package cluster

import (
	"cmp"
	"maps"
	"slices"
)

// This file keeps the roles prefill and decode the same on all nodes. A learned backend takes its role from the peer's roster, which
// is that peer's list of backends. A role has no effect while live members disagree on it.

// BackendRole is a backend's configured part in split requests.
type BackendRole struct {
	Role          string `json:"role,omitempty"`
	KVTransfer    string `json:"kv_transfer,omitempty"`
	BootstrapPort int    `json:"bootstrap_port,omitempty"`
}

func (r BackendRole) name() string { return cmp.Or(r.Role, "both") }

// RoleWaits names, by backend, the live members that have another role for it, and so keep its role from taking effect. They would send
// whole requests to prefill engines, which look idle to them while the other members keep such requests away.
type RoleWaits map[string][]string

// peerRole is what one peer has configured for a backend.
type peerRole struct {
	peer string
	role BackendRole
}

// applyRoles gives learned backends their peers' roles, and tells the fleet which members disagree.
func (fs *fleetSync) applyRoles() {
	own := fs.cfg.Fleet.Backends()
	others, confirmed := fs.compareRoles(own)
	waits := make(RoleWaits)
	for _, b := range own {
		if b.Learned && len(others[b.ID]) > 0 && !confirmed[b.ID] {
			b.BackendRole = others[b.ID][0].role
			if err := fs.cfg.Fleet.SetRole(b.ID, b.BackendRole); err != nil {
				fs.cfg.Logger.Warn("cannot apply a backend role from a peer", "backend", b.ID, "error", err)
			}
		}
		for _, other := range others[b.ID] {
			if other.role.name() != b.name() {
				waits[b.ID] = append(waits[b.ID], other.peer)
			}
		}
	}
	if !maps.EqualFunc(waits, fs.roleWaits, slices.Equal) {
		fs.roleWaits = waits
		fs.cfg.Fleet.SetRoleWaits(waits)
	}
}

// compareRoles returns, by backend, what the live members have configured differently, and whether any has the same.
func (fs *fleetSync) compareRoles(own []Backend) (others map[string][]peerRole, confirmed map[string]bool) {
	here := make(map[string]BackendRole, len(own))
	for _, b := range own {
		here[b.ID] = b.BackendRole
	}
	others, confirmed = make(map[string][]peerRole), make(map[string]bool)
	for _, m := range *fs.live.Load() {
		for _, b := range fs.rosterOf(m.Name) {
			switch role, known := here[b.ID]; {
			case !known, b.Learned:
			case role == b.BackendRole:
				confirmed[b.ID] = true
			default:
				others[b.ID] = append(others[b.ID], peerRole{m.Name, b.BackendRole})
			}
		}
	}
	return others, confirmed
}
