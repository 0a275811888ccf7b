package kvsync

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"

	"kvca/cluster/agent"
	"kvca/cluster/link"
	"kvca/cluster/wire"
	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/cmd/kvca/test/simtest/simcluster"
	"kvca/state/kvindex"
	"kvca/state/ring"
)

const testToken = "0123456789abcdef"

// agentWorld is a cluster of nodes with a KV index, plus agents.
type agentWorld struct {
	*world
	credentials atomic.Pointer[agent.Credentials]
}

func newAgentWorld(w *world, nodes int, credentials string) *agentWorld {
	y := &agentWorld{world: w}
	y.admit(credentials)
	w.agents = func() agent.Credentials { return *y.credentials.Load() }
	w.Start(nodes, 3)
	w.Eventually("together", 20*time.Second, w.Together)
	return y
}

func (y *agentWorld) admit(lines string) {
	c, err := agent.ReadCredentials(strings.NewReader(lines))
	if err != nil {
		y.T.Fatal(err)
	}
	y.credentials.Store(&c)
}

// runAgent is an agent with its engine, on its own host.
type runAgent struct {
	*agent.Agent
	fakeEngine
	host string
	sink *agent.Replica
	stop func()
}

// agent runs an agent with the named credential. It reports the given backend, and dials the given
// nodes.
func (y *agentWorld) agent(name, host, backend string, to ...*testNode) *runAgent {
	h := y.Net.Host(host)
	cfg := agent.Config{
		Name: name, Token: []byte(testToken), Backends: []agent.Backend{{ID: backend}},
		Dial: h.Dial, Logger: slog.New(slog.DiscardHandler),
	}
	for _, n := range to {
		cfg.Nodes = append(cfg.Nodes, fmt.Sprintf("%s:%d", n.Host.IP(), simtest.LinkPort))
	}
	a, err := agent.New(cfg)
	if err != nil {
		y.T.Fatal(err)
	}
	r := &runAgent{Agent: a, fakeEngine: fakeEngine{backend: backend, runs: make(map[uint64]*kvindex.Stored)}, host: host}
	if r.sink, err = a.Sink(backend, 0); err != nil {
		y.T.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		a.Run(ctx)
	}()
	stopped := false
	r.stop = func() {
		if !stopped {
			stopped = true
			cancel()
			<-done
		}
	}
	return r
}

// store adds runs of blocks to the engine's cache.
func (r *runAgent) store(rng *rand.Rand, runs, blocks int) {
	for range runs {
		s := run(rng, blocks)
		r.runs[s.Hashes[0]] = s
		r.sink.Store(s)
	}
	r.sink.SetLive(true)
}

// known returns a condition that gives "" once all nodes know what the engine has cached.
func (y *agentWorld) known(e *fakeEngine, read bool) func() string {
	return func() string {
		for _, n := range y.Living() {
			if why := e.agrees(n.c, read); why != "" {
				return why
			}
		}
		return ""
	}
}

func (y *agentWorld) via(n *testNode, backend string) (s SourceStatus) {
	for _, s := range n.c.Sources() {
		if s.Backend == backend {
			return s
		}
	}
	return SourceStatus{}
}

