package plan

import (
	"testing"
	"time"

	"kvca/bench/trace"
	"kvca/cmd/kvca/internal/recording"
)

func TestCopiesKeepAConversationWholeAndItsTextItsOwn(t *testing.T) {
	const conversations, turns = 9, 12
	var lines []*recording.Line // no answer has an end, so each turn is played as a session
	for i := range uint64(conversations * turns) {
		turn := i % turns
		l := &recording.Line{ID: i + 1, Timestamp: int64(1000 * i), Input: int(turn+1) * trace.UnitTokens, Output: 1}
		l.Units = []recording.Run{{1000 * (i/turns + 1), turn + 1}}
		if turn > 0 {
			l.After = i
		}
		lines = append(lines, l)
	}
	w := workloadOf(lines, 1)
	times := func(factor float64) workload { return w.multiply(factor, time.Minute, w.sharedNames(2)) }
	for want, copies := range map[int]workload{3: times(0.3), 27: times(3), 18: w.repeat(2, time.Hour), 36: times(2).repeat(2, time.Hour)} {
		played := make(map[uint64]int) // turns, by the first unit
		for _, s := range copies.Sessions {
			names := s.Requests[0].Names
			played[names[0]]++
			if len(names) != played[names[0]] {
				t.Fatalf("%d conversations: turn %d comes in place %d", want, len(names), played[names[0]])
			}
		}
		if len(played) != want || len(copies.Sessions) != want*turns {
			t.Errorf("%d conversations with %d turns, want %d whole ones", len(played), len(copies.Sessions), want)
		}
	}
}
