package limits

import (
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/goleak"

	"kvca/cluster"
	"kvca/cluster/link"
	"kvca/cmd/kvca/test/simtest/simcluster"
)

type world struct{ *simcluster.World[*testNode] }

type testNode struct {
	simcluster.Node
	c     *Quotas
	turns *QueueTransport
	queue *recordingQueue
}

func (n *testNode) NewServices() []cluster.Service {
	n.c, n.queue = NewQuotas(), new(recordingQueue)
	n.turns = NewQueueTransport(n.queue)
	return []cluster.Service{n.c, n.turns}
}

func inVirtualTime(t *testing.T, seed uint64, f func(w *world)) {
	t.Helper()
	newNode := func() *testNode { return new(testNode) }
	simcluster.Test(t, seed, newNode, func(w *simcluster.World[*testNode]) { f(&world{w}) })
}

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

type frameOf struct {
	kind byte
	body []byte
}

// simNode is a simulated node named "node" that is linked with one named "peer".
type simNode struct {
	*cluster.SimNode
	*Quotas
	turns    *QueueTransport
	registry *prometheus.Registry
}

// newSimNode uses the real clock if now is nil.
func newSimNode(tb testing.TB, env cluster.Environment, now func() time.Duration) *simNode {
	n := &simNode{Quotas: NewQuotas(), turns: NewQueueTransport(nil), registry: prometheus.NewRegistry()}
	cfg := simcluster.Config(tb, "node", 1, n.Quotas, n.turns)
	cfg.Registerer = n.registry
	if now != nil {
		cfg.Now = now
	}
	var err error
	if n.SimNode, err = cluster.NewSimNode(cfg, env); err != nil {
		tb.Fatal(err)
	}
	peer := n.Hello()
	peer.Node, peer.Boot = "peer", 2
	n.SetMembers([]link.Hello{peer})
	n.Connect(peer)
	return n
}

// malformed returns how many frames the node has counted as malformed.
func (n *simNode) malformed(t *testing.T) float64 {
	families, err := n.registry.Gather()
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range families {
		for _, m := range f.Metric {
			if f.GetName() == "kvca_cluster_malformed_total" && m.Label[0].GetValue() == "malformed" {
				return m.Counter.GetValue()
			}
		}
	}
	return 0
}
