package session

import (
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/state"
)

func drawPlace(t *rapid.T) Place {
	id, turn, stage := rapid.Uint64Range(1, 6).Draw(t, "id"), rapid.Uint32Range(0, 3).Draw(t, "turn"), Stage(rapid.IntRange(0, 3).Draw(t, "stage"))
	return Place{ // one record for each ID, turn and stage
		ID: id, Conversation: Key(id % 2), Session: Key(id), Owner: Owner{Tenant: Key(id % 3), Weight: 1}, Turn: turn, Stage: stage, Stay: 1,
		Cache: Cache{Backend: state.BackendNumber((id + uint64(turn)) % 2)}, Bytes: int64(100*id) + int64(turn), Keep: time.Minute,
	}
}

func TestTablesAgreeOnPlacesInAnyOrder(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		records := rapid.SliceOfN(rapid.Custom(drawPlace), 1, 40).Draw(t, "records")
		latest := map[uint64]Place{}
		var table Places
		for _, p := range rapid.Permutation(slices.Concat(records, records)).Draw(t, "order") {
			table.Record(p)
			if last, ok := latest[p.ID]; !ok || last.isBefore(&p) {
				latest[p.ID] = p
			}
		}
		for _, now := range []time.Duration{0, time.Hour} {
			var want [2]Usage
			var waiters Usage
			for _, p := range latest {
				if p.IsResident(now) {
					want[p.Backend].add(&p, 1)
				} else if p.Stage == Waiting {
					waiters.add(&p, 1)
				}
			}
			got := table.Usages(nil, []Cache{{Backend: 0}, {Backend: 1}}, now)
			if got[0].Usage != want[0] || got[1].Usage != want[1] || table.Model(0, 0, now).Waiters != waiters {
				t.Fatalf("at %v got %+v, want %+v and the waiters %+v", now, got, want, waiters)
			}
		}
	})
}

func TestPlacesAreBounded(t *testing.T) {
	longtest.SkipIfShort(t)
	longtest.SkipIfRaced(t)
	var table Places
	for id := range uint64(MaxPlaces + 1000) {
		table.Record(Place{
			ID: id, Model: Key(id), Conversation: Key(id % 2 * id), Session: Key(id), Owner: Owner{Tenant: Key(id)},
			Cache: Cache{Backend: state.BackendNumber(id % 1000)}, Stage: Stage(id % 4), Keep: time.Hour,
		})
	}
	for name, n := range map[string]int{
		"places": len(table.byID), "order": table.order.Len(), "models": len(table.models), "sessions": len(table.bySession),
		"probes": len(table.byProbe), "counted": len(table.open[""]) + len(table.expiry),
	} {
		if n > MaxPlaces {
			t.Errorf("%d %s", n, name)
		}
	}
	if n := len(table.byProbe[probeKey{}]); n > maxSiblings {
		t.Errorf("%d siblings", n)
	}
}

func TestNextTurnFindsThePlaceThatItContinues(t *testing.T) {
	chain := []uint64{10, 11, 12, 13}
	var table Places
	for _, p := range []Place{
		{ID: 1, Stage: Paused, Probe: Probe{1, 11}},
		{ID: 2, Stage: Paused, Probe: Probe{2, 99}},
		{ID: 3, Stage: Running, Probe: Probe{2, 12}, PromptBytes: 100},
		{ID: 4, Stage: Waiting, Probe: Probe{3, 13}},
		{ID: 5, Stage: Running, Probe: Probe{1, 11}},
	} {
		table.Record(p)
	}
	for bytes, want := range map[int64]uint64{100: 1, 101: 3} { // a prompt of equal length is a sibling, not a follow-up
		if got, _ := table.Previous(0, chain, bytes); got.ID != want {
			t.Errorf("%d bytes continue place %d, want %d", bytes, got.ID, want)
		}
	}
	if _, ok := table.Previous(1, chain, 101); ok {
		t.Error("another conversation finds the place")
	}
}

func TestBestKeepCoversThePausesWorthWaitingFor(t *testing.T) {
	const s = time.Second
	for _, c := range []struct {
		pauses      []time.Duration // a negative pause never ends
		refill      time.Duration
		least, most time.Duration
	}{
		{[]time.Duration{20 * time.Millisecond, 100 * time.Millisecond}, s / 2, s / 10, s / 7},
		{[]time.Duration{s, 2 * s, 10 * s, -1}, time.Minute, 10 * s, 14 * s},
		{[]time.Duration{s, 2 * s, 5 * time.Minute}, time.Minute, 2 * s, 3 * s},
		{[]time.Duration{s, -1, -1}, time.Minute, 0, 0},
		{[]time.Duration{5 * time.Minute, time.Hour}, time.Minute, 0, 0},
	} {
		var p Pauses
		for _, pause := range slices.Repeat(c.pauses, 100) {
			if p.count(1); pause > 0 {
				p.end(pause, 1)
			}
		}
		if got := p.BestKeep(c.refill); got < c.least || got > c.most {
			t.Errorf("%+v: got %v", c, got)
		}
	}
}
