package pace

import (
	"slices"
	"testing"
	"time"
)

func TestStreamsGatherOnAsFewEnginesAsTheyNeed(t *testing.T) {
	for name, c := range map[string]struct {
		own       Load // on engine 5
		stream    Stream
		withBatch int // how many of the eight engines run a batch
		want      []int
	}{
		"no batch":               {want: []int{0, 1, 2, 3, 4, 5, 6, 7}},
		"the first stream":       {withBatch: 8, want: []int{0}},
		"where the others are":   {own: Load{Duty: 0.2}, withBatch: 8, want: []int{5}},
		"where the batch is not": {own: Load{Duty: 0.2}, withBatch: 6, want: []int{6, 7}},
		"too much prefill":       {own: Load{Duty: 1.2}, withBatch: 8, want: []int{5, 0, 1}},
		"too few slots":          {own: Load{Fill: 0.9}, withBatch: 8, want: []int{5, 0}},
		"a low goal":             {own: Load{Duty: 0.2}, stream: Stream{Goal: 35 * time.Millisecond}, withBatch: 8, want: []int{5, 0}},
		"a generous goal":        {stream: Stream{Goal: 10 * time.Second}, withBatch: 8, want: []int{0, 1, 2, 3, 4, 5, 6, 7}},
		"long conversations":     {own: Load{Duty: 0.2, Turnover: 0.1}, stream: Stream{Pause: time.Minute}, withBatch: 8, want: []int{5, 0}},
	} {
		var all []Candidate
		for i := range 8 {
			all = append(all, Candidate{State: &State{IdleStep: 0.03, TokenSeconds: 0.05}, Key: uint64(i), Ref: i})
			if i < c.withBatch {
				all[i].Loads[2].Duty = 0.9
			}
		}
		all[5].Loads[0] = c.own
		split := Gather(all, c.stream)
		var got []int
		for _, c := range all[:split.Needed] {
			got = append(got, c.Ref)
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: it may use %v, want %v", name, got, c.want)
		}
	}
}

func TestEnginesThatOnlyCacheConversationsAreReleased(t *testing.T) {
	all := make([]Candidate, 8)
	for i := range all {
		all[i].State = &State{KeepsCache: i < 2}
		if i >= 2 {
			all[i].Loads[2].Duty = 0.9
		}
	}
	if split := Gather(all, Stream{Pause: time.Minute}); split.Needed != 1 {
		t.Errorf("streams without a load need %d engines", split.Needed)
	}
}

func TestPausesFollowHitsAndMissesUntilConversationsStop(t *testing.T) {
	var p Pauses
	p.AddHit(10*time.Second, 0)
	afterHit := p.Longest(0)
	p.AddMiss(0)
	if afterHit != 15*time.Second || p.Longest(0) != firstPause || p.Longest(time.Hour) != 0 {
		t.Errorf("%v after a hit, %v after a miss, and %v an hour later", afterHit, p.Longest(0), p.Longest(time.Hour))
	}
}

func TestStreamsOfAFastModelGatherUpToTheMinimumGoal(t *testing.T) {
	for idle, want := range map[float64]int{0.005: 1, 0.03: 2} {
		s := State{IdleStep: idle}
		s.Loads[0].Steps = 0.5
		s.Loads[2].Duty = 0.9
		if got := Gather(slices.Repeat([]Candidate{{State: &s}}, 4), Stream{}).Needed; got != want {
			t.Errorf("with an idle step of %v s they use %d engines, want %d", idle, got, want)
		}
	}
}
