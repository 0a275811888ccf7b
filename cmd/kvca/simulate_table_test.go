package main

import (
	"strings"
	"testing"

	"kvca/bench/sim"
	"kvca/bench/trace"
)

func TestSimulatedResultsFit120Columns(t *testing.T) {
	var results []*sim.Result
	for _, policy := range sim.Policies() {
		r := &sim.Result{Policy: policy, TPOTS: 0.25, RequestsPerS: 250, Kept: 1, WallS: 100}
		r.TTFT.P50, r.TTFT.P90, r.TTFT.P99 = 100, 200, 300
		r.LastToken.P90 = 400
		results = append(results, r)
	}
	s := &simulateSettings{match: "poor", engine: strings.Repeat("a long description of the engine, ", 10)}
	var out strings.Builder
	if err := writeResults(&out, s, new(trace.Trace), results); err != nil {
		t.Fatal(err)
	}
	for line := range strings.SplitSeq(out.String(), "\n") {
		if len(line) > 120 {
			t.Errorf("%d columns: %s", len(line), line)
		}
	}
}
