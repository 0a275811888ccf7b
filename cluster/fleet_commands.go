package cluster

// The values of Backend.Command.
const (
	// CommandRunning says that the engine is busy with a control request, such as a weight update.
	CommandRunning = "running"
	// CommandPaused says that a control request has paused the engine.
	CommandPaused = "paused"
)

// CommandFollower is a Fleet that wants to know what peers have done to engines, so that it does not take a
// pause or an update for a stall.
type CommandFollower interface {
	// FollowCommand gives the peers' Backend.Command for a backend when that has changed, "" for none. It is
	// called from the goroutine that calls Fleet.Probe.
	FollowCommand(id, command string)
}

// followCommands passes on the changes in the peers' commands. own lists this node's backends.
func (fs *fleetSync) followCommands(own []Backend) {
	fleet, ok := fs.cfg.Fleet.(CommandFollower)
	if !ok {
		return
	}
	atPeers := make(map[string]string)
	for _, m := range *fs.live.Load() {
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
			fleet.FollowCommand(b.ID, command)
		}
		if command != "" {
			followed[b.ID] = command
		}
	}
	fs.commands = followed
}
