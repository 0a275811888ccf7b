package main

import (
	"math"
	"strings"
	"testing"

	"kvca/bench/lab/report"
	"kvca/bench/lab/testbed"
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

func TestProductionIsComparedWithThePeersPlainTurn(t *testing.T) {
	w := workload{growingPrompts, largeShape}
	var list []*contender
	for name, cost := range map[string]float64{"kvca": 100, testbed.Production: 300, "smg": 500, "sglang-router": 200} {
		list = append(list, &contender{Gateway: &testbed.Gateway{Name: name}, cost: map[workload][]float64{w: {cost}}})
	}
	var out report.Writer
	checkCost(&out, list, w)
	if want := "an access log takes 1.50 times the plain turn of sglang-router"; !strings.Contains(out.String(), want) {
		t.Errorf("want %q in:\n%s", want, &out)
	}
}
