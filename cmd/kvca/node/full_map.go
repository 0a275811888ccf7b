package node

import (
	"context"
	"log/slog"
	"time"

	"kvca/proxy/timing"
	"kvca/state/blockmap"
)

// How often the block map is checked for lack of room, and how often that is logged at most.
const (
	checkMapEvery    = 5 * time.Second
	warnFullMapEvery = time.Hour
)

// warnFullMap logs when the block map drops locations for lack of room. It runs until ctx ends.
func warnFullMap(ctx context.Context, m *blockmap.Map, log *slog.Logger) {
	var reported uint64
	for timing.Sleep(ctx, checkMapEvery) {
		s := m.Stats()
		if s.Evicted == reported {
			continue
		}
		log.Warn("the block map is full, so conversations are forgotten before their TTL; raise --max-index-bytes on all nodes",
			"max_bytes", s.MaxBytes, "locations", s.Locations, "dropped", s.Evicted-reported)
		reported = s.Evicted
		timing.Sleep(ctx, warnFullMapEvery)
	}
}
