package session

import (
	"slices"
	"testing"

	"kvca/cmd/kvca/test/simtest/longtest"
)

func TestRanksKeepAllHoldersOfAPrefix(t *testing.T) {
	var table Ranks
	table.Record([]RankEntry{{1, 0b001}, {2, 0b010}, {1, 0b100}, {1, 0b001}})
	if got := table.Holders(1); got != 0b101 {
		t.Errorf("holders %b", got)
	}
	if got, want := table.Recent(5), []RankEntry{{2, 0b010}, {1, 0b101}}; !slices.Equal(got, want) {
		t.Errorf("recent entries %v, want %v", got, want)
	}
}

func TestRanksForgetWhatIsNotRecordedAgain(t *testing.T) {
	longtest.SkipIfShort(t)
	var table Ranks
	table.Record([]RankEntry{{1, 1}, {2, 1}})
	for key := range uint64(2 * generationEntries) {
		table.Record([]RankEntry{{key + 3, 1}})
		if key == generationEntries {
			table.Record([]RankEntry{{2, 1}})
		}
	}
	if table.Holders(1) != 0 || table.Holders(2) != 1 {
		t.Errorf("holders of the idle prefix %b, and of the used one %b", table.Holders(1), table.Holders(2))
	}
	if n := len(table.Recent(3 * generationEntries)); n > 2*generationEntries {
		t.Errorf("%d entries", n)
	}
}
