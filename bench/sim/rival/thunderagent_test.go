package rival

import (
	"maps"
	"testing"
)

func TestThunderAgentPausesTheSmallestAndResumesItBeforeNewOnes(t *testing.T) {
	rule, sent := &ThunderAgent{Capacity: []int{100_000}}, map[uint64]int{}
	begin := func(id uint64, tokens int) { rule.Begin(id, tokens, func(int) { sent[id]++ }) }
	want := func(when string, turns map[uint64]int) {
		t.Helper()
		if !maps.Equal(sent, turns) {
			t.Fatalf("%s: turns sent %v, want %v", when, sent, turns)
		}
	}
	begin(1, 50_000)
	begin(2, 40_000)
	begin(3, 39_000)
	want("a new program does not fit", map[uint64]int{1: 1, 2: 1})
	rule.End(1, 51_000, false)
	rule.End(2, 41_000, false)
	begin(2, 42_000)
	rule.End(2, 47_000, false)
	rule.Schedule()
	begin(1, 52_000)
	begin(2, 48_000)
	want("above 0.95", map[uint64]int{1: 2, 2: 2})
	rule.End(1, 53_000, true)
	rule.Schedule()
	want("one of two fits below 0.85", map[uint64]int{1: 2, 2: 3})
	rule.ForceResume(3)
	want("at the limit", map[uint64]int{1: 2, 2: 3, 3: 1})
}
