package sim

import (
	"testing"

	"kvca/bench/trace"
	"kvca/state/chain"
)

func TestMarksAreThoseThatTheProductSets(t *testing.T) {
	var marks []trace.Mark
	for i := range 12 {
		marks = append(marks, trace.Mark{Name: uint64(i), Tokens: 64 * (i + 1)})
	}
	// With blocks of 512 bytes every other mark is at a block's end.
	got := marksOf(marks, 512)
	if len(got) != 6 || got[0] != (chain.Mark{Bytes: 256, Hash: 0}) || got[5] != (chain.Mark{Bytes: 2816, Hash: 10}) {
		t.Errorf("%v", got)
	}
	if got = marksOf(marks, 4096); len(got) != maxMarks || got[7].Hash != 11 {
		t.Errorf("%v", got)
	}
}
