package health

// Effect is what a control request does to an engine's scheduler.
type Effect uint8

// The effects.
const (
	NoEffect Effect = iota
	// Occupies keeps the scheduler from its requests until the engine responds, as a weight update
	// does.
	Occupies
	// Resumes ends a pause.
	Resumes
	// Pauses stops the scheduler until it is resumed.
	Pauses
)

// PauseState says whether an engine's scheduler is stopped on purpose. A paused engine that is busy
// with an update does not respond when asked about its pause, and neither does a hung engine. So a
// pause lasts until the engine denies it, and each node tells its peers which commands it has
// forwarded.
type PauseState struct {
	Paused     bool   // the engine has said so, or was told to
	ordered    bool   // this node has forwarded that pause
	Commands   int    // this node's commands that have no response yet
	atPeers    Effect // see Backend.SetPeersEffect
	Version    uint64 // grows with each command, to detect outdated responses
	Unverified bool   // the next health check must ask the engine
}

// ExplainsStall reports whether a lack of progress has a known cause.
func (p PauseState) ExplainsStall() bool {
	return p.Paused || p.Commands > 0 || p.atPeers != NoEffect
}

// IsOccupied reports whether a command has no response yet.
func (p PauseState) IsOccupied() bool { return p.Commands > 0 || p.atPeers == Occupies }

// Begin records that a command is being sent. canAsk says that the engine reports when a pause has
// ended. Other engines fail their health checks during one.
func (p *PauseState) Begin(e Effect, canAsk bool) {
	p.Version++
	p.Commands++
	if e == Pauses && canAsk {
		p.Paused = true
		p.ordered = true
	}
}

// End records the end of a command. After a pause or a resume that has failed, only the engine's
// own report counts.
func (p *PauseState) End(e Effect, succeeded bool) {
	p.Version++
	p.Commands--
	if e == Resumes || e == Pauses && !succeeded {
		p.setPaused(false)
		p.Unverified = !succeeded
	}
}

func (p *PauseState) setPaused(on bool) {
	p.Paused = on
	p.ordered = p.ordered && on
}

// Effect is what this node has done to the engine, and what still holds.
func (p PauseState) Effect() Effect {
	switch {
	case p.ordered:
		return Pauses
	case p.Commands > 0:
		return Occupies
	}
	return NoEffect
}

// SetAtPeers records the Effect of the other nodes. canAsk is as in Begin.
func (p *PauseState) SetAtPeers(e Effect, canAsk bool) {
	p.Version++
	p.atPeers = e
	p.Paused = p.Paused || e == Pauses && canAsk
}

// MarkUnverified makes the next health check ask the engine.
func (p *PauseState) MarkUnverified() { p.Unverified = true }

// ApplyAnswer applies the result of a pause check that began at the given version.
func (p *PauseState) ApplyAnswer(version uint64, answered, paused bool) {
	p.Unverified = false
	if answered && p.Version == version {
		p.setPaused(paused)
	}
}
