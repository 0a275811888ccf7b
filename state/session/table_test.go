package session

import (
	"fmt"
	"math"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"kvca/state"
)

func TestOrderAndRepetitionOfTurnsDoNotMatter(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var turns []Turn
		last, now := map[Key]Turn{}, -time.Hour
		for range rapid.IntRange(1, 30).Draw(t, "turns") {
			now += time.Duration(rapid.IntRange(1, 1200).Draw(t, "gap")) * time.Second
			turn := Turn{
				Key: Key(rapid.IntRange(1, 6).Draw(t, "key")), Backend: state.BackendNumber(rapid.IntRange(0, 2).Draw(t, "slot")),
				Bytes: rapid.Int64Range(0, 1<<20).Draw(t, "bytes"), At: now,
			}
			turns, last[turn.Key] = append(turns, turn, turn), turn
		}
		var table Table
		for _, turn := range rapid.Permutation(turns).Draw(t, "order") {
			table.Record(turn)
		}
		var want [3]Residents
		for key, turn := range last {
			if got, _ := table.Last(key, now); got != turn {
				t.Fatalf("last turn %+v, want %+v", got, turn)
			}
			weight := math.Exp(-(now - turn.At).Minutes() / 10)
			want[turn.Backend].Sessions += weight * min(float64(turn.Bytes)/FullBytes, 1)
			want[turn.Backend].Bytes += weight * float64(turn.Bytes)
		}
		for number, got := range table.ResidentsWithin(nil, 0, 10*time.Minute, now) {
			if math.Abs(got.Sessions-want[number].Sessions) > 1e-6 || math.Abs(got.Bytes-want[number].Bytes) > 1 {
				t.Fatalf("slot %d has %+v, want %+v", number, got, want[number])
			}
		}
	})
}

func TestFullTableDropsTheLeastRecentlyUsed(t *testing.T) {
	var table Table
	for key := range Key(MaxSessions) {
		table.Record(Turn{Key: key + 1, Bytes: FullBytes})
	}
	table.Record(Turn{Key: 1, Bytes: FullBytes})
	table.Record(Turn{Key: MaxSessions + 1, Bytes: FullBytes})
	_, first := table.Last(1, 0)
	_, second := table.Last(2, 0)
	if n := table.ResidentsWithin(nil, 0, 10*time.Minute, 0)[0].Sessions; !first || second || n != MaxSessions {
		t.Errorf("first kept: %v, second kept: %v, %v residents", first, second, n)
	}
	if got := table.Recent(2); got[0].Key != 1 || got[1].Key != MaxSessions+1 {
		t.Errorf("the most recent are %+v", got)
	}
	if _, ok := table.Last(1, MaxIdle+1); ok {
		t.Error("a session outlived MaxIdle")
	}
}

func TestNewGenerationStartsWithoutResidents(t *testing.T) {
	var table Table
	table.Record(Turn{Key: 1, Bytes: 100})
	table.Record(Turn{Key: 2, Bytes: 30_000, Generation: 1})
	table.Record(Turn{Key: 1, Bytes: 100, Backend: 1})
	if got := table.ResidentsWithin(nil, 0, 10*time.Minute, 0)[0]; got != (Residents{Sessions: 1, Bytes: 30_000, Generation: 1}) {
		t.Errorf("residents %+v", got)
	}
}

func TestNoteIsFoundButUsesNoSlot(t *testing.T) {
	var table Table
	table.Record(Turn{Key: NoteKey(7), At: 1})
	table.Record(Turn{Key: 7, At: 1})
	if _, found := table.Last(NoteKey(7), 2); !found {
		t.Error("the note is lost")
	}
	if got := table.CountSince(Turn{Key: 1}); got != 1 {
		t.Errorf("%d sessions have used the backend, want 1", got)
	}
}

func TestCountSinceCountsOtherSessionsOfOneBackend(t *testing.T) {
	var table Table
	for _, turn := range []Turn{
		{Key: 1, At: 1},
		{Key: 2, At: 5},
		{Key: 3, At: 6},
		{Key: 3, At: 7},
		{Key: 4, At: 7},
		{Key: 4, At: 8, Backend: 1},
		{Key: 5, At: 9, Generation: 1},
	} {
		table.Record(turn)
	}
	if n := table.CountSince(Turn{Key: 2, At: 5}); n != 1 {
		t.Errorf("%d sessions, want only the third", n)
	}
	for key := range Key(1000) {
		table.Record(Turn{Key: key + 1, At: 10})
	}
	if n := table.CountSince(Turn{}); n != maxRecent {
		t.Errorf("%d sessions, want the bound of %d", n, maxRecent)
	}
}

func TestResidentsDecayOverTheGivenTime(t *testing.T) {
	var table Table
	const start = 100 * time.Hour
	table.Record(Turn{Key: 1, Bytes: FullBytes, At: start})
	table.Record(Turn{Key: 2, Bytes: FullBytes, At: start - 20*time.Hour}) // from a peer's snapshot
	for _, fadeTime := range []time.Duration{2 * time.Second, 20 * time.Second, 3 * time.Minute, 10 * time.Minute} {
		got := table.ResidentsWithin(nil, 0, fadeTime, start+fadeTime)[0].Sessions
		if !(got >= math.Exp(-2) && got <= math.Exp(-0.5)) {
			t.Errorf("a session counts %v after %v, want about 0.37", got, fadeTime)
		}
	}
}

func useOf(adapter int, number state.BackendNumber, at time.Duration) Turn {
	return Turn{Key: AdapterKey(fmt.Sprint("adapter-", adapter)), Backend: number, At: at}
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
