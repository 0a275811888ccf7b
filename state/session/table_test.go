package session

import (
	"math"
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
				Key: Key(rapid.IntRange(1, 6).Draw(t, "key")), Slot: state.Slot(rapid.IntRange(0, 2).Draw(t, "slot")),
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
			want[turn.Slot].Sessions += weight * min(float64(turn.Bytes)/FullBytes, 1)
			want[turn.Slot].Bytes += weight * float64(turn.Bytes)
		}
		for slot, got := range table.Residents(nil, 0, now) {
			if math.Abs(got.Sessions-want[slot].Sessions) > 1e-6 || math.Abs(got.Bytes-want[slot].Bytes) > 1 {
				t.Fatalf("slot %d has %+v, want %+v", slot, got, want[slot])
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
	if n := table.Residents(nil, 0, 0)[0].Sessions; !first || second || n != MaxSessions {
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
	table.Record(Turn{Key: 1, Bytes: 100, Slot: 1})
	if got := table.Residents(nil, 0, 0)[0]; got != (Residents{Sessions: 1, Bytes: 30_000, Generation: 1}) {
		t.Errorf("residents %+v", got)
	}
}
