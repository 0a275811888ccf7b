package cluster

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
	"github.com/vmihailenco/msgpack/v5"

	"kvca/cluster/link"
	"kvca/cluster/member"
	"kvca/cluster/wire"
	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/state/blockmap"
)

// rogue is a fake node that links with real ones and sends arbitrary frames.
type rogue struct {
	mu    sync.Mutex
	links []*link.Peer
	heard func(kind byte, body []byte)
}

func (r *rogue) Check(*link.Hello) error { return nil }
func (r *rogue) Down(*link.Peer, error)  {}
func (r *rogue) Frame(_ *link.Peer, kind byte, body []byte) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.heard != nil {
		r.heard(kind, body)
	}
}

// hear calls f with each frame that arrives from now on.
func (r *rogue) hear(f func(kind byte, body []byte)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.heard = f
}

func (r *rogue) Up(p *link.Peer) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.links = append(r.links, p)
}

func (r *rogue) to() []*link.Peer {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.links
}

// intrude starts a rogue that dials n.
func (w *world) intrude(n *testNode, hello link.Hello) (*rogue, func()) {
	host := w.Net.Host("rogue")
	l, err := host.Listen(simtest.LinkPort)
	if err != nil {
		w.T.Fatal(err)
	}
	r := &rogue{}
	links, err := link.New(link.Config{Self: func() link.Hello { return hello }, Listener: l, Dial: host.Dial, Handler: r})
	if err != nil {
		w.T.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		links.Run(ctx)
	}()
	links.SetPeers([]link.Target{{Name: n.Name, Addr: fmt.Sprintf("%s:%d", n.Host.IP(), simtest.LinkPort)}})
	return r, func() { cancel(); <-done }
}

// lines is a log that tests read.
type lines struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (l *lines) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(b)
}

func (l *lines) text() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.String()
}

func (l *lines) count(part string) int { return strings.Count(l.text(), part) }

func valueOf(c prometheus.Counter) float64 {
	var m dto.Metric
	if c.Write(&m) != nil {
		return -1
	}
	return m.GetCounter().GetValue()
}

func TestAPeerThatSpeaksGarbageIsHarmless(t *testing.T) {
	longtest.SkipIfShort(t)
	inBubble(t, 20, func(w *world) {
		log := &lines{}
		w.log = slog.New(slog.NewTextHandler(log, nil))
		w.start(3, 4, nil)
		w.Eventually("together", 5*time.Second, w.together)
		turn := path(1, 20)
		w.Nodes[0].learn(1, turn)
		hello := w.Nodes[0].c.hello()
		hello.Node, hello.Boot = "a-rogue", 99 // the lower name dials
		r, end := w.intrude(w.Nodes[0], hello)
		defer end()
		w.Eventually("linked", 3*time.Second, func() string {
			if len(r.to()) == 0 {
				return "no link"
			}
			return ""
		})
		rng := rand.New(rand.NewPCG(1, 1))
		for range 3000 {
			body := make([]byte, rng.IntN(300))
			for i := range body {
				body[i] = byte(rng.Uint32())
			}
			for _, p := range r.to() {
				p.Send(link.Lane(rng.IntN(3)), byte(rng.IntN(30)), body)
			}
			if rng.IntN(50) == 0 {
				time.Sleep(10 * time.Millisecond)
			}
		}
		time.Sleep(2 * time.Second)
		c := w.Nodes[0].c
		if valueOf(c.metrics.malformed.WithLabelValues("malformed")) == 0 || valueOf(c.metrics.malformed.WithLabelValues("unknown_kind")) == 0 {
			t.Error("garbage was not counted")
		}
		if n := log.count("unreadable frame"); n != 1 {
			t.Errorf("garbage was logged %d times, want once", n)
		}
		if n := log.count("level=ERROR"); n != 0 {
			t.Errorf("%d errors logged", n)
		}
		w.Nodes[1].learn(2, turn)
		time.Sleep(100 * time.Millisecond)
		for _, n := range w.Nodes {
			if n.matched(1, turn) != 20 || n.matched(2, turn) != 20 {
				t.Errorf("%s matches %d and %d of 20 blocks", n.Name, n.matched(1, turn), n.matched(2, turn))
			}
			n.reserve(4, -1)
			n.release(0)
		}
	})
}

