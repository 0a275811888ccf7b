package limits

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/goleak"

	"kvca/bench/simtest"
	"kvca/cluster"
	"kvca/cluster/link"
	"kvca/state"
	"kvca/state/blockmap"
	"kvca/state/chain"
	"kvca/state/ledger"
	"kvca/state/ring"
)

const (
	gossipPort = 7946
	linkPort   = 7947
	lease      = 1500 * time.Millisecond // the core's
)

// nodeConfig is the part of a configuration that live and simulated nodes share.
func nodeConfig(tb testing.TB, name string, boot uint64, services ...cluster.Service) cluster.Config {
	m, err := blockmap.New(blockmap.Config{MaxBytes: 1 << 20, TTL: 10 * time.Minute})
	if err != nil {
		tb.Fatal(err)
	}
	epoch := time.Now()
	var draws atomic.Uint64
	return cluster.Config{
		Node: name, Cluster: "test", Boot: boot, BlockSize: 512, HashKey: chain.DeriveKey("test"),
		Ledger: ledger.New(), Map: m, Fleet: emptyFleet{}, Services: services,
		Now:  func() time.Duration { return time.Since(epoch) },
		Rand: func() uint64 { return ring.Mix(boot<<32 + draws.Add(1)) },
	}
}

// emptyFleet lists no backends, so the cluster calls none of its other methods.
type emptyFleet struct{ cluster.Fleet }

func (emptyFleet) Backends() []cluster.Backend { return nil }

// world is a cluster of real nodes in virtual time, on an in-memory network.
type world struct {
	t     *testing.T
	net   *simtest.Network
	nodes []*testNode
	boot  uint64
}

// testNode is one node, across restarts.
type testNode struct {
	w     *world
	name  string
	host  *simtest.Host
	core  *cluster.Cluster
	c     *Quotas
	turns *QueueTransport
	queue *recordingQueue
	stop  context.CancelFunc
	done  chan struct{}
	alive bool
}

func inBubble(t *testing.T, seed uint64, f func(w *world)) {
	t.Helper()
	t.Logf("seed %d", seed)
	simtest.Test(t, func(t *testing.T) {
		w := &world{t: t, net: simtest.NewNetwork(seed)}
		defer func() {
			for _, n := range w.living() {
				n.stop()
				<-n.done
			}
			w.net.Close()
			time.Sleep(10 * time.Second) // until memberlist's last probe has timed out
		}()
		f(w)
	})
}

// start runs count nodes in front of the backends b0, b1, ...
func (w *world) start(count, backends int) {
	for i := range count {
		n := &testNode{w: w, name: fmt.Sprintf("n%d", i)}
		n.host = w.net.Host(n.name)
		w.nodes = append(w.nodes, n)
		n.run(backends)
	}
}

func backendID(i int) string { return fmt.Sprintf("b%d", i) }

func (n *testNode) run(backends int) {
	w := n.w
	w.boot++
	n.c, n.queue = NewQuotas(), new(recordingQueue)
	n.turns = NewQueueTransport(n.queue)
	cfg := nodeConfig(w.t, n.name, w.boot, n.c, n.turns)
	var err error
	if cfg.Link, err = n.host.Listen(linkPort); err != nil {
		w.t.Fatal(err)
	}
	cfg.Gossip, cfg.Transport, cfg.Dial = fmt.Sprintf("%s:%d", n.host.IP(), gossipPort), n.host.Packet(gossipPort), n.host.Dial
	for _, other := range w.nodes {
		if other != n {
			cfg.Join = append(cfg.Join, fmt.Sprintf("%s:%d", other.host.IP(), gossipPort))
		}
	}
	n.serve(w.t, cfg, backends)
}

// serve runs the node. Each node has the backends in different slots.
func (n *testNode) serve(tb testing.TB, cfg cluster.Config, backends int) {
	var err error
	if n.core, err = cluster.New(cfg); err != nil {
		tb.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	n.stop, n.done, n.alive = cancel, make(chan struct{}), true
	go func() {
		defer close(n.done)
		n.core.Run(ctx)
	}()
	for slot, b := range rand.New(rand.NewPCG(cfg.Boot, 6)).Perm(backends) {
		n.core.Open(state.Slot(slot), backendID(b))
	}
}

// kill ends the node without leaving the cluster.
func (n *testNode) kill() {
	n.host.Kill()
	n.stop()
	<-n.done
	n.alive = false
}

// together returns "" when all living nodes are ready and linked with each other.
func (w *world) together() string {
	nodes := w.living()
	for _, n := range nodes {
		v, linked := n.c.host.View(), 0
		for _, p := range v.Peers() {
			if p != nil && p.Linked() {
				linked++
			}
		}
		if v.Size() != len(nodes) || linked != len(nodes)-1 || !n.core.Ready() {
			return fmt.Sprintf("%s sees %d of %d nodes, has %d links, ready: %v", n.name, v.Size(), len(nodes), linked, n.core.Ready())
		}
	}
	return ""
}

func (w *world) living() (list []*testNode) {
	for _, n := range w.nodes {
		if n.alive {
			list = append(list, n)
		}
	}
	return list
}

// eventually waits, in virtual time, until ok says nothing; what it says at the
// end is the failure.
func (w *world) eventually(what string, limit time.Duration, ok func() string) time.Duration {
	w.t.Helper()
	began := time.Now()
	for {
		synctest.Wait()
		why := ok()
		if why == "" {
			return time.Since(began)
		}
		if time.Since(began) >= limit {
			w.t.Fatalf("%s: not within %v: %s", what, limit, why)
		}
		time.Sleep(50 * time.Millisecond)
	}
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
	cfg := nodeConfig(tb, "node", 1, n.Quotas, n.turns)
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
