package cluster

// GroupFollower is a Fleet whose backends have groups.
type GroupFollower interface {
	// FollowGroup moves a learned backend into the group that its peer has for it. It is called from the goroutine
	// that calls Fleet.Probe.
	FollowGroup(id, group string) error
}

// followGroups gives the learned among own the groups of given, the backends configured on peers.
func (fs *fleetSync) followGroups(own []Backend, given map[string]Backend) {
	fleet, ok := fs.cfg.Fleet.(GroupFollower)
	if !ok {
		return
	}
	for _, b := range own {
		theirs, known := given[b.ID]
		if !b.Learned || !known || theirs.Group == b.Group {
			continue
		}
		if err := fleet.FollowGroup(b.ID, theirs.Group); err != nil {
			fs.cfg.Logger.Warn("cannot apply a backend group from a peer", "backend", b.ID, "error", err)
		}
	}
}