// A peer's backend with an invalid ID is dropped, but the rest of the peer's message is accepted.
func TestPeersBackendsWithInvalidIDsAreDropped(t *testing.T) {
	inBubble(t, 26, func(w *world) {
		log := &lines{}
		w.log = slog.New(slog.NewTextHandler(log, nil))
		w.learns = true
		w.start(1, 2, nil)
		n := w.Nodes[0]
		hello := n.c.hello()
		hello.Node, hello.Boot = "a-rogue", 99
		r, end := w.intrude(n, hello)
		defer end()
		w.Eventually("linked", 3*time.Second, func() string {
			if len(r.to()) == 0 {
				return "no link"
			}
			return ""
		})
		odd := []string{"*", "a b", "a/b", "gpu\u202e1", "a\x1b[2J", "", "..", strings.Repeat("x", 129)}
		list := []Backend{{ID: "good", URL: "http://good:1"}}
		var facts []byte
		for _, id := range odd {
			list = append(list, Backend{ID: id, URL: "http://odd:1"})
			one := msgpackFact(t, byte(member.Fleet), id, 1, `{"id":`+strconv.Quote(id)+`,"url":"http://odd:1"}`)
			facts = wire.AppendBytes(facts, one)
		}
		facts = wire.AppendBytes(facts, msgpackFact(t, byte(member.Drain), "b1", 1, ""))
		roster, err := json.Marshal(map[string]any{"first": true, "last": true, "backends": list})
		if err != nil {
			t.Fatal(err)
		}
		r.to()[0].Send(link.Deltas, wire.Roster, roster)
		r.to()[0].Send(link.Deltas, wire.Facts, facts)
		w.have(t, "b0", "b1", "good")
		w.Eventually("what else it says is followed", 3*time.Second, func() string {
			n.fleet.mu.Lock()
			defer n.fleet.mu.Unlock()
			if !n.fleet.drained["b1"] {
				return "b1 is not drained"
			}
			return ""
		})
		time.Sleep(time.Second)
		w.have(t, "b0", "b1", "good")
		if got := valueOf(n.c.metrics.malformed.WithLabelValues("malformed")); got != 2 {
			t.Errorf("%v frames are counted, want the roster and the facts", got)
		}
		if slices.ContainsFunc(n.c.members.Facts(), func(f member.Fact) bool { return f.Kind == member.Fleet }) {
			t.Error("an operator's change with an invalid ID is kept")
		}
		if said := log.count("unreadable frame"); said != 1 {
			t.Errorf("said %d times, want once", said)
		}
	})
}

