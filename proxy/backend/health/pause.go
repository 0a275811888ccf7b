package health

// Effect is what a control request does to an engine's scheduler.
type Effect uint8

// The effects.
const (
	NoEffect Effect = iota
	// Occupies keeps the scheduler from its requests until the engine answers, as a weight update
	// does.
	Occupies
	// Resumes ends a pause.
	Resumes
	// Pauses stops the scheduler until it is resumed.
	Pauses
)

// PauseState says whether an engine's scheduler stands still on purpose. A paused engine that is
// busy with an update answers no question about that, and neither does one that hangs. So a pause
// lasts until the engine denies it, and each node tells its peers what it has passed on.
type PauseState struct {
	Paused     bool   // the engine has said so, or was told to
	ordered    bool   // this node has passed on that pause
	Commands   int    // of this node, that the engine has not answered yet
	atPeers    Effect // see Backend.SetPeersEffect
	Version    uint64 // grows with each command, so that a response from before it is ignored
	Unverified bool   // the next health check is to ask the engine
}

// ExplainsStall reports whether a lack of progress has a known cause.
func (p PauseState) ExplainsStall() bool {
	return p.Paused || p.Commands > 0 || p.atPeers != NoEffect
}

// IsOccupied reports whether a command has no response yet.
func (p PauseState) IsOccupied() bool { return p.Commands > 0 || p.atPeers == Occupies }

// Begin records that a command is being sent. canAsk says that the engine tells when a pause has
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
// own word counts.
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

// SetAtPeers takes the Effect of the other nodes. canAsk is as in Begin.
func (p *PauseState) SetAtPeers(e Effect, canAsk bool) {
	p.Version++
	p.atPeers = e
	p.Paused = p.Paused || e == Pauses && canAsk
}

// MarkUnverified has the next health check ask the engine.
func (p *PauseState) MarkUnverified() { p.Unverified = true }

// ApplyAnswer ends a question that was asked at a version.
func (p *PauseState) ApplyAnswer(version uint64, answered, paused bool) {
	p.Unverified = false
	if answered && p.Version == version {
		p.setPaused(paused)
	}
}
