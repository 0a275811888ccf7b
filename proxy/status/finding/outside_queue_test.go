package finding

import (
	"slices"
	"testing"

	"kvca/proxy/status/backendstats"
)

func TestNodesOutsideTheQueueAreFoundByTheirCause(t *testing.T) {
	declined := backendstats.NodeFaults{QueueFallback: backendstats.QueueFallback{Scheduler: "s"}}
	stats := backendstats.NewTracker()
	stats.SetPeers(map[string][]byte{
		"b": stats.Report(nil, backendstats.Lag{}, declined),
		"c": stats.Report(nil, backendstats.Lag{}, backendstats.NodeFaults{QueueFallback: backendstats.QueueFallback{Scheduler: "s", IsSilent: true}}),
		"s": stats.Report(nil, backendstats.Lag{}, backendstats.NodeFaults{}),
	})
	var got []string
	for _, f := range Diagnose(&Fleet{NodeFaults: stats.NodeFaults("a", declined)}) {
		got = append(got, f.Problem)
	}
	want := []string{
		"a, b are outside the shared queue: the scheduler, s, can't order all waiting requests.",
		"c is outside the shared queue: the scheduler, s, does not respond.",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