// msgpackFact encodes a fact as an older node or another program would.
func msgpackFact(t *testing.T, kind byte, subject string, value uint64, text string) []byte {
	t.Helper()
	b, err := msgpack.Marshal([]any{kind, subject, uint64(1), value, "a-rogue", text})
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// The load that a peer claims is bounded, and is removed when the peer leaves.
func TestPeersClaimedLoadIsRemovedWhenItLeaves(t *testing.T) {
	inBubble(t, 21, func(w *world) {
		w.start(2, 4, nil)
		w.Eventually("together", 5*time.Second, w.together)
		hello := w.Nodes[0].c.hello()
		hello.Node, hello.Boot = "a-rogue", 99
		r, end := w.intrude(w.Nodes[0], hello)
		w.Eventually("linked", 3*time.Second, func() string {
			if len(r.to()) == 0 {
				return "no link"
			}
			return ""
		})
		e := w.Nodes[0].c.backends.withNumber(w.Nodes[0].fleet.number("b1"))
		claim := wire.AppendFigure(wire.AppendSubtotals(nil, false, 1), &wire.Figure{Key: e.key})
		claim = claim[:len(claim)-2]
		claim = append(claim, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x7f, 9) // novel: nearly 2^63
		r.to()[0].Send(link.Urgent, wire.Subtotals, claim)
		hold := wire.Hold{Key: e.key, Novel: 1 << 62}
		for i := range uint64(5000) {
			hold.ID = [2]uint64{i, 1}
			r.to()[0].Send(link.Urgent, wire.Changes, wire.AppendChange(nil, wire.OpHeld, &hold))
		}
		time.Sleep(time.Second)
		if got := w.Nodes[0].loads.Load(e.number); got.Novel < 0 || got.Active < 0 {
			t.Errorf("a claim made the load %+v", got)
		}
		end()
		w.Eventually("its claims are gone", 3*time.Second, func() string { return w.loadsAgree(4) })
	})
}

func TestPeerWithAnIncompatibleHelloIsRejected(t *testing.T) {
	inBubble(t, 22, func(w *world) {
		log := &lines{}
		w.log = slog.New(slog.NewTextHandler(log, nil))
		w.start(1, 1, nil)
		own := linkHandler{w.Nodes[0].c}
		same := w.Nodes[0].c.hello()
		same.Node = "other"
		if err := own.Check(&same); err != nil {
			t.Error(err)
		}
		for _, c := range []struct {
			edit func(*link.Hello)
			want []string
		}{
			{func(h *link.Hello) { h.Cluster = "theirs" }, []string{`"test"`, `"theirs"`}},
			{func(h *link.Hello) { h.BlockSize = 1024 }, []string{"512", "1024"}},
			{func(h *link.Hello) { h.KeyCheck = 7 }, []string{"0000000000000007", fmt.Sprintf("%016x", same.KeyCheck)}},
			{func(h *link.Hello) { h.Node = "n0" }, []string{`"n0"`}},
		} {
			h := same
			c.edit(&h)
			err := own.Check(&h)
			for _, part := range c.want {
				if err == nil || !strings.Contains(err.Error(), part) {
					t.Errorf("%+v: the error %v does not name %s", h, err, part)
				}
			}
		}
		r, end := w.intrude(w.Nodes[0], link.Hello{Cluster: "test", Node: "a-old", Boot: 1, MinProtocol: 0, MaxProtocol: 0, BlockSize: 512, KeyCheck: same.KeyCheck})
		time.Sleep(30 * time.Second)
		end()
		if len(r.to()) != 0 {
			t.Error("a node of an old version was linked with")
		}
		if n := log.count("no common protocol"); n != 1 {
			t.Errorf("the refusal was logged %d times, want once", n)
		}
	})
}

func TestMixedBlockSizesShareLoadsOnly(t *testing.T) {
	inBubble(t, 23, func(w *world) {
		w.start(1, 3, func(c *Config) { c.MixedBlockSizes = true })
		n := &testNode{w: w, Process: w.NewProcess("n1"), edit: func(c *Config) { c.MixedBlockSizes, c.BlockSize = true, 1024 }}
		w.Nodes = append(w.Nodes, n)
		n.run(3)
		w.Eventually("together", 10*time.Second, w.together)
		w.Nodes[0].learn(0, path(1, 10))
		w.Nodes[0].reserve(3, 0)
		w.Eventually("loads agree", time.Second, func() string { return w.loadsAgree(3) })
		time.Sleep(20 * time.Second)
		if got := n.matched(0, path(1, 10)); got != 0 {
			t.Errorf("%d blocks of another size are believed in", got)
		}
		if s := n.c.Status(); s.Members[1].Differs == "" {
			t.Error("status does not say what differs")
		}
	})
}

// A node with a full inbox drops updates, notices the loss, and fetches what it missed.
func TestDroppedUpdatesAreFetchedAgain(t *testing.T) {
	longtest.SkipIfShort(t)
	inBubble(t, 24, func(w *world) {
		w.start(2, 2, nil)
		w.Eventually("together", 5*time.Second, w.together)
		n0, n1 := w.Nodes[0], w.Nodes[1]
		p := n1.c.peers.get("n0")
		p.inbox.mu.Lock()
		p.inbox.MaxBytes, p.inbox.busy = 10, true // nothing fits
		p.inbox.mu.Unlock()
		for i := range 50 {
			n0.learn(i%2, path(uint64(i), 30))
			time.Sleep(5 * time.Millisecond)
		}
		time.Sleep(200 * time.Millisecond)
		if n1.matched(0, path(0, 30)) != 0 || valueOf(n1.c.metrics.dropped) == 0 {
			t.Fatal("the inbox has taken what it has no room for")
		}
		p.inbox.mu.Lock()
		p.inbox.MaxBytes, p.inbox.busy = inboxBytes, false
		p.inbox.mu.Unlock()
		took := w.Eventually("maps equal", 15*time.Second, w.sameMaps)
		t.Logf("caught up after %v", took)
	})
}

// When a link is full, updates are dropped and the peer's block map becomes dirty. The peer notices
// the gap in the sequence, compares maps, and repairs its own.
func TestPeerThatMissedUpdatesRepairsItsMap(t *testing.T) {
	longtest.SkipIfShort(t)
	inBubble(t, 25, func(w *world) {
		w.start(2, 2, func(c *Config) {
			var err error
			if c.Map, err = blockmap.New(blockmap.Config{MaxBytes: 96 << 20, TTL: testTTL}); err != nil {
				t.Fatal(err)
			}
		})
		w.Eventually("together", 5*time.Second, w.together)
		n0, n1 := w.Nodes[0], w.Nodes[1]
		n1.Host.Pause()
		for i := range 600 { // 4.8 MB of hashes, where a link queues 4 MiB
			n0.learn(i%2, path(uint64(i), 1000))
			if i%20 == 0 {
				time.Sleep(20 * time.Millisecond)
			}
		}
		if got := valueOf(n0.c.metrics.overflows); got != 1 {
			t.Errorf("%v overflows, want 1", got)
		}
		n1.Host.Resume()
		w.Eventually("together", 20*time.Second, w.together)
		w.Eventually("maps equal", 20*time.Second, w.sameMaps)
		w.Eventually("clean", 10*time.Second, func() string {
			for _, n := range w.Nodes {
				for _, m := range n.c.Status().Members {
					if m.Dirty {
						return m.Name + " is dirty"
					}
				}
			}
			return ""
		})
	})
}

func TestNodeForAgentsRefusesLinksOfNodes(t *testing.T) {
	inBubble(t, 21, func(w *world) {
		log := &lines{}
		w.log = slog.New(slog.NewTextHandler(log, nil))
		w.start(1, 1, func(c *Config) { c.AgentsOnly = true })
		hello := w.Nodes[0].c.hello()
		hello.Node, hello.Boot = "a-rogue", 99
		r, end := w.intrude(w.Nodes[0], hello)
		defer end()
		w.Eventually("refused", 5*time.Second, func() string {
			if log.count("accepts only") == 0 {
				return "no refusal in the log"
			}
			return ""
		})
		if n := len(r.to()); n != 0 {
			t.Errorf("the rogue has %d links", n)
		}
	})
}
