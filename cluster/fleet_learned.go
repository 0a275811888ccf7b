package cluster

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"reflect"

	"kvca/cluster/member"
	"kvca/state"
)

// This file changes the local fleet to follow other nodes. It adds, updates and removes learned backends, which are those taken over from
// a peer's roster (its list of backends). The argument given has the backends that are configured on peers, or kept from departed ones, by id.
//
// It also applies what operators have added or removed at any node. Such a change arrives as a fact, a versioned entry of which each
// backend has only the latest. Its Value and Text say what to do:
//
//	Value 0               remove the backend
//	Value 1 with Text     add the backend that Text describes in JSON
//	Value 1 without Text  leave the backend to the files: the fact cancels the removal or addition before it (fleet_commands.go)

// SettingsFollower is a Fleet that can change a learned backend while it runs.
type SettingsFollower interface {
	// FollowSettings gives a learned backend the settings of b. If they can't change in place, as a URL can't, it changes
	// nothing and returns false. The cluster then removes the backend and adds it again. It is called from the goroutine
	// that calls Fleet.Probe.
	FollowSettings(b Backend) (inPlace bool, err error)
}

// GroupFollower is a Fleet whose backends have groups. It has no effect on a SettingsFollower.
type GroupFollower interface {
	// FollowGroup moves a learned backend into the group that its peer has for it. It is called from the goroutine
	// that calls Fleet.Probe.
	FollowGroup(id, group string) error
}

// LockstepFollower is a Fleet whose backends may step together. It has no effect on a SettingsFollower.
type LockstepFollower interface {
	// FollowLockstep is FollowGroup for Backend.Lockstep.
	FollowLockstep(id, name string) error
}

// settings returns b without the sender's view of it. Every field that is not named here counts as a setting.
func (b Backend) settings() Backend {
	b.Health = ""
	b.Command = ""
	b.Learned = false
	b.Source = 0
	b.Instance = ""
	b.GuardedModels = nil
	b.IsGuarded = false
	b.IsAdded = false
	b.OverrulesFiles = false
	b.KeptFrom = ListOrigin{}
	return b
}

func sameSettings(a, b Backend) bool { return sameBackend(a.settings(), b.settings()) }

func sameBackend(a, b Backend) bool {
	if len(a.Models) == 0 && len(b.Models) == 0 {
		a.Models = b.Models // an empty list equals none
	}
	return reflect.DeepEqual(a, b)
}

// followSettings brings the learned backends up to date with the live peers that list them. While those disagree, as during a rollout, a
// backend keeps its settings until no peer has them any more. One that no live peer lists follows the list that is kept.
func (fs *fleetSync) followSettings(given map[string]Backend) {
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
	for _, m := range *fs.live.Load() {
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
		// A change that the fleet could not take is found again in every pass, and is tried only in the first.
		if !sameSettings(fs.lastChanges[id], theirs) {
			theirs.Health = given[id].Health
			fs.changeLearned(outdated[id], theirs)
		}
	}
	fs.lastChanges = changes
}

func (fs *fleetSync) changeLearned(own, theirs Backend) {
	inPlace, err := fs.changeInPlace(own, asLearned(theirs))
	switch {
	case err != nil:
		fs.cfg.Logger.Warn("cannot apply a backend's settings from a peer", "backend", own.ID, "error", err)
	case !inPlace:
		fs.removeLearned(own.ID)
		fs.addLearned(theirs)
	}
}

// changeInPlace is SettingsFollower.FollowSettings for any Fleet.
func (fs *fleetSync) changeInPlace(own, theirs Backend) (inPlace bool, err error) {
	if fleet, ok := fs.cfg.Fleet.(SettingsFollower); ok {
		return fleet.FollowSettings(theirs)
	}
	if own.URL != theirs.URL {
		return false, nil
	}
	if fleet, ok := fs.cfg.Fleet.(GroupFollower); ok && theirs.Group != own.Group {
		err = fleet.FollowGroup(own.ID, theirs.Group)
	}
	if fleet, ok := fs.cfg.Fleet.(LockstepFollower); ok && theirs.Lockstep != own.Lockstep {
		err = errors.Join(err, fleet.FollowLockstep(own.ID, theirs.Lockstep))
	}
	return true, err
}

// asLearned returns a peer's backend as this node takes it over.
func asLearned(b Backend) Backend {
	b.Learned = true
	b.IsAdded = false
	b.KeptFrom = ListOrigin{}
	if b.Health != healthDraining {
		b.Health = ""
	}
	return b
}

