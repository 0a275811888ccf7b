package cluster

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"kvca/cluster/link"
	"kvca/cluster/wire"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/state"
	"kvca/state/blockmap"
	"kvca/state/ledger"
	"kvca/state/ring"
)

const steppedBackends = 2

// steppedCluster has three nodes whose frames are delivered only when the test says so.
type steppedCluster struct {
	nodes  []*SimNode
	frames map[[2]string][]queuedFrame // by sender and receiver
	now    time.Duration
}

type steppedEnvironment struct {
	*steppedCluster
	from string
}

func (e steppedEnvironment) Wait(<-chan struct{}, time.Duration) bool { return false }
func (e steppedEnvironment) RTT(string) time.Duration                 { return 0 }
func (e steppedEnvironment) CloseLink(string)                         {}

func (e steppedEnvironment) Send(to string, _ link.Lane, kind byte, body []byte) bool {
	way := [2]string{e.from, to}
	e.frames[way] = append(e.frames[way], queuedFrame{kind, body})
	return true
}

func newSmallMap(t rapid.TB) *blockmap.Map {
	m, err := blockmap.New(blockmap.Config{MaxBytes: blockmap.MinBytes, TTL: time.Hour})
	if err != nil {
		t.Fatal(err)
	}
	return m
}

func newSteppedCluster(t rapid.TB) *steppedCluster {
	c := &steppedCluster{frames: make(map[[2]string][]queuedFrame)}
	for i := range 3 {
		name := fmt.Sprint("n", i)
		n, err := NewSimNode(Config{
			Node: name, Cluster: "test", Boot: 1, BlockSize: 512, Ledger: ledger.New(), Map: newSmallMap(t),
			Now: func() time.Duration { return c.now }, Rand: func() uint64 { return 1 },
		}, steppedEnvironment{c, name})
		if err != nil {
			t.Fatal(err)
		}
		for b := range steppedBackends {
			n.Open(state.BackendNumber(b), backendID(b))
		}
		c.nodes = append(c.nodes, n)
	}
	c.eachPair(func(a, b *SimNode) { a.Connect(b.Hello()) })
	c.settle()
	return c
}

func (c *steppedCluster) eachPair(do func(a, b *SimNode)) {
	for _, a := range c.nodes {
		for _, b := range c.nodes {
			if a != b {
				do(a, b)
			}
		}
	}
}

func (c *steppedCluster) takeFrames(from, to *SimNode) []queuedFrame {
	way := [2]string{from.cfg.Node, to.cfg.Node}
	defer delete(c.frames, way)
	return c.frames[way]
}

func (c *steppedCluster) deliver(from, to *SimNode) {
	for _, f := range c.takeFrames(from, to) {
		if to.Deliver(from.cfg.Node, f.kind, f.body) {
			to.AnswerDigest(context.Background(), from.cfg.Node)
		}
	}
}

func (c *steppedCluster) settle() {
	for _, n := range c.nodes {
		n.Flush()
	}
	for len(c.frames) > 0 {
		c.eachPair(c.deliver)
	}
}

// finishRepairs runs all repairs that the nodes have found necessary.
func (c *steppedCluster) finishRepairs() {
	c.eachPair(func(n, from *SimNode) {
		for n.peers.get(from.cfg.Node).repair.progress().outstanding != (repairNeeds{}) {
			n.blocks.startRepairs(c.now)
			c.settle()
		}
	})
}

// reconnect breaks a link, drops the frames in flight on it, and connects the nodes again.
func (c *steppedCluster) reconnect(a, b *SimNode) {
	for _, end := range [][2]*SimNode{{a, b}, {b, a}} {
		c.takeFrames(end[0], end[1])
		end[0].Disconnect(end[1].cfg.Node)
		end[0].Connect(end[1].Hello())
	}
}

type announcedRequest struct {
	node   *SimNode
	number state.BackendNumber
	chain  []uint64
}

// announceModel applies requests to a cluster, and their responses also to a standalone node's
// block map, for comparison.
type announceModel struct {
	*steppedCluster
	lone      *blockmap.Map
	all, open []announcedRequest
}

func (m *announceModel) walk(in *blockmap.Map, r announcedRequest) *blockmap.Walk {
	var w blockmap.Walk
	in.Walk(r.chain, m.now, &w)
	return &w
}

func (m *announceModel) drawPair(t *rapid.T) (a, b *SimNode) {
	order := rapid.Permutation([]int{0, 1, 2}).Draw(t, "nodes")
	return m.nodes[order[0]], m.nodes[order[1]]
}

func (m *announceModel) route(t *rapid.T) {
	node, _ := m.drawPair(t)
	r := announcedRequest{node: node, number: state.BackendNumber(rapid.IntRange(0, steppedBackends-1).Draw(t, "slot"))}
	hash := uint64(0)
	for _, block := range rapid.SliceOfN(rapid.Uint64Range(0, 1), 1, 6).Draw(t, "blocks") {
		hash = ring.Mix(hash + block)
		r.chain = append(r.chain, hash)
	}
	if !node.Locations().Announce(r.number, 0, r.chain, m.walk(node.cfg.Map, r).Matched(r.number)) {
		t.Fatal("the request was not announced")
	}
	m.all = append(m.all, r)
	m.open = append(m.open, r)
}

func (m *announceModel) end(t *rapid.T) {
	if len(m.open) == 0 {
		return
	}
	i := rapid.IntRange(0, len(m.open)-1).Draw(t, "request")
	r := m.open[i]
	m.open = slices.Delete(m.open, i, i+1)
	if rapid.Bool().Draw(t, "answered") {
		r.node.Locations().Confirm(r.number, 0, r.chain, m.now)
		m.lone.Learn(r.number, 0, r.chain, m.now)
	} else {
		r.node.Locations().Retract(r.number, 0, r.chain)
	}
}

