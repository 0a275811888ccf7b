// Package simcluster runs a cluster of real nodes in virtual time, on an in-memory network,
// to test a [cluster.Service]. Only tests import it.
package simcluster

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"time"

	"kvca/cluster"
	"kvca/cmd/kvca/test/simtest"
	"kvca/state"
	"kvca/state/blockmap"
	"kvca/state/chain"
	"kvca/state/ledger"
	"kvca/state/ring"
)

// TestNode is a test's own node type. It embeds [Node] and holds the services under test.
type TestNode interface {
	simtest.Member
	// NewServices is called at every start of the node.
	NewServices() []cluster.Service
	Base() *Node
}

// World is the nodes and their network.
type World[N TestNode] struct {
	*simtest.World[N]
	newNode func() N
}

// Test calls f with an empty world in virtual time, and stops its nodes afterwards.
func Test[N TestNode](t *testing.T, seed uint64, newNode func() N, f func(*World[N])) {
	t.Helper()
	simtest.TestWorld(t, seed, func(w *simtest.World[N]) { f(&World[N]{w, newNode}) })
}

// Start runs the nodes n0, n1, ... in front of the backends b0, b1, ...
func (w *World[N]) Start(count, backends int) {
	for i := range count {
		n := w.newNode()
		n.Base().Process = w.NewProcess(fmt.Sprintf("n%d", i))
		w.Nodes = append(w.Nodes, n)
		w.Run(n, backends)
	}
}

// Run starts or restarts a node, which joins all the others.
func (w *World[N]) Run(node N, backends int) {
	n, boot := node.Base(), w.Boot(node)
	cfg := Config(w.T, n.Name, boot.Number, node.NewServices()...)
	cfg.Gossip, cfg.Transport, cfg.Link, cfg.Join, cfg.Dial = boot.Gossip, boot.Transport, boot.Link, boot.Join, n.Host.Dial
	n.Serve(w.T, cfg, backends)
}

// Together returns "" when all living nodes are ready and linked with each other.
func (w *World[N]) Together() string {
	nodes := w.Living()
	for _, node := range nodes {
		n := node.Base()
		v, linked := n.observer.host.View(), 0
		for _, p := range v.Peers() {
			if p != nil && p.Linked() {
				linked++
			}
		}
		if v.Size() != len(nodes) || linked != len(nodes)-1 || !n.Core.Ready() {
			return fmt.Sprintf("%s sees %d of %d nodes, has %d links, ready: %v", n.Name, v.Size(), len(nodes), linked, n.Core.Ready())
		}
	}
	return ""
}

// Lease is how long the cluster trusts a silent peer.
const Lease = 1500 * time.Millisecond

// Node is one node, across restarts.
type Node struct {
	simtest.Process
	Core     *cluster.Cluster
	observer observer
}

// Base gives a World access to the Node inside a TestNode.
func (n *Node) Base() *Node { return n }

// observer is a service without work. It gives access to the node's view of the cluster.
type observer struct{ host *cluster.Host }

func (o *observer) Register(host *cluster.Host) cluster.Hooks {
	o.host = host
	return cluster.Hooks{}
}

// BackendID returns the name of the i-th backend.
func BackendID(i int) string { return fmt.Sprintf("b%d", i) }

// Config is the part of a configuration that live and simulated nodes share.
func Config(tb testing.TB, name string, boot uint64, services ...cluster.Service) cluster.Config {
	m, err := blockmap.New(blockmap.Config{MaxBytes: 1 << 20, TTL: 10 * time.Minute})
	if err != nil {
		tb.Fatal(err)
	}
	epoch := time.Now()
	var draws atomic.Uint64
	return cluster.Config{
		Node: name, Cluster: "test", Boot: boot, BlockSize: 512, HashKey: chain.DeriveKey("test"),
		Ledger: ledger.New(), Map: m, Services: services,
		Now:  func() time.Duration { return time.Since(epoch) },
		Rand: func() uint64 { return ring.Mix(boot<<32 + draws.Add(1)) },
	}
}

// Serve runs the node. Each node has the backends in different slots.
func (n *Node) Serve(tb testing.TB, cfg cluster.Config, backends int) {
	cfg.Services = append(cfg.Services, &n.observer)
	var err error
	if n.Core, err = cluster.New(cfg); err != nil {
		tb.Fatal(err)
	}
	n.Go(func(ctx context.Context) { n.Core.Run(ctx) })
	for number, b := range rand.New(rand.NewPCG(cfg.Boot, 6)).Perm(backends) {
		n.Core.Open(state.BackendNumber(number), BackendID(b))
	}
}
