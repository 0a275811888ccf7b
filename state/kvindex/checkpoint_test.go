package kvindex

import "testing"

func TestMatchEndsAtLastCheckpoint(t *testing.T) {
	x, run := newIndex(t, MinBytes), stored(1, 2, 3, 4)
	s := open(t, x, Origin{})
	tail := &Stored{Hashes: []uint64{3, 4}, Tier: CPU}
	for _, step := range []struct {
		what        string
		do          func()
		blocks, cpu int
	}{
		{"without checkpoints", func() { s.Store(run) }, 4, 0},
		{"a checkpoint of an unknown block", func() { s.SetCheckpoint(9, true) }, 4, 0},
		{"two checkpoints", func() { s.SetCheckpoint(1, true); s.SetCheckpoint(3, true) }, 3, 0},
		{"the end in a slower tier", func() { s.Store(tail); s.Remove(tail.Hashes, GPU) }, 3, 1},
		{"its block removed and stored again", func() { s.Remove(tail.Hashes, CPU); s.Store(run) }, 1, 0},
		{"none left", func() { s.SetCheckpoint(1, false) }, 0, 0},
		{"after a reset", func() { s.Reset(); s.Store(run) }, 4, 0},
	} {
		step.do()
		var r Result
		x.Lookup(promptOf(run), &r)
		want := [Tiers]int{GPU: (step.blocks - step.cpu) * run.BlockSize, CPU: step.cpu * run.BlockSize}
		if m, _ := r.Of(0); m.Tokens != step.blocks*run.BlockSize || m.TierTokens != want || m.Tokens+m.PastCheckpoint != len(run.Tokens) {
			t.Errorf("%s: %+v, want %v by tier", step.what, m, want)
		}
	}
}

func TestEventsNewerThanLookupAreNotForgotten(t *testing.T) {
	x, run := newIndex(t, MinBytes), stored(1, 2)
	s, p := open(t, x, Origin{}), promptOf(run)
	var r Result
	s.Store(run)
	x.Lookup(p, &r)
	s.Store(run)
	x.ForgetStale(&r, 0, 0, p, 0)
	if got := tokensOf(x, p, 0); got != len(run.Tokens) {
		t.Errorf("%d tokens are left of blocks stored after the lookup, want all", got)
	}
	x.Lookup(p, &r)
	x.ForgetStale(&r, 0, 0, p, 0)
	if got := tokensOf(x, p, 0); got != 0 {
		t.Errorf("%d tokens are left of blocks stored before the lookup, want none", got)
	}
}
