package main

import (
	"math"
	"testing"

	"kvca/bench/report"
	"kvca/bench/testbed"
)

func TestCostIsCheckedAgainstTheCheapestPeer(t *testing.T) {
	w := workload{growingPrompts, largeShape}
	gateway := func(name string, cost float64) *contender {
		return &contender{Gateway: &testbed.Gateway{Name: name}, cost: map[workload][]float64{w: {cost}}}
	}
	var out report.Writer
	checkCost(&out, []*contender{gateway("kvca", 120), gateway("plain", 100), gateway("smg", 500), gateway("sglang-router", 100)}, w)
	want := `* goal met: growing, 400 kB takes 1.20 times the floor; at most 1.6
* goal missed by 20.0 %: growing, 400 kB takes less than every cache-aware peer
* goal missed by 100.0 %: growing, 400 kB takes 1.20 times sglang-router; at most 0.6
`
	if out.String() != want {
		t.Errorf("report:\n%s", &out)
	}
}

func TestCostIsComparedRoundByRound(t *testing.T) {
	w := workload{growingPrompts, largeShape}
	own := &contender{cost: map[workload][]float64{w: {110, 240}}}
	earlier := &contender{cost: map[workload][]float64{w: {100, 200}}}
	if ratio, margin := compareCost(own, earlier); math.Abs(ratio-1.149) > 0.001 || math.Abs(margin-0.1) > 0.001 {
		t.Errorf("got %.4f ± %.4f, want 1.149 ± 0.100", ratio, margin)
	}
}
