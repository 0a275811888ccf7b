package fleetsync

import (
	"maps"
	"slices"

	"kvca/cluster"
	"kvca/state/ring"
)

// appliedDrain is a drain or its end. A backend that has replaced another, as for a new URL, must
// be drained again.
type appliedDrain struct {
	on      bool
	backend cluster.BackendRef
}

// applyDrains drains the backends that an operator has drained, and the learned ones that are
// draining on all peers that have them configured. It applies each change once. Repeating a drain
// that was made at this node is harmless. given comes from readRosters.
func (fs *Service) applyDrains(given map[string]Backend) {
	ordered, drains := fs.orders.drains(), make(map[string]appliedDrain)
	for _, b := range fs.cfg.Fleet.Backends() {
		// An order is an operator's latest command for the backend: its Value is 1 to drain, and 0
		// to undrain.
		order, hasOrder := ordered[b.ID]
		theirs := given[b.ID]
		on := order.Value != 0 || b.Learned && theirs.IsDraining()
		was, applied := fs.drains[b.ID]
		if !hasOrder && !on && !applied {
			continue
		}
		drains[b.ID] = appliedDrain{on, fs.host.BackendRef(ring.Key(b.ID))}
		if applied && was.on == on && (!on || was == drains[b.ID]) {
			continue
		}
		if err := fs.cfg.Fleet.Drain(b.ID, on); err != nil && fs.routesTo(b.ID) {
			fs.host.Logger.Warn("cannot apply a peer's drain", "backend", b.ID, "drain", on, "error", err)
		}
	}
	fs.drains = drains
}

// routesTo reports whether a backend is there now: it may have gone since the roster was
// made.
func (fs *Service) routesTo(id string) bool {
	return slices.ContainsFunc(fs.cfg.Fleet.Backends(), func(b Backend) bool { return b.ID == id })
}

// applyRosters adds, changes, drains and removes learned backends, and probes those whose health a
// peer reports differently.
func (fs *Service) applyRosters() {
	given, health := fs.readRosters()
	fs.followSettings(given)
	own := make(map[string]bool)
	backends := fs.cfg.Fleet.Backends() // the list may have changed since it was sent
	fs.followCommands(backends)
	fs.suspectDisputed(backends)
	for _, b := range backends {
		own[b.ID] = true
		_, isGiven := given[b.ID]
		if b.Learned && !fs.cfg.LearnBackends {
			isGiven = fs.awaitsLister(b.ID) || isGiven
		}
		if b.Learned && !isGiven {
			fs.removeLearned(b.ID)
		} else if b.Learned {
			fs.followReadiness(&b, given[b.ID])
		}
		if h := health[b.ID]; h != "" && h != b.Health && fs.probed[b.ID] != h {
			fs.cfg.Fleet.Probe(b.ID)
		}
	}
	fs.probed = health
	if fs.cfg.LearnBackends {
		fs.learnMissing(given, own)
	}
	fs.applyDrains(given)
	fs.lists.noteUnlisted(fs.sent.Backends, given)
}

// followReadiness takes over what the peers say of a learned backend's pod. A drain hides that, so
// nothing changes while they drain it.
func (fs *Service) followReadiness(own *Backend, theirs Backend) {
	if own.PodNotReady != theirs.PodNotReady && !theirs.IsDraining() {
		_ = fs.cfg.Fleet.SetPodNotReady(own.ID, theirs.PodNotReady) // it fails only for a backend that is gone
	}
}

// readRosters returns the backends that live peers have configured or that are kept from departed
// ones, and their health at the peers. One of given is draining only if it is on all the peers that
// have it configured. readRosters also updates the lists that are kept.
func (fs *Service) readRosters() (given map[string]Backend, health map[string]string) {
	given, health = make(map[string]Backend), make(map[string]string)
	rosters := fs.liveRosters()
	for _, r := range rosters {
		for _, b := range r.backends {
			health[b.ID] = b.Health
			if _, listed := given[b.ID]; !b.Learned && (!listed || b.Health != healthDraining) {
				b.KeptFrom = ListOrigin{}
				given[b.ID] = b
			}
		}
	}
	if fs.cfg.LearnBackends {
		if fs.lists.update(fs.ownRoster(), rosters, fs.orders.changes()) {
			fs.FleetChanged() // the roster tells of the kept lists
		}
		fs.lists.addKept(given, fs.orders.drains())
	}
	return given, health
}

// followCommands passes on the changes in the peers' commands. own lists this node's backends.
func (fs *Service) followCommands(own []Backend) {
	atPeers := make(map[string]string)
	for _, m := range fs.host.LiveMembers() {
		for _, b := range fs.rosterOf(m.Name) {
			if b.Command != "" && atPeers[b.ID] != CommandPaused {
				atPeers[b.ID] = b.Command
			}
		}
	}
	followed := make(map[string]string)
	for _, b := range own {
		command := atPeers[b.ID]
		if command != fs.commands[b.ID] {
			fs.cfg.Fleet.FollowCommand(b.ID, command)
		}
		if command != "" {
			followed[b.ID] = command
		}
	}
	fs.commands = followed
}

