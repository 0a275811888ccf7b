package simtest

import (
	"context"
	"fmt"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"
)

// Every node of a [World] listens on these ports.
const (
	GossipPort = 7946
	LinkPort   = 7947
)

// Member is a test's own node type, which embeds [Process].
type Member interface{ process() *Process }

// World is the nodes of a cluster and their network, in virtual time. It does not import package
// cluster, so that package's own tests can use it. To test a service, use package simcluster.
type World[N Member] struct {
	T     *testing.T
	Net   *Network
	Nodes []N
	boots uint64
}

// TestWorld calls f with an empty world in virtual time, and stops its nodes afterwards.
func TestWorld[N Member](t *testing.T, seed uint64, f func(*World[N])) {
	t.Helper()
	t.Logf("seed %d", seed)
	Test(t, func(t *testing.T) {
		w := &World[N]{T: t, Net: NewNetwork(seed)}
		defer w.close()
		f(w)
	})
}

func (w *World[N]) close() {
	for _, n := range w.Living() {
		n.process().Stop()
		<-n.process().Done
	}
	w.Net.Close()
	time.Sleep(10 * time.Second) // until memberlist's last probe has timed out
}

// NewProcess returns a process that has not started yet, on the host with the same name.
func (w *World[N]) NewProcess(name string) Process {
	return Process{Name: name, Host: w.Net.Host(name)}
}

// Boot is the part of a node's configuration that the world sets for one run.
type Boot struct {
	Number    uint64 // counts the starts of all nodes
	Gossip    string
	Transport memberlist.Transport
	Link      net.Listener
	Join      []string // all other nodes
}

// Boot opens a node's ports for its next run.
func (w *World[N]) Boot(node N) Boot {
	w.boots++
	p := node.process()
	link, err := p.Host.Listen(LinkPort)
	if err != nil {
		w.T.Fatal(err)
	}
	boot := Boot{Number: w.boots, Gossip: p.gossipAddress(), Transport: p.Host.Packet(GossipPort), Link: link}
	for _, other := range w.Nodes {
		if other.process() != p {
			boot.Join = append(boot.Join, other.process().gossipAddress())
		}
	}
	return boot
}

// Living returns the nodes that are running.
func (w *World[N]) Living() (list []N) {
	for _, n := range w.Nodes {
		if n.process().Alive {
			list = append(list, n)
		}
	}
	return list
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

// Process is one node's process, across restarts.
type Process struct {
	Name  string
	Host  *Host
	Stop  context.CancelFunc
	Done  chan struct{} // closed when the process has stopped
	Alive bool
}

func (p *Process) process() *Process { return p }

func (p *Process) gossipAddress() string { return fmt.Sprintf("%s:%d", p.Host.IP(), GossipPort) }

// Go starts the process. Stop cancels the context of run.
func (p *Process) Go(run func(context.Context)) {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	p.Stop, p.Done, p.Alive = cancel, done, true
	go func() {
		defer close(done)
		run(ctx)
	}()
}

// Kill ends the process without leaving the cluster.
func (p *Process) Kill() {
	p.Host.Kill()
	p.Stop()
	<-p.Done
	p.Alive = false
}
