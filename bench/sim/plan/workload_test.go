package plan

import (
	"math"
	"testing"
	"time"

	"kvca/bench/sim/recording"
	"kvca/bench/sim/trace"
)

func TestReplayedResponsesKeepTheRecordedMeanLength(t *testing.T) {
	const requests, output = 300, 50
	for name, input := range map[string]func(i int) int{
		"all end within a unit": func(int) int { return 751 },
		"all begin a new unit":  func(int) int { return 700 },
		"prompts of any length": func(i int) int { return 700 + 37*i },
	} {
		var lines []*recording.Line
		for i := range requests {
			l := &recording.Line{Timestamp: int64(1000 * i), Input: input(i), Output: output}
			l.Units = []recording.Run{{uint64(1000 * i), uint64(recording.Units(l.Input + l.Output))}}
			lines = append(lines, l)
		}
		played := 0.0
		for _, s := range workloadOf(lines, 1).Sessions {
			played += float64(s.Requests[0].OutputTokens) / requests
		}
		if math.Abs(played/output-1) > 0.05 {
			t.Errorf("%s: the mean answer has %.1f tokens, want %d", name, played, output)
		}
	}
}

func TestCopiedConversationsKeepAllTurnsAndGetTheirOwnText(t *testing.T) {
	const conversations, turns = 9, 12
	var lines []*recording.Line // no response has an end time, so each turn is replayed as a separate session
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
		played := make(map[uint64]int) // turns per conversation, keyed by the first unit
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