// check fails if a node of the cluster has learned more than the standalone node. If settled is
// true, it also fails if a node has learned less.
func (m *announceModel) check(t *rapid.T, settled bool) {
	for _, r := range m.all {
		want := m.walk(m.lone, r).Matched(r.number)
		for _, n := range m.nodes {
			if got := m.walk(n.cfg.Map, r).Matched(r.number); got > want || settled && got < want {
				t.Fatalf("%s has learned %d blocks of %x, a lone node %d", n.cfg.Node, got, r.chain, want)
			}
		}
	}
}

func TestEveryNodeLearnsWhatALoneNodeWould(t *testing.T) {
	longtest.SkipIfShort(t)
	rapid.Check(t, func(t *rapid.T) {
		m := &announceModel{steppedCluster: newSteppedCluster(t), lone: newSmallMap(t)}
		breaksLinks := rapid.Bool().Draw(t, "breaks links")
		t.Repeat(map[string]func(*rapid.T){
			"":        func(t *rapid.T) { m.check(t, false) },
			"route":   m.route,
			"end":     m.end,
			"wait":    func(*rapid.T) { m.now += 2 * time.Second },
			"deliver": func(t *rapid.T) { m.deliver(m.drawPair(t)) },
			"flush": func(t *rapid.T) {
				n, _ := m.drawPair(t)
				n.Flush()
			},
			"repair": func(t *rapid.T) {
				n, from := m.drawPair(t)
				n.peers.get(from.cfg.Node).repair.request()
				n.blocks.startRepairs(m.now)
			},
			"break or settle": func(t *rapid.T) {
				if breaksLinks {
					m.reconnect(m.drawPair(t))
					return
				}
				m.settle()
				m.check(t, true)
			},
		})
		for len(m.open) > 0 {
			m.end(t)
		}
		m.settle()
		if breaksLinks {
			m.finishRepairs()
		}
		m.check(t, true)
		for _, n := range m.nodes {
			if got := n.cfg.Map.Stats(); got.Tentative != 0 || got.Locations != m.lone.Stats().Locations || n.blocks.announced.bytes != 0 {
				t.Fatalf("%s ends with %+v, a lone node with %+v", n.cfg.Node, got, m.lone.Stats())
			}
		}
	})
}

func TestConfirmationRepeatsHashesOnlyOverNewLink(t *testing.T) {
	c := newSteppedCluster(t)
	origin, chain := c.nodes[0], path(1, wire.MaxRun+100)
	origin.Locations().Announce(0, 0, chain, 0)
	c.settle()
	c.reconnect(origin, c.nodes[2])
	origin.Locations().Confirm(0, 0, chain, 0)
	c.settle()
	for _, n := range c.nodes {
		if got := n.cfg.Map.Held(0); got != len(chain) {
			t.Errorf("%s has learned %d of %d blocks", n.cfg.Node, got, len(chain))
		}
	}
	if copies := int(valueOf(origin.metrics.deltaBytes)) / (8 * len(chain)); copies != 3 {
		t.Errorf("the chain was sent %d times, want once to one peer and twice to the other", copies)
	}
}

func TestResponseUpdatesNodeThatGotTheBackendAfterTheAnnouncement(t *testing.T) {
	c, origin, n := newPair(t)
	const slot = steppedBackends
	origin.Open(slot, "new")
	origin.Locations().Announce(slot, 0, path(1, 10), 0)
	c.settle()
	n.Open(slot, "new")
	origin.Locations().Confirm(slot, 0, path(1, 10), 0)
	c.settle()
	if got := n.matched(slot, path(1, 10)); got != 10 {
		t.Errorf("the node has learned %d of 10 blocks", got)
	}
}

func TestResponseUpdatesNodeThatLostTheAnnouncement(t *testing.T) {
	for wait, repairs := range map[time.Duration]float64{time.Second: 1, resendAfterWait: 0} {
		c, origin, n := newPair(t)
		origin.Locations().Announce(0, 0, path(1, 10), 0)
		c.settle()
		n.peers.get(origin.cfg.Node).announced.removeAll(n.cfg.Map)
		c.now += wait
		origin.Locations().Confirm(0, 0, path(1, 10), c.now)
		c.settle()
		c.finishRepairs()
		if got, counted := n.matched(0, path(1, 10)), valueOf(n.metrics.runs.unannounced); got != 10 || counted != repairs {
			t.Errorf("after %v the node has learned %d of 10 blocks, and counts %v lost announcements, want %v", wait, got, counted, repairs)
		}
	}
}

func TestRunThatOutboxDropsIsRepairedAtOnce(t *testing.T) {
	longtest.SkipIfShort(t)
	inBubble(t, 70, func(w *world) {
		w.startFronts(3, 2, 100*time.Microsecond)
		w.Nodes[0].learn(0, path(1, batchBytes/8))
		w.Eventually("same maps", 500*time.Millisecond, w.sameMaps)
	})
}

func TestAnnouncementsEndWithTheirNode(t *testing.T) {
	inBubble(t, 71, func(w *world) {
		fronts := w.startFronts(2, 2, 100*time.Microsecond)
		fronts[0].route(w.newPrompt(20), fronts[0].members)
		time.Sleep(TickInterval)
		before := fronts[1].m.Stats().Tentative
		fronts[0].kill()
		time.Sleep(lease + TickInterval)
		if after := fronts[1].m.Stats(); before == 0 || after.Bytes != 0 {
			t.Errorf("the peer had %d tentative locations, and keeps %+v", before, after)
		}
	})
}
