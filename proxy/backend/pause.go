package backend

import (
	"context"
	"net/http"
	"time"
)

// Effect is what a control request does to an engine's scheduler.
type Effect uint8

// The effects.
const (
	NoEffect Effect = iota
	// Occupies keeps the scheduler from its requests until the engine answers, as a weight update does.
	Occupies
	// Resumes ends a pause.
	Resumes
	// Pauses stops the scheduler until it is resumed.
	Pauses
)

// pauseState says whether an engine's scheduler stands still on purpose. A paused engine that is busy with
// an update answers no question about that, and neither does one that hangs. So a pause lasts until the
// engine denies it, and each node tells its peers what it has passed on.
type pauseState struct {
	paused   bool   // the engine has said so, or was told to
	ordered  bool   // this node has passed on that pause
	commands int    // of this node, that the engine has not answered yet
	atPeers  Effect // see Backend.SetPeersEffect
	version  uint64 // grows with each command, so that an answer from before it is ignored
	doubted  bool   // the next health check is to ask the engine
}

// excusesDrought reports whether a lack of progress has a known cause.
func (p *pauseState) excusesDrought() bool {
	return p.paused || p.commands > 0 || p.atPeers != NoEffect
}

// begin records that a command is being sent. canAsk says that the engine tells when a pause has ended.
// Other engines fail their health checks during one.
func (p *pauseState) begin(e Effect, canAsk bool) {
	p.version++
	p.commands++
	if e == Pauses && canAsk {
		p.paused = true
		p.ordered = true
	}
}

// end records the end of a command. After a pause or a resume that has failed, only the engine's own word counts.
func (p *pauseState) end(e Effect, succeeded bool) {
	p.version++
	p.commands--
	if e == Resumes || e == Pauses && !succeeded {
		p.setPaused(false)
		p.doubted = !succeeded
	}
}

func (p *pauseState) setPaused(on bool) {
	p.paused = on
	p.ordered = p.ordered && on
}

// effect is what this node has done to the engine, and what still holds.
func (p *pauseState) effect() Effect {
	switch {
	case p.ordered:
		return Pauses
	case p.commands > 0:
		return Occupies
	}
	return NoEffect
}

// BeginCommand says that a control request is about to be sent, so that its effect is not taken for a
// stall. Call end once, when the engine has answered or the request has failed.
func (b *Backend) BeginCommand(e Effect) (end func(succeeded bool)) {
	if e == NoEffect {
		return func(bool) {}
	}
	b.changePause(func(p *pauseState) { p.begin(e, b.Dialect().PausedPath != "") })
	return func(succeeded bool) {
		b.changePause(func(p *pauseState) { p.end(e, succeeded) })
		if !succeeded {
			b.probeNow()
		}
	}
}

// Effect returns Pauses or Occupies while a command that this node has passed on has that effect, and
// else NoEffect.
func (b *Backend) Effect() Effect {
	p := b.pauseState()
	return p.effect()
}

// SetPeersEffect takes the Effect of the other nodes, when that has changed.
func (b *Backend) SetPeersEffect(e Effect) {
	b.changePause(func(p *pauseState) {
		p.version++
		p.atPeers = e
		p.paused = p.paused || e == Pauses && b.Dialect().PausedPath != ""
	})
	if e != Pauses {
		b.probeNow()
	}
}

// SuspectPause has the engine asked soon whether it is paused, because it has refused a request with such words.
func (b *Backend) SuspectPause() {
	b.changePause(func(p *pauseState) { p.doubted = true })
	b.probeNow()
}

// IsPaused reports whether the engine has said that it is paused, or has been told to by any node.
func (b *Backend) IsPaused() bool { return b.pauseState().paused }

func (b *Backend) pauseState() pauseState {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.cond.pause
}

func (b *Backend) changePause(change func(*pauseState)) {
	b.updateCondition(func(c *condition, _ time.Time) { change(&c.pause) })
}

// checkPause asks an engine that is paused, or may be, whether that is so.
func (w *watcher) checkPause(ctx context.Context) {
	if p := w.pauseState(); p.paused || p.doubted {
		w.askPaused(ctx, w.pool.config.HealthTimeout)
	}
}

// askPaused asks the engine whether it is paused, and records an answer that comes within timeout. Silence and a
// server's error change nothing. An engine that has no such path is not paused.
func (b *Backend) askPaused(ctx context.Context, timeout time.Duration) {
	before, d := b.pauseState(), b.Dialect()
	if before.commands > 0 {
		return
	}
	answered, paused := true, false
	if d.PausedPath != "" {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		status, body, err := b.client.AskAside(ctx, http.MethodGet, d.PausedPath, nil)
		answered = err == nil && status < http.StatusInternalServerError
		paused = status == http.StatusOK && d.IsPaused(body)
	}
	b.changePause(func(p *pauseState) {
		p.doubted = false
		if answered && p.version == before.version {
			p.setPaused(paused)
		}
	})
}
