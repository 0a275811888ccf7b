package node

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"time"

	"kvca/bench/simtest"
	"kvca/state/blockmap"
	"kvca/state/ring"
)

func TestFullMapIsLoggedOnceAnHourWhileItDropsLocations(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		m, err := blockmap.New(blockmap.Config{MaxBytes: blockmap.MinBytes, TTL: 24 * time.Hour})
		if err != nil {
			t.Fatal(err)
		}
		var log simtest.Log
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go warnFullMap(ctx, m, slog.New(slog.NewTextHandler(&log, nil)))
		m.SetMirror(0, 100)
		blocks := uint64(0)
		for _, step := range []struct {
			name                   string
			mirror, blocks, logged int
			wait                   time.Duration
			full                   bool
		}{
			{"a mirror evicts", 100, 30_000, 0, time.Minute, false},
			{"the map has room", 0, 15_000, 0, time.Minute, false},
			{"the map evicts", 0, 15_000, 1, time.Minute, true},
			{"it goes on", 0, 100, 1, time.Minute, true},
			{"an hour later", 0, 0, 2, time.Hour, true},
			{"nothing more is dropped", 0, 0, 2, 2 * time.Hour, true},
		} {
			m.SetMirror(0, step.mirror)
			for range step.blocks {
				blocks++
				m.Learn(0, 0, []uint64{ring.Mix(blocks)}, 0)
			}
			time.Sleep(step.wait)
			if logged, full := strings.Count(log.String(), "--max-index-bytes"), m.Stats().Full; logged != step.logged || full != step.full {
				t.Errorf("%s: %d warnings and full is %v, want %d and %v", step.name, logged, full, step.logged, step.full)
			}
		}
	})
}