func TestAgentsBlocksAreKnownEverywhereAndForgottenWithItsStream(t *testing.T) {
	inVirtualTime(t, 1, func(w *world) {
		y := newAgentWorld(w, 3, "rack "+testToken+" b0,b1")
		a := y.agent("rack", "engine0", "b1", w.Nodes...)
		defer a.stop()
		a.store(w.rng, 200, 20)
		w.Eventually("full copy", 5*time.Second, y.known(&a.fakeEngine, true))
		a.sink.Reset()
		clear(a.runs)
		a.store(w.rng, 5, 3)
		for _, s := range a.runs {
			a.sink.Remove(s.Hashes[1:], s.Tier)
			s.Hashes, s.Tokens = s.Hashes[:1], s.Tokens[:4]
		}
		w.Eventually("net changes", time.Second, y.known(&a.fakeEngine, true))
		ways := map[string]int{}
		for _, n := range w.Nodes {
			s := y.via(n, "b1")
			if ways[s.Via]++; !s.Live || !s.Whole || s.Blocks != 5 || s.BlockSize != 4 {
				t.Errorf("%s has %+v", n.Name, s)
			}
			if members := n.Core.Status().Members; len(members) != 3 {
				t.Errorf("%s counts %d members: an agent is none", n.Name, len(members))
			}
		}
		if ways[ViaAgent] != 1 || ways[ViaPeer] != 2 {
			t.Errorf("the nodes have it by %v, want one from the agent", ways)
		}
		a.sink.SetProblem("the engine's socket is down")
		a.sink.SetLive(false)
		w.Eventually("not live", time.Second, y.known(&a.fakeEngine, false))
		for _, n := range w.Nodes {
			if got := y.via(n, "b1").Problem; got != "the engine's socket is down" {
				t.Errorf("%s: the problem is %q", n.Name, got)
			}
		}
		a.sink.SetLive(true)
		w.Eventually("live", time.Second, y.known(&a.fakeEngine, true))
		a.stop()
		w.Eventually("forgotten", time.Second, y.known(&a.fakeEngine, false))
		for _, n := range w.Nodes {
			if s := y.via(n, "b1"); s.Backend != "" {
				t.Errorf("%s still has %+v", n.Name, s)
			}
		}
	})
}

func TestSilentAgentIsForgotten(t *testing.T) {
	inVirtualTime(t, 2, func(w *world) {
		y := newAgentWorld(w, 2, "rack "+testToken+" b0")
		a := y.agent("rack", "engine0", "b0", w.Nodes...)
		defer a.stop()
		a.store(w.rng, 10, 10)
		w.Eventually("full copy", 5*time.Second, y.known(&a.fakeEngine, true))
		y.Net.Host(a.host).Pause()
		w.Eventually("forgotten", simcluster.Lease+time.Second, y.known(&a.fakeEngine, false))
		y.Net.Host(a.host).Resume()
		w.Eventually("back", 10*time.Second, y.known(&a.fakeEngine, true))
	})
}

func TestInterruptedCopyStartsOver(t *testing.T) {
	longtest.SkipIfShort(t)
	inVirtualTime(t, 3, func(w *world) {
		w.Net.SetStreams(5*time.Millisecond, time.Millisecond)
		y := newAgentWorld(w, 2, "rack "+testToken+" b0")
		a := y.agent("rack", "engine0", "b0", w.Nodes...)
		defer a.stop()
		a.store(w.rng, 400, 100)
		for range 8 {
			time.Sleep(time.Duration(w.rng.Int64N(int64(150 * time.Millisecond))))
			a.change(w.rng, 50, nil)
			w.Net.CutStreams(a.host, w.Nodes[0].Name)
			w.Net.CutStreams(a.host, w.Nodes[1].Name)
			w.Net.CutStreams(w.Nodes[0].Name, w.Nodes[1].Name)
		}
		// The agent has not seen what change did, so reset it and store everything again, as a feed
		// would.
		a.sink.Reset()
		for _, s := range a.runs {
			a.sink.Store(s)
		}
		time.Sleep(20 * time.Second) // polling would compare 40,000 blocks each time
		w.Eventually("full copy", 0, y.known(&a.fakeEngine, true))
	})
}

func TestAgentWithAWrongTokenIsRejected(t *testing.T) {
	inVirtualTime(t, 4, func(w *world) {
		y := newAgentWorld(w, 1, "rack another-token-of-it b0")
		a := y.agent("rack", "engine0", "b0", w.Nodes...)
		defer a.stop()
		a.store(w.rng, 3, 3)
		time.Sleep(10 * time.Second)
		if why := y.known(&a.fakeEngine, false)(); why != "" || a.Status().Node != "" {
			t.Errorf("%s, streams to %q", why, a.Status().Node)
		}
		if !strings.Contains(a.Status().Problem, "unknown agent name or wrong token") {
			t.Errorf("the agent says %q", a.Status().Problem)
		}
		y.admit("rack " + testToken + " b0")
		w.Eventually("let in", 10*time.Second, y.known(&a.fakeEngine, true))
		y.admit("other " + testToken + " b0")
		w.Eventually("sent away", time.Second, y.known(&a.fakeEngine, false))
	})
}

