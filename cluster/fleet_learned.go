package cluster

import (
	"errors"
	"maps"
	"reflect"

	"kvca/state"
)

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
	return b
}

func sameSettings(a, b Backend) bool { return sameBackend(a.settings(), b.settings()) }

func sameBackend(a, b Backend) bool {
	if len(a.Models) == 0 && len(b.Models) == 0 {
		a.Models = b.Models // an empty list equals none
	}
	return reflect.DeepEqual(a, b)
}

// followSettings brings the learned backends up to date with the live peers that list them. While those disagree, as
// during a rollout, a backend stays as it is until none of them lists it so. given is that of readRosters.
func (fs *fleetSync) followSettings(given map[string]Backend) {
	outdated := make(map[string]Backend)
	for _, b := range fs.cfg.Fleet.Backends() {
		if b.Learned {
			outdated[b.ID] = b
		}
	}
	changes := make(map[string]Backend)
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
		// A fleet that can't take a change gets it only once.
		if !sameSettings(fs.followed[id], theirs) {
			theirs.Health = given[id].Health
			fs.changeLearned(outdated[id], theirs)
		}
	}
	fs.followed = changes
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

func (fs *fleetSync) removeLearned(id string) {
	if err := fs.cfg.Fleet.Remove(id); err != nil {
		fs.cfg.Logger.Warn("cannot remove a learned backend", "backend", id, "error", err)
	}
}
