package simcluster

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"time"

	"kvca/bench/simtest"
	"kvca/cluster"
	"kvca/state"
	"kvca/state/blockmap"
	"kvca/state/chain"
	"kvca/state/ledger"
	"kvca/state/ring"
)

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
		Ledger: ledger.New(), Map: m, Fleet: fixedFleet{}, Services: services,
		Now:  func() time.Duration { return time.Since(epoch) },
		Rand: func() uint64 { return ring.Mix(boot<<32 + draws.Add(1)) },
	}
}

// fixedFleet lists the same backends on every node, so the cluster calls none of its other methods.
type fixedFleet struct {
	cluster.Fleet
	size int
}

func (f fixedFleet) Backends() (list []cluster.Backend) {
	for i := range f.size {
		list = append(list, cluster.Backend{ID: BackendID(i)})
	}
	return list
}

// Serve runs the node. Each node has the backends in different slots.
func (n *Node) Serve(tb testing.TB, cfg cluster.Config, backends int) {
	cfg.Services = append(cfg.Services, &n.observer)
	if _, ok := cfg.Fleet.(fixedFleet); ok {
		cfg.Fleet = fixedFleet{size: backends}
	}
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
	for slot, b := range rand.New(rand.NewPCG(cfg.Boot, 6)).Perm(backends) {
		n.Core.Open(state.Slot(slot), BackendID(b))
	}
}

// Kill ends the node without leaving the cluster.
func (n *Node) Kill() {
	n.Host.Kill()
	n.Stop()
	<-n.Done
	n.Alive = false
}
