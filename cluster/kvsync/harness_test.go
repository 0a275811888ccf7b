package kvsync

import (
	"fmt"
	"math/rand/v2"
	"net"
	"testing"

	"go.uber.org/goleak"

	"kvca/cluster"
	"kvca/cluster/agent"
	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/simcluster"
	"kvca/state"
	"kvca/state/ring"
)

type world struct {
	*simcluster.World[*testNode]
	rng    *rand.Rand
	agents func() agent.Credentials
}

type testNode struct {
	simcluster.Node
	w *world
	c *replica
}

func (n *testNode) NewServices() []cluster.Service {
	n.c = &replica{New(Config{Index: testIndex(), Agents: n.w.agents}), n.Name}
	return []cluster.Service{n.c}
}

func inVirtualTime(t *testing.T, seed uint64, f func(w *world)) {
	t.Helper()
	w := &world{rng: rand.New(rand.NewPCG(seed, 4))}
	newNode := func() *testNode { return &testNode{w: w} }
	simcluster.Test(t, seed, newNode, func(nodes *simcluster.World[*testNode]) {
		w.World = nodes
		f(w)
	})
}

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// replica is the service of a named node.
type replica struct {
	*Service
	node string
}

func (c *replica) number(backend string) (state.BackendNumber, bool) {
	_, number, ok := c.host.Backend(ring.Key(backend))
	return number, ok
}

// loopback runs two nodes with one backend over real sockets.
func loopback(b *testing.B) (nodes []*testNode) {
	var join []string
	for i := range 2 {
		n := &testNode{c: &replica{New(Config{Index: testIndex()}), fmt.Sprintf("n%d", i)}}
		cfg := simcluster.Config(b, n.c.node, uint64(i+1), n.c)
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			b.Fatal(err)
		}
		cfg.Gossip, cfg.Link, cfg.Join = "127.0.0.1:0", l, join
		n.Serve(b, cfg, 1)
		b.Cleanup(func() { n.Stop(); simtest.Receive(b, n.Done) })
		nodes, join = append(nodes, n), []string{n.Core.Status().Members[0].Address}
	}
	return nodes
}
