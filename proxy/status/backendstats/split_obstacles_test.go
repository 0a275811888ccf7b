package backendstats

import (
	"testing"

	"kvca/proxy/status/observe"
	"kvca/router/plan"
)

func TestPeerLearnsTheUsualSplitObstacle(t *testing.T) {
	own, peer := NewTracker(), NewTracker()
	for _, obstacle := range []string{"rare", "usual", "usual", "", "usual", "rare"} {
		own.CountRequest(&Request{Record: &observe.Record{Decision: &plan.Decision{Backend: "d"}}, Answered: true, SplitObstacle: obstacle})
	}
	peer.SetPeers(map[string][]byte{"own": own.Report(nil, Lag{}, NodeFaults{})})
	minute, _ := peer.LastMinute()
	if got, count := peer.SplitObstacles()["d"], minute["d"][UnsplittableAnswers]; got != "usual" || count != 5 {
		t.Errorf("got %q for %d answers, want usual for 5", got, count)
	}
}
