package main

import (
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
* BROKEN: growing, 400 kB takes less than every cache-aware peer
* goal missed by 100.0 %: growing, 400 kB takes 1.20 times sglang-router; at most 0.6
`
	if out.String() != want {
		t.Errorf("report:\n%s", &out)
	}
}
