package session

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"kvca/state"
)

func useOf(adapter int, slot state.Slot, at time.Duration) Turn {
	return Turn{Key: AdapterKey(fmt.Sprint("adapter-", adapter)), Slot: slot, At: at}
}

func TestAdapterKeyIsTheSameInEveryVersion(t *testing.T) {
	if got := AdapterKey("a"); got != 0x4c6f524c8601ec8c {
		t.Errorf("the key is %#x", got)
	}
}

func TestBackendKeepsTheAdaptersThatItUsedLast(t *testing.T) {
	var table Table
	for at, adapter := range []int{1, 2, 3, 1} {
		table.Record(useOf(adapter, 0, time.Duration(at)))
	}
	table.Record(useOf(1, 1, 9))
	for _, c := range []struct {
		use    Turn
		places int
		want   AdapterMemory
	}{
		{useOf(1, 0, 0), 2, AdapterMemory{Loaded: true, LastUse: 3}},
		{useOf(1, 1, 0), 2, AdapterMemory{Loaded: true, LastUse: 9}},
		{useOf(2, 0, 0), 2, AdapterMemory{Full: true, LastUse: 2}},
		{useOf(2, 0, 0), 3, AdapterMemory{Loaded: true, LastUse: 1}},
		{useOf(4, 0, 0), 4, AdapterMemory{}},
		{useOf(1, 7, 0), 2, AdapterMemory{}},
	} {
		if got := table.AdapterMemory(c.use, c.places); got != c.want {
			t.Errorf("%+v with %d places: got %+v, want %+v", c.use, c.places, got, c.want)
		}
	}
	if n := table.CountSince(Turn{}); n != 0 {
		t.Errorf("adapters count as %d sessions", n)
	}
}

// A peer gets the uses one by one in any order, or all at once from Recent.
func TestTablesAgreeOnAdaptersAndAreBounded(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		uses := rapid.SliceOfN(rapid.Custom(func(t *rapid.T) Turn {
			use := useOf(rapid.IntRange(0, 4*MaxAdapters).Draw(t, "adapter"), 0, time.Duration(rapid.IntRange(0, 50).Draw(t, "at")))
			use.Generation = rapid.Uint64Range(0, 1).Draw(t, "generation")
			return use
		}), 1, 50).Draw(t, "uses")
		for i := range rapid.IntRange(0, 2*MaxAdapters).Draw(t, "further") {
			uses = append(uses, Turn{Key: useOf(i, 0, 0).Key, Generation: 1, At: time.Duration(i % 50)})
		}
		replay := func(turns []Turn) []Turn {
			var table Table
			for _, turn := range turns {
				table.Record(turn)
			}
			return table.Recent(MaxSessions)
		}
		want := replay(uses)
		if len(want) == 0 || len(want) > MaxAdapters || !slices.Equal(replay(want), want) || !slices.Equal(replay(rapid.Permutation(uses).Draw(t, "order")), want) {
			t.Fatalf("the tables differ, or have %d uses", len(want))
		}
	})
}
