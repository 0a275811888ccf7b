package cluster

// Suspecter is a Fleet that can test a backend more thoroughly than by its health check.
type Suspecter interface {
	// Suspect is a hint: a peer reports the backend unhealthy, and this node sees it healthy. It is called
	// once for each peer that begins to differ so, from the goroutine that calls Fleet.Probe.
	Suspect(id string)
}

// dispute is a peer's report that a backend is unhealthy, which this node sees healthy.
type dispute struct{ peer, backend string }

// suspectDisputed has the fleet test the backends with a new dispute. own lists this node's backends.
func (fs *fleetSync) suspectDisputed(own []Backend) {
	fleet, ok := fs.cfg.Fleet.(Suspecter)
	if !ok {
		return
	}
	healthy := make(map[string]bool, len(own))
	for _, b := range own {
		healthy[b.ID] = b.Health == "healthy"
	}
	disputes := make(map[dispute]bool)
	for _, p := range fs.peers.all() {
		p.mu.Lock()
		roster := p.roster
		p.mu.Unlock()
		for _, b := range roster {
			if b.Health == "unhealthy" && healthy[b.ID] {
				disputes[dispute{p.name, b.ID}] = true
			}
		}
	}
	for d := range disputes {
		if !fs.disputes[d] {
			fleet.Suspect(d.backend)
		}
	}
	fs.disputes = disputes
}
