package backend

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"time"

	"kvca/proxy/backend/dialect"
	"kvca/proxy/backend/health"
	"kvca/proxy/backend/reported"
	"kvca/router/fleet"
)

// flushRecorder is implemented by a Registry that distinguishes a flush from a restart. Several
// nodes may notice one restart, but each flush is a new one.
type flushRecorder interface {
	Flushed(b *fleet.Backend)
}

// ReportFlush invalidates what is known about the engine's cache, on all nodes.
func (b *Backend) ReportFlush() {
	if b.pool.Of(b.facts) != b {
		return // removed; another backend may have its number
	}
	b.engine.Update(func(e *reported.Engine) { e.Generation++ })
	if recorder, ok := b.pool.registry.(flushRecorder); ok {
		recorder.Flushed(b.facts)
		return
	}
	b.pool.registry.Void(b.facts)
}

// AwaitFirstCheck waits until the backend has been checked once, which PoolConfig.DiscoveryTimeout
// bounds, or until it is removed or ctx ends.
func (b *Backend) AwaitFirstCheck(ctx context.Context) {
	select {
	case <-b.checked:
	case <-b.done:
	case <-ctx.Done():
	}
}

// GetJSON decodes the engine's response to a GET, of 4 MiB at most. It fails unless the status
// is 200. status is 0 if no response came.
func (b *Backend) GetJSON(ctx context.Context, path string, into any) (status int, err error) {
	resp, err := b.DoCommand(ctx, http.MethodGet, path, b.probeHeader, nil)
	if err != nil {
		return 0, err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return resp.StatusCode, fmt.Errorf("read %s of %s: status %d", path, b.ID(), resp.StatusCode)
	}
	decoder := json.NewDecoder(io.LimitReader(resp.Body, maxProbeBytes))
	decoder.UseNumber()
	if err := decoder.Decode(into); err != nil {
		return resp.StatusCode, fmt.Errorf("read %s of %s: %w", path, b.ID(), err)
	}
	return resp.StatusCode, nil
}

// BeginCommand records that a control request is about to be sent, so that its effect is not
// mistaken for a stall. Call end once, when the engine has responded or the request has failed.
func (b *Backend) BeginCommand(e health.Effect) (end func(succeeded bool)) {
	if e == health.NoEffect {
		return func(bool) {}
	}
	b.changePause(func(p *health.PauseState) { p.Begin(e, b.Dialect().PausedPath != "") })
	return func(succeeded bool) {
		b.changePause(func(p *health.PauseState) { p.End(e, succeeded) })
		if !succeeded {
			b.inbox.probeNow()
		}
	}
}

// SetPeersEffect sets the health.PauseState.Effect of the other nodes, when that has changed.
func (b *Backend) SetPeersEffect(e health.Effect) {
	b.changePause(func(p *health.PauseState) { p.SetAtPeers(e, b.Dialect().PausedPath != "") })
	if e != health.Pauses {
		b.inbox.probeNow()
	}
}

// SuspectPause schedules a check of whether the engine is paused, because its rejection of a
// request has said so.
func (b *Backend) SuspectPause() {
	b.changePause((*health.PauseState).MarkUnverified)
	b.inbox.probeNow()
}

// MayBePaused reports whether the engine is known to be paused, and otherwise asks it, since it may
// have been paused directly. One that lacks the path for that may be paused too: some trainers'
// servers have a pause of their own. ctx bounds the wait.
func (b *Backend) MayBePaused(ctx context.Context) bool {
	d := b.Dialect()
	if b.PauseState().Paused || d.PausedPath == "" {
		return true
	}
	// No response means no pause.
	status, body, _ := b.askAside(ctx, http.MethodGet, d.PausedPath, nil)
	return isMissingPath(status) || status == http.StatusOK && d.IsPaused(body)
}

// PauseState returns a copy of what is known about the engine's pause, and about the commands that
// run on it.
func (b *Backend) PauseState() health.PauseState {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.cond.Pause
}

func (b *Backend) changePause(change func(*health.PauseState)) {
	b.updateCondition(func(c *health.Condition, _ time.Time) { change(&c.Pause) })
}

// checkPause asks an engine that is paused, or may be, whether that is so.
func (w *watcher) checkPause(ctx context.Context) {
	if p := w.PauseState(); p.Paused || p.Unverified {
		w.askPaused(ctx, w.pool.config.HealthTimeout)
	}
}

// askPaused asks the engine whether it is paused, and records a response that comes within timeout.
// A timeout and a server error change nothing. An engine that has no such path is not paused. It
// does not ask while a command of this node runs, and drops the response if a command has come in
// between (PauseState.Version).
func (b *Backend) askPaused(ctx context.Context, timeout time.Duration) {
	before, d := b.PauseState(), b.Dialect()
	if before.Commands > 0 {
		return
	}
	answered, paused := true, false
	if d.PausedPath != "" {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		status, body, err := b.askAside(ctx, http.MethodGet, d.PausedPath, nil)
		answered = err == nil && status < http.StatusInternalServerError
		paused = status == http.StatusOK && d.IsPaused(body)
		if answered {
			b.hidesPauses.Store(status == http.StatusNotFound && b.hasPostRoute(ctx, d.PausePath))
		}
	}
	b.changePause(func(p *health.PauseState) { p.ApplyAnswer(before.Version, answered, paused) })
}

// FetchAdapters asks the engine for reported.Inventory.Adapters. It fails if the engine gives no
// list before ctx ends.
func (b *Backend) FetchAdapters(ctx context.Context) (map[string]string, error) {
	var list struct{ Data []dialect.ModelCard }
	_, err := b.GetJSON(ctx, dialect.ModelsPath, &list)
	return reported.AdaptersOf(list.Data), err
}
