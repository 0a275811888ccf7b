package events

import (
	"fmt"
	"time"

	"kvca/state/kvindex"
)

// The backoff between two full replays of a source.
const (
	minResyncWait = 30 * time.Second
	maxResyncWait = 10 * time.Minute
)

// resyncBackoff spaces out one source's replays. Each is expensive and may fill the index again.
type resyncBackoff struct {
	next time.Time // not before
	wait time.Duration
}

// due reports whether an attempt may be made now, and counts it. The wait doubles with each
// attempt, and starts over after maxResyncWait without one.
func (h *resyncBackoff) due(now time.Time) bool {
	if now.Before(h.next) {
		return false
	}
	if now.Sub(h.next) > maxResyncWait {
		h.wait = 0
	}
	h.wait = min(max(2*h.wait, minResyncWait), maxResyncWait)
	h.next = now.Add(h.wait)
	return true
}

// indexFullProblem describes a source whose blocks did not all fit into the index.
func indexFullProblem(held *kvindex.SourceStats) string {
	if !held.Partial {
		return ""
	}
	return fmt.Sprintf("the index is full: %d blocks were dropped; raise --max-kv-index-bytes", held.Dropped)
}

// resyncPartial requests a replay for one source that dropped blocks, if there is room. It reports
// whether it did, so that the others wait and see how much room is left.
func (g *subscription) resyncPartial(now time.Time, room func() bool) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, f := range g.feeds {
		if !f.replay || !f.source.Stats().Partial || f.Status().State != "live" || !room() || !f.backoff.due(now) {
			continue
		}
		g.reader.cfg.Logger.Info("the KV index has room again: requesting a full replay", "backend", g.backend.ID, "rank", f.rank)
		f.Resync()
		return true
	}
	return false
}
