package feed

import (
	"fmt"
	"maps"
	"time"
)

// Status is what a feed knows about itself.
type Status struct {
	State   string    // connecting, replaying, live or degraded
	Problem string    // for an operator: what is wrong and what to do; empty if nothing
	Silent  bool      // requests flow and no events come
	Seq     uint64    // of the batch applied last
	Last    time.Time // when a batch came last; zero if none did

	Counts
}

// Counts are what a feed has counted since it began.
type Counts struct {
	Batches uint64            // applied
	Events  uint64            // in them, of any group
	Gaps    uint64            // noticed
	Replays uint64            // asked for
	Damaged uint64            // batches that could not be read
	Dropped uint64            // live batches for which there was no space
	Overlap uint64            // live batches that were known already
	Resets  map[string]uint64 // by Reason, of those that occurred; read only
}

// countReset counts in a new map, because a published Status shares the old one.
func (c *Counts) countReset(why Reason) {
	resets := make(map[string]uint64)
	maps.Copy(resets, c.Resets)
	resets[string(why)]++
	c.Resets = resets
}

// state is the mode's name in status.
func (m *machine) state() string {
	switch {
	case m.mode == connecting:
		return "connecting"
	case m.mode == replaying:
		return "replaying"
	case m.needsReplay:
		return "degraded"
	}
	return "live"
}

// Status returns the feed's current state without blocking.
func (f *Feed) Status() Status {
	status := *f.status.Load()
	if n := f.listener.foreign.Load(); n > 0 {
		status.Problem = fmt.Sprintf("%d messages at %s were ignored because they did not come from the engine that connected last: "+
			"give each engine an endpoint of its own", n, f.config.Endpoint)
	}
	return status
}

// Reason is why a source was reset.
type Reason string

// The reasons, a closed set, as status and metrics name them.
const (
	ResetGap     Reason = "gap"     // batches are missing and can't be replayed
	ResetRestart Reason = "restart" // another process publishes, or may do so
	ResetWrapped Reason = "wrapped" // the replay ring no longer has the batch that was applied last
	ResetDamaged Reason = "damaged" // a batch could not be read
	ResetCleared Reason = "cleared" // the engine cleared its cache
	ResetDown    Reason = "down"    // the event socket stayed down
	ResetResync  Reason = "resync"  // a full replay has begun
	ResetVoid    Reason = "void"    // Feed.Void
	ResetGroups  Reason = "groups"  // the blocks that were taken turned out to be another group's
)
