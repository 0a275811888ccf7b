package session

import (
	"testing"
	"time"
)

const (
	testBlock  = 1024
	testRefill = 30 * time.Second
)

// running returns a running place whose prompt has so many blocks of a group's text, and then so many of its own.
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

// teachPauses has a session come back 50 times after such a pause, and end. It returns the time at which it does.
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

func TestLongerPausesPayWhereMoreIsSaved(t *testing.T) {
	for name, c := range map[string]struct {
		pause   time.Duration
		groups  uint64 // of 24 residents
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
		table.Record(running(500, 500, 0, 1)) // keeps what is known of the model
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

func TestPromptThatQuestionsShareTakesRoomAheadOfSessions(t *testing.T) {
	var table Places
	agent := running(1, 1, 0, 64)
	table.Record(agent)
	for id := range uint64(3) {
		question := running(10+id, 2, 64, 0)
		question.Stay = 0
		table.Record(question)
	}
	if ahead := table.UsageAhead(&agent, time.Second); ahead.Bytes != 64*testBlock {
		t.Errorf("%+v is ahead, want the questions' prompt once", ahead)
	}
}

func TestOneOfSessionsThatGrowInStepHasAllOthersAhead(t *testing.T) {
	var table Places
	for id := range uint64(5) {
		table.Record(running(1+id, 0, 0, 64))
	}
	most := 0
	for id := range uint64(5) {
		next := running(5-id, 0, 0, 65)
		next.Turn = 1
		most = max(most, table.UsageAhead(&next, time.Second).Sessions)
		table.Record(next)
	}
	if most != 4 {
		t.Errorf("at most %d are ahead of any, so none gives way in a cache that holds four", most)
	}
}

func TestNextBurstInheritsOnlyAProvenShare(t *testing.T) {
	for name, c := range map[string]struct {
		evidence Evidence
		turns    uint32
		isKept   bool
	}{
		"hits while room was left for growth": {Hit, 1000, false},
		"hits beyond the cache's size":        {Hit, 3000, true},
		"misses":                              {Miss, 10, true},
	} {
		var table Places
		waiter, resident := running(1, 0, 0, 64), running(2, 0, 0, 64)
		waiter.Stage, resident.Stage, resident.Keep, resident.Evidence = Waiting, Paused, time.Hour, c.evidence
		table.Record(waiter)
		for resident.Turn = range c.turns {
			table.Record(resident)
		}
		learned, want := table.Model(0, testRefill, 0).Share, 1.0
		if c.isKept {
			want = learned
		}
		waiter.Stage = Ended
		table.Record(waiter)
		if got := table.Model(0, testRefill, 2*time.Hour).Share; got != want || learned == 1 {
			t.Errorf("%s: a share of %.2f is %.2f once the sessions have gone, want %.2f", name, learned, got, want)
		}
	}
}
