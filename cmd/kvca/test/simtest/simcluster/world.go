// Package simcluster runs a cluster of real nodes in virtual time, on an in-memory network,
// to test a [cluster.Service]. Only tests import it.
package simcluster

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"testing/synctest"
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
	// NewServices is called at every start of the node.
	NewServices() []cluster.Service
	Base() *Node
}

// World is the nodes and their network.
type World[N TestNode] struct {
	T       *testing.T
	Net     *simtest.Network
	Nodes   []N
	newNode func() N
	boot    uint64
}

// Test calls f with an empty world in virtual time, and stops its nodes afterwards.
func Test[N TestNode](t *testing.T, seed uint64, newNode func() N, f func(*World[N])) {
	t.Helper()
	t.Logf("seed %d", seed)
	simtest.Test(t, func(t *testing.T) {
		w := &World[N]{T: t, Net: simtest.NewNetwork(seed), newNode: newNode}
		defer func() {
			for _, n := range w.Living() {
				n.Base().Stop()
				<-n.Base().Done
			}
			w.Net.Close()
			time.Sleep(10 * time.Second) // until memberlist's last probe has timed out
		}()
		f(w)
	})
}

// Start runs the nodes n0, n1, ... in front of the backends b0, b1, ...
func (w *World[N]) Start(count, backends int) {
	for i := range count {
		n, name := w.newNode(), fmt.Sprintf("n%d", i)
		*n.Base() = Node{Name: name, Host: w.Net.Host(name)}
		w.Nodes = append(w.Nodes, n)
		w.Run(n, backends)
	}
}

// Run starts or restarts a node, which joins all the others.
func (w *World[N]) Run(node N, backends int) {
	w.boot++
	n := node.Base()
	cfg := Config(w.T, n.Name, w.boot, node.NewServices()...)
	var err error
	if cfg.Link, err = n.Host.Listen(LinkPort); err != nil {
		w.T.Fatal(err)
	}
	cfg.Gossip, cfg.Transport, cfg.Dial = n.gossipAddress(), n.Host.Packet(gossipPort), n.Host.Dial
	for _, other := range w.Nodes {
		if other.Base() != n {
			cfg.Join = append(cfg.Join, other.Base().gossipAddress())
		}
	}
	n.Serve(w.T, cfg, backends)
}

// Living returns the nodes that are running.
func (w *World[N]) Living() (list []N) {
	for _, n := range w.Nodes {
		if n.Base().Alive {
			list = append(list, n)
		}
	}
	return list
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

// Eventually waits until check returns "", and returns how long that took. After limit it
// fails the test with what check returned last.
func (w *World[N]) Eventually(what string, limit time.Duration, check func() string) time.Duration {
	w.T.Helper()
	began := time.Now()
	for {
		synctest.Wait()
		why := check()
		if why == "" {
			return time.Since(began)
		}
		if time.Since(began) >= limit {
			w.T.Fatalf("%s: not within %v: %s", what, limit, why)
		}
		time.Sleep(50 * time.Millisecond)
	}
}

const (
	gossipPort = 7946
	// LinkPort is where every node accepts links.
	LinkPort = 7947
	// Lease is how long the cluster trusts a silent peer.
	Lease = 1500 * time.Millisecond
)

// Node is one node, across restarts.
type Node struct {
	Name     string
	Host     *simtest.Host
	Core     *cluster.Cluster
	Stop     context.CancelFunc
	Done     chan struct{} // closed when the node has stopped
	Alive    bool
	observer observer
}

// Base gives a World access to the Node inside a TestNode.
func (n *Node) Base() *Node { return n }

func (n *Node) gossipAddress() string { return fmt.Sprintf("%s:%d", n.Host.IP(), gossipPort) }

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
	ctx, cancel := context.WithCancel(context.Background())
	n.Stop, n.Done, n.Alive = cancel, make(chan struct{}), true
	go func() {
		defer close(n.Done)
		n.Core.Run(ctx)
	}()
	for number, b := range rand.New(rand.NewPCG(cfg.Boot, 6)).Perm(backends) {
		n.Core.Open(state.BackendNumber(number), BackendID(b))
	}
}

// Kill ends the node without leaving the cluster.
func (n *Node) Kill() {
	n.Host.Kill()
	n.Stop()
	<-n.Done
	n.Alive = false
}
