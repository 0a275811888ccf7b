package trafficquery

import (
	"fmt"
	"testing"
	"time"

	"kvca/cluster"
	"kvca/cluster/wire"
	"kvca/cmd/kvca/test/simtest/simcluster"
)

type testNode struct {
	simcluster.Node
	service *Service
}

const slowQuery = 9 // n2 replies to this query too late

func (n *testNode) NewServices() []cluster.Service {
	traffic := func(q wire.Query) []byte {
		seconds := q.Seconds()
		if n.Name == "n2" && seconds == slowQuery {
			time.Sleep(answerTimeout * 3 / 2)
		}
		return fmt.Appendf(nil, "%s/%d", n.Name, seconds)
	}
	n.service = New(Handlers{wire.RecentTraffic: traffic, wire.BackendFigures: func(wire.Query) []byte { return []byte(n.Name + "/backends") }})
	return []cluster.Service{n.service}
}

func TestAskNamesASlowPeerAndDropsItsLateReport(t *testing.T) {
	simcluster.Test(t, 1, func() *testNode { return new(testNode) }, func(w *simcluster.World[*testNode]) {
		w.Start(3, 1)
		w.Eventually("together", 10*time.Second, w.Together)
		s := w.Nodes[0].service
		if got := fmt.Sprintf("%s", s.AskSeconds(w.T.Context(), slowQuery)); got != "map[n1:n1/9 n2:]" {
			t.Errorf("beside a slow peer: %s", got)
		}
		if got := fmt.Sprintf("%s", s.Asker(wire.BackendFigures)(w.T.Context())); got != "map[n1:n1/backends n2:n2/backends]" {
			t.Errorf("for the backends: %s", got)
		}
		for range 2 * maxQueries {
			if got := fmt.Sprintf("%s", s.AskSeconds(w.T.Context(), 600)); got != "map[n1:n1/600 n2:n2/600]" {
				t.Errorf("afterwards: %s", got)
			}
		}
	})
}