// learnMissing adds those of the peers' backends that are not among the node's own.
func (fs *fleetSync) learnMissing(given map[string]Backend, own map[string]bool) {
	maps.DeleteFunc(fs.refused, func(id string, b Backend) bool { return !sameSettings(b, given[id]) })
	for id, b := range given {
		_, wasRefused := fs.refused[id]
		if !own[id] && !wasRefused && !fs.facts.removed(id) {
			fs.addLearned(b)
		}
	}
	if len(given) > 0 {
		fs.readiness.hasBackends.Store(true)
		state.Wake(fs.readiness.progress)
	}
}

func (fs *fleetSync) addLearned(b Backend) {
	delete(fs.drains, b.ID) // that was a backend which has been removed
	if err := fs.cfg.Fleet.Add(asLearned(b)); err != nil {
		fs.refused[b.ID] = b
		fs.cfg.Logger.Warn("cannot add a peer's backend", "backend", b.ID, "url", b.URL, "error", err)
	}
}

// removeLearned uses Fleet.Remove, which only takes a learned backend away. An operator's removal needs Fleet.Drop: see applyRemoval.
func (fs *fleetSync) removeLearned(id string) {
	if err := fs.cfg.Fleet.Remove(id); err != nil {
		fs.cfg.Logger.Warn("cannot remove a learned backend", "backend", id, "error", err)
	}
}

// cancelsChange reports whether a fact only cancels an operator's earlier removal (Cluster.EndRemoval) or addition (Cluster.EndAddition).
// It has the form of an addition without a description, for which no release of KVCA adds a backend.
func cancelsChange(fact member.Fact) bool { return fact.Value != 0 && fact.Text == "" }

// applyChanges applies each addition and removal by operators once, so later local changes are kept. applied has the fact that was last
// applied for each backend, and is updated here.
func (fs *fleetSync) applyChanges(applied map[string]member.Fact) {
	present := make(map[string]Backend)
	for _, b := range fs.roster {
		present[b.ID] = b
	}
	changes := fs.facts.changes()
	maps.DeleteFunc(applied, func(id string, _ member.Fact) bool { _, known := changes[id]; return !known })
	maps.DeleteFunc(fs.added, func(id string, _ bool) bool { _, known := changes[id]; return !known })
	for id, fact := range changes {
		b, there := present[id]
		// A backend with a Source comes from this node's service discovery. A starting node may discover it after it has applied the
		// removal, so the removal applies again.
		rediscovered := fact.Value == 0 && b.Source != 0
		if last := applied[id]; last.Version == fact.Version && last.Origin == fact.Origin && !rediscovered {
			continue
		}
		applied[id] = fact
		_, isListed := fs.inFiles(id)
		switch {
		case cancelsChange(fact), fs.filesAgree(fact), fact.Text == neverListed && isListed:
			fs.leaveToFiles(id)
		case fact.Value == 0:
			delete(fs.added, id)
			if there {
				fs.applyRemoval(b)
			}
		default:
			fs.added[id] = true
			state.Wake(fs.fleetChanged) // the roster tells of that
			if there && backendDiffers(&b, fact.Text) {
				fs.applyRemoval(b)
				there = false
			}
			if !there {
				fs.applyAddition(id, fact.Text)
			}
		}
	}
}

// applyRemoval uses Fleet.Drop, which takes away a backend of any origin, also one from this node's own configuration.
func (fs *fleetSync) applyRemoval(b Backend) {
	fs.cfg.Logger.Warn("backend removed or replaced through a node's admin API", "backend", b.ID, "url", b.URL)
	if err := fs.cfg.Fleet.Drop(b.ID); err != nil {
		fs.cfg.Logger.Warn("cannot remove a backend that was removed at a peer", "backend", b.ID, "error", err)
	}
}

func (fs *fleetSync) applyAddition(id, text string) {
	var b Backend
	err := json.Unmarshal([]byte(text), &b)
	if err == nil && b.ID != id {
		err = fmt.Errorf("it calls itself %q", b.ID)
	}
	if err == nil {
		b.Health, b.Learned = "", false
		err = fs.cfg.Fleet.Add(b)
	}
	if err != nil {
		fs.cfg.Logger.Warn("cannot add a backend that was added at a peer", "backend", id, "error", err)
	}
}

// backendDiffers reports whether the backend that a fact's text describes differs from the local one with its id. If so, this node missed a
// removal in between.
func backendDiffers(b *Backend, text string) bool {
	var added Backend
	if json.Unmarshal([]byte(text), &added) != nil {
		return false
	}
	added.Events = b.Events // Fleet.Backends leaves them out
	// The admin API has no TLS settings, so a node's file may add them.
	added.ServerName = b.ServerName
	added.InsecureSkipVerify = b.InsecureSkipVerify
	return !sameSettings(added, *b)
}