func TestAgentDescribesOnlyWhatItsCredentialLists(t *testing.T) {
	inVirtualTime(t, 5, func(w *world) {
		y := newAgentWorld(w, 2, "rack "+testToken+" b0")
		a := y.agent("rack", "engine0", "b1", w.Nodes[0])
		defer a.stop()
		a.store(w.rng, 3, 3)
		time.Sleep(5 * time.Second)
		if why := y.known(&a.fakeEngine, false)(); why != "" {
			t.Error(why)
		}
		n := w.Nodes[0].c
		if got := testutil.ToFloat64(n.metrics.dropped.WithLabelValues(dropNotRegistered)); got == 0 {
			t.Error("nothing is counted")
		}
		y.admit("rack " + testToken + " b0,b1")
		w.Eventually("listed", 5*time.Second, y.known(&a.fakeEngine, true))
		y.admit("rack " + testToken + " b0")
		w.Eventually("not listed any more", time.Second, y.known(&a.fakeEngine, false))
		y.admit("rack " + testToken + " b0,b1")
		w.Eventually("listed again", 5*time.Second, y.known(&a.fakeEngine, true))
	})
}

func TestAgentGoesToAnotherNode(t *testing.T) {
	inVirtualTime(t, 6, func(w *world) {
		y := newAgentWorld(w, 3, "rack "+testToken+" b0")
		a := y.agent("rack", "engine0", "b0", w.Nodes...)
		defer a.stop()
		a.store(w.rng, 50, 10)
		w.Eventually("full copy", 5*time.Second, y.known(&a.fakeEngine, true))
		for _, n := range w.Nodes {
			if n.Name == a.Status().Node {
				n.Kill()
			}
		}
		a.store(w.rng, 1, 10)
		w.Eventually("known to those who live", 10*time.Second, y.known(&a.fakeEngine, true))
	})
}

func TestNewerAgentTakesThePlaceOfAnOlder(t *testing.T) {
	inVirtualTime(t, 7, func(w *world) {
		y := newAgentWorld(w, 2, "rack "+testToken+" b0\nother "+testToken+" b0")
		older := y.agent("rack", "engine0", "b0", w.Nodes[0])
		defer older.stop()
		older.store(w.rng, 5, 5)
		w.Eventually("the older", 5*time.Second, y.known(&older.fakeEngine, true))
		newer := y.agent("other", "engine1", "b0", w.Nodes[0])
		newer.store(w.rng, 4, 4)
		w.Eventually("the newer", 5*time.Second, y.known(&newer.fakeEngine, true))
		if s := y.via(w.Nodes[0], "b0"); s.Publisher != "other" || s.Via != ViaAgent {
			t.Errorf("it comes from %s %q", s.Via, s.Publisher)
		}
		newer.stop()
		w.Eventually("the older again", 5*time.Second, y.known(&older.fakeEngine, true))
	})
}

func TestOwnFeedTakesPrecedenceOverAgents(t *testing.T) {
	inVirtualTime(t, 8, func(w *world) {
		y := newAgentWorld(w, 2, "rack "+testToken+" b0")
		a := y.agent("rack", "engine0", "b0", w.Nodes[0])
		defer a.stop()
		a.store(w.rng, 5, 5)
		w.Eventually("the agent", 5*time.Second, y.known(&a.fakeEngine, true))
		own := &fakeEngine{backend: "b0", runs: make(map[uint64]*kvindex.Stored)}
		f, err := w.Nodes[0].c.Feed("b0", 0, "m")
		if err != nil {
			t.Fatal(err)
		}
		s := run(w.rng, 7)
		own.runs[s.Hashes[0]] = s
		own.fill(f)
		if _, err := w.Nodes[0].c.Feed("b0", 0, "m"); err == nil {
			t.Error("a second feed of one source is opened")
		}
		if _, err := w.Nodes[0].c.Feed("nobody", 0, "m"); err == nil {
			t.Error("a feed of an unknown backend is opened")
		}
		w.Eventually("the feed", 5*time.Second, y.known(own, true))
		f.Close()
		w.Eventually("the agent again", 5*time.Second, y.known(&a.fakeEngine, true))
	})
}

// rogueAgent sends arbitrary frames once it has authenticated.
type rogueAgent struct {
	send func(p *link.Peer)
	down chan struct{}
}