// dispute is a peer's report that a backend is unhealthy, which this node sees healthy.
type dispute struct{ peer, backend string }

// suspectDisputed has the fleet test the backends with a new dispute. own lists this node's
// backends.
func (fs *Service) suspectDisputed(own []Backend) {
	healthy := make(map[string]bool, len(own))
	for _, b := range own {
		healthy[b.ID] = b.Health == "healthy"
	}
	disputes := make(map[dispute]bool)
	for _, p := range fs.host.Peers() {
		for _, b := range fs.rosterOf(p.Name()) {
			if b.Health == "unhealthy" && healthy[b.ID] {
				disputes[dispute{p.Name(), b.ID}] = true
			}
		}
	}
	for d := range disputes {
		if !fs.disputes[d] {
			fs.cfg.Fleet.Suspect(d.backend)
		}
	}
	fs.disputes = disputes
}

// followSettings brings the learned backends up to date with the live peers that list them. While
// those disagree, as during a rollout, a backend keeps its settings until no peer has them any
// more. One that no live peer lists follows the list that is kept.
func (fs *Service) followSettings(given map[string]Backend) {
	outdated := make(map[string]Backend)
	for _, b := range fs.cfg.Fleet.Backends() {
		if b.Learned {
			outdated[b.ID] = b
		}
	}
	changes := make(map[string]Backend)
	for id, own := range outdated {
		if kept := given[id]; kept.KeptFrom.Node != "" && !sameSettings(own, kept) {
			changes[id] = kept
		}
	}
	for _, m := range fs.host.LiveMembers() {
		for _, theirs := range fs.rosterOf(m.Name) {
			own, isLearned := outdated[theirs.ID]
			switch {
			case !isLearned || theirs.Learned:
			case sameSettings(own, theirs):
				delete(outdated, own.ID)
				delete(changes, own.ID)
			default:
				changes[own.ID] = theirs
			}
		}
	}
	for id, theirs := range changes {
		// A change that the fleet could not take is found again in every pass, and is tried only in
		// the first.
		if !sameSettings(fs.lastChanges[id], theirs) {
			theirs.Health = given[id].Health
			theirs.PodNotReady = given[id].PodNotReady
			fs.changeLearned(outdated[id], theirs)
		}
	}
	fs.lastChanges = changes
}

func (fs *Service) changeLearned(own, theirs Backend) {
	inPlace, err := fs.cfg.Fleet.FollowSettings(asLearned(theirs))
	switch {
	case err != nil:
		fs.host.Logger.Warn("cannot apply a backend's settings from a peer", "backend", own.ID, "error", err)
	case !inPlace:
		fs.removeLearned(own.ID)
		fs.addLearned(theirs)
	}
}

// learnMissing adds the peers' backends that are not among the node's own.
func (fs *Service) learnMissing(given map[string]Backend, own map[string]bool) {
	maps.DeleteFunc(fs.refused, func(id string, b Backend) bool { return !sameSettings(b, given[id]) })
	for id, b := range given {
		_, wasRefused := fs.refused[id]
		if !own[id] && !wasRefused && !fs.orders.removed(id) {
			fs.addLearned(b)
		}
	}
	if len(given) > 0 {
		fs.hasBackends.Store(true)
		fs.host.NoteSyncProgress()
	}
}

func (fs *Service) addLearned(b Backend) {
	delete(fs.drains, b.ID) // that was a backend which has been removed
	if err := fs.cfg.Fleet.Add(asLearned(b)); err != nil {
		fs.refused[b.ID] = b
		fs.host.Logger.Warn("cannot add a peer's backend", "backend", b.ID, "url", b.URL, "error", err)
	}
}

// removeLearned uses Fleet.Remove, which only takes a learned backend away. An operator's removal
// needs Fleet.Drop: see applyRemoval.
func (fs *Service) removeLearned(id string) {
	if err := fs.cfg.Fleet.Remove(id); err != nil {
		fs.host.Logger.Warn("cannot remove a learned backend", "backend", id, "error", err)
	}
}

// peerRole is what one peer has configured for a backend.
type peerRole struct {
	peer string
	role BackendRole
}

// applyRoles gives learned backends their peers' roles, and reports to the fleet which members
// disagree.
func (fs *Service) applyRoles() {
	own := fs.cfg.Fleet.Backends()
	others, confirmed := fs.compareRoles(own)
	waits := make(RoleWaits)
	for _, b := range own {
		if b.Learned && len(others[b.ID]) > 0 && !confirmed[b.ID] {
			b.BackendRole = others[b.ID][0].role
			if err := fs.cfg.Fleet.SetRole(b.ID, b.BackendRole); err != nil {
				fs.host.Logger.Warn("cannot apply a backend role from a peer", "backend", b.ID, "error", err)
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

// compareRoles returns, by backend, what the live members have configured differently, and whether
// any has the same.
func (fs *Service) compareRoles(own []Backend) (others map[string][]peerRole, confirmed map[string]bool) {
	here := make(map[string]BackendRole, len(own))
	for _, b := range own {
		here[b.ID] = b.BackendRole
	}
	others, confirmed = make(map[string][]peerRole), make(map[string]bool)
	for _, m := range fs.host.LiveMembers() {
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
