package cluster

import "errors"

// GroupFollower is a Fleet whose backends have groups.
type GroupFollower interface {
	// FollowGroup moves a learned backend into the group that its peer has for it. It is called from the goroutine
	// that calls Fleet.Probe.
	FollowGroup(id, group string) error
}

// LockstepFollower is a Fleet whose backends may step together.
type LockstepFollower interface {
	// FollowLockstep is FollowGroup for Backend.Lockstep.
	FollowLockstep(id, name string) error
}

// followGroups gives the learned among own the groups and locksteps of given, the backends configured on peers.
func (fs *fleetSync) followGroups(own []Backend, given map[string]Backend) {
	for _, b := range own {
		theirs, known := given[b.ID]
		if !b.Learned || !known {
			continue
		}
		var err error
		if fleet, ok := fs.cfg.Fleet.(GroupFollower); ok && theirs.Group != b.Group {
			err = fleet.FollowGroup(b.ID, theirs.Group)
		}
		if fleet, ok := fs.cfg.Fleet.(LockstepFollower); ok && theirs.Lockstep != b.Lockstep {
			err = errors.Join(err, fleet.FollowLockstep(b.ID, theirs.Lockstep))
		}
		if err != nil {
			fs.cfg.Logger.Warn("cannot apply a backend group from a peer", "backend", b.ID, "error", err)
		}
	}
}