func (r *rogueAgent) Up(p *link.Peer)                { r.send(p) }
func (r *rogueAgent) Frame(*link.Peer, byte, []byte) {}
func (r *rogueAgent) Down(*link.Peer, error)         { close(r.down) }
func offerOf(backend string, id wire.SourceID) []byte {
	return wire.AppendAgentOffer(nil, backend, &wire.SourceOffer{ID: id, Live: true})
}

func TestGarbageOfAnAgentHarmsNobody(t *testing.T) {
	inVirtualTime(t, 9, func(w *world) {
		y := newAgentWorld(w, 1, "rack "+testToken+" b0\nother "+testToken+" b1")
		good := y.agent("other", "engine1", "b1", w.Nodes[0])
		defer good.stop()
		good.store(w.rng, 5, 5)
		id := wire.SourceID{Key: ring.Key("b0")}
		r := &rogueAgent{down: make(chan struct{}), send: func(p *link.Peer) {
			for range 300 {
				junk := make([]byte, w.rng.IntN(200))
				for i := range junk {
					junk[i] = byte(w.rng.Uint32())
				}
				p.Send(link.Deltas, byte(w.rng.IntN(30)), junk)
			}
			p.Send(link.Deltas, wire.AgentOffer, offerOf("b0", id))
			p.Send(link.Deltas, wire.AgentOffer, offerOf("b0", wire.SourceID{Key: ring.Key("b1")})) // not its backend
			p.Send(link.Deltas, wire.AgentPart, wire.AppendPart(nil, &wire.Part{ID: wire.SourceID{Key: ring.Key("b1")}, Begin: true, Reset: true}))
			for i := range uint64(300) {
				b := wire.AppendPart(nil, &wire.Part{ID: id, Epoch: i / 100, Seq: i % 100, Begin: i%100 == 0})
				p.Send(link.Deltas, wire.AgentPart, append(b, byte(w.rng.Uint32()), byte(i), 0xff, 0xff, 0xff, 0xff, 0x0f))
			}
		}}
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		defer cancel()
		err := link.Call(ctx, link.CallConfig{
			Addr: fmt.Sprintf("%s:%d", w.Nodes[0].Host.IP(), simtest.LinkPort), Name: "rack", Token: []byte(testToken),
			MinProtocol: 1, MaxProtocol: 1, Dial: w.Net.Host("engine0").Dial, Receiver: r,
		})
		<-r.down
		t.Log(err)
		w.Eventually("the other agent", 5*time.Second, y.known(&good.fakeEngine, true))
		none := &fakeEngine{backend: "b0"}
		w.Eventually("the rogue is forgotten", time.Second, y.known(none, false))
		if got := testutil.ToFloat64(w.Nodes[0].c.metrics.dropped.WithLabelValues(dropMalformed)); got == 0 {
			t.Error("no malformed frame is counted")
		}
	})
}

func TestAgentsCheckpointsEndHitsOnAllNodes(t *testing.T) {
	inVirtualTime(t, 1, func(w *world) {
		y := newAgentWorld(w, 2, "rack "+testToken+" b1")
		a := y.agent("rack", "engine0", "b1", w.Nodes...)
		defer a.stop()
		prompt := run(w.rng, 5)
		hitsEndAfter := func(blocks int) func() string {
			return func() string {
				for _, n := range w.Nodes {
					var result kvindex.Result
					n.c.cfg.Index.Lookup(&kvindex.Prompt{Tokens: append(prompt.Tokens, 1)}, &result)
					number, _ := n.c.number("b1")
					if m, _ := result.Of(number); !m.Checkpoints || m.Tokens != blocks*prompt.BlockSize {
						return fmt.Sprintf("%s finds %+v", n.Name, m)
					}
				}
				return ""
			}
		}
		a.sink.Store(prompt)
		a.sink.SetCheckpoint(prompt.Hashes[1], true)
		a.sink.SetCheckpoint(prompt.Hashes[3], true)
		a.sink.SetLive(true)
		w.Eventually("the copy", 5*time.Second, hitsEndAfter(4))
		a.sink.SetCheckpoint(prompt.Hashes[3], false)
		w.Eventually("a change", time.Second, hitsEndAfter(2))
	})
}
