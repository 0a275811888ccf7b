package plan

import (
	"slices"
	"testing"
	"time"

	"kvca/cmd/kvca/internal/recording"
)

// Two requests a second come to an engine that runs four at once, for three seconds each.
func TestAFleetThatFellBehindMissesTheThroughput(t *testing.T) {
	r := &recording.Recording{Fleet: recording.Fleet{Engines: 1, Policy: "cost", GPUTokens: 200_000}, HasCachedTokens: true}
	for i := range int64(500) {
		wait := float64(i / 4 * 1000)
		r.Lines = append(r.Lines, &recording.Line{
			ID: uint64(i + 1), Timestamp: 500 * i, Input: 128, Output: 150, TTFT: wait + 20, Duration: wait + 3000, Units: []recording.Run{{uint64(1 + i), 1}},
		})
	}
	p, text := mustPlan(t, r, Options{Throughput: 0.96, TTFT: time.Hour})
	one := p.Setups[0].find(1)
	if p.Setups[0].Needed != 2 || !slices.Equal(one.Misses, []string{"throughput"}) || one.Rate > 1.5 {
		t.Errorf("want two engines, since one serves 1.33 requests a second: got %+v\n%s", one, text)
	}
}
