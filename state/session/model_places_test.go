package session

import (
	"testing"
	"time"
)

const (
	testBlock  = 1024
	testRefill = 30 * time.Second
)

// running returns the place of a running session. Its prompt has groupBlocks blocks that its group
// shares, and then ownBlocks unique ones.
func running(id, group uint64, groupBlocks, ownBlocks int) Place {
	chain := make([]uint64, groupBlocks+ownBlocks)
	for i := range chain {
		chain[i] = group
		if i >= groupBlocks {
			chain[i] = 1000 + id
		}
	}
	return Place{
		ID: id, Stage: Running, Stay: 1, Owner: Owner{Weight: 1}, Landmarks: LandmarksOf(chain, testBlock),
		PromptBytes: int64(len(chain) * testBlock), Bytes: int64(ownBlocks * testBlock),
	}
}

// teachPauses makes a session return 50 times after the given pause, and then end. It returns the
// time at which the session ends.
func teachPauses(table *Places, pause time.Duration) (now time.Duration) {
	p := running(999, 0, 0, 64)
	p.Keep = time.Hour
	for p.Turn = 1; p.Turn <= 50; p.Turn++ {
		p.At = now
		for _, p.Stage = range []Stage{Running, Paused} {
			table.Record(p)
		}
		now += pause
	}
	p.Stage, p.At = Ended, now
	table.Record(p)
	return now
}

func TestAdmissionToleratesLongerPausesWhereItSavesMore(t *testing.T) {
	for name, c := range map[string]struct {
		pause   time.Duration
		groups  uint64 // the number of shared prefixes among 24 admitted sessions
		waiters bool
		pays    bool
	}{
		"short pauses":                     {8 * time.Second, 24, false, true},
		"longer pauses":                    {20 * time.Second, 24, false, false},
		"the same in groups of six":        {20 * time.Second, 4, false, true},
		"the same behind one prompt":       {20 * time.Second, 1, false, false},
		"the same while sessions wait":     {20 * time.Second, 24, true, true},
		"long pauses while sessions wait":  {40 * time.Second, 24, true, false},
		"very long pauses, groups waiting": {80 * time.Second, 4, true, false},
	} {
		var table Places
		table.Record(running(500, 500, 0, 1)) // keeps the table's statistics for the model alive
		now := teachPauses(&table, c.pause)
		for id := range uint64(24) {
			table.Record(running(1+id, 1+id%c.groups, 64, 8))
		}
		if c.waiters {
			waiter := running(100, 100, 64, 8)
			waiter.Stage = Waiting
			table.Record(waiter)
		}
		if keep := table.Model(0, testRefill, now).Keep; keep > 0 != c.pays {
			t.Errorf("%s: a place is kept for %v", name, keep)
		}
	}
}
