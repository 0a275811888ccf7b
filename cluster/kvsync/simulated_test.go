package kvsync

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"kvca/cluster"
	"kvca/cluster/link"
	"kvca/cluster/wire"
	"kvca/cmd/kvca/test/simtest/simcluster"
	"kvca/state/chain"
	"kvca/state/kvindex"
	"kvca/state/ring"
)

func testIndex() *kvindex.Index {
	x, err := kvindex.New(kvindex.Config{Key: chain.DeriveKey("test"), MaxBytes: 64 << 20})
	if err != nil {
		panic(err)
	}
	return x
}

// fakeEngine is the cache of one rank of a backend: runs of blocks, by their first hash.
type fakeEngine struct {
	backend string
	rank    int
	runs    map[uint64]*kvindex.Stored
}

func (e *fakeEngine) id() wire.SourceID { return wire.SourceID{Key: ring.Key(e.backend), Rank: e.rank} }

// fill sends all the engine's blocks to a feed.
func (e *fakeEngine) fill(f *Feed) {
	for _, first := range slices.Sorted(maps.Keys(e.runs)) {
		f.Store(e.runs[first])
	}
	f.SetLive(true)
}

// run makes a run of blocks of four tokens.
func run(rng *rand.Rand, blocks int) *kvindex.Stored {
	s := &kvindex.Stored{BlockSize: 4, Tier: kvindex.Tier(rng.IntN(3))}
	for range blocks {
		s.Hashes = append(s.Hashes, rng.Uint64())
		for range 4 {
			s.Tokens = append(s.Tokens, rng.Uint32N(200_000))
		}
	}
	return s
}

// change makes a random change to the engine's cache, and reports it to all feeds.
func (e *fakeEngine) change(rng *rand.Rand, blocks int, feeds []*Feed) {
	each := func(do func(f *Feed)) {
		for _, f := range feeds {
			do(f)
		}
	}
	firsts := slices.Sorted(maps.Keys(e.runs))
	switch dice := rng.IntN(20); {
	case dice == 0:
		clear(e.runs)
		each(func(f *Feed) { f.Reset() })
	case dice < 8 && len(firsts) > 0:
		s := e.runs[firsts[rng.IntN(len(firsts))]]
		delete(e.runs, s.Hashes[0])
		each(func(f *Feed) { f.Remove(s.Hashes, s.Tier) })
	default:
		s := run(rng, 1+rng.IntN(blocks))
		e.runs[s.Hashes[0]] = s
		each(func(f *Feed) { f.Store(s) })
	}
}

// knows returns the blocks that a node has for a source, or nil if it has no live copy.
func (c *replica) knows(id wire.SourceID) map[uint64]kvindex.Held {
	c.mu.Lock()
	defer c.mu.Unlock()
	pl := c.sources[id]
	var source *kvindex.Source
	live := false
	switch {
	case pl == nil:
	case pl.chosen != nil:
		source, live = pl.chosen.source, pl.chosen.live && pl.chosen.copied
	case pl.own != nil:
		source, live = pl.own.Source, pl.own.live
	}
	if !live {
		return nil
	}
	held := make(map[uint64]kvindex.Held)
	for cursor, first := uint64(0), true; first || cursor != 0; first = false {
		var page []kvindex.Held
		page, cursor = source.Page(cursor, 1000, nil)
		for _, h := range page {
			held[h.Key] = h
		}
	}
	return held
}

// expected returns the blocks that a source would have after reading this engine.
func (e *fakeEngine) expected() map[uint64]kvindex.Held {
	s, err := testIndex().Open(kvindex.Origin{Rank: e.rank})
	if err != nil {
		panic(err)
	}
	for _, r := range e.runs {
		s.Store(r)
	}
	held := make(map[uint64]kvindex.Held)
	page, _ := s.Page(0, 1<<20, nil)
	for _, h := range page {
		held[h.Key] = h
	}
	return held
}

// agrees returns "" if the node knows exactly the engine's blocks. If read is false, no node reads
// the engine, and the node must know none.
func (e *fakeEngine) agrees(c *replica, read bool) string {
	got := c.knows(e.id())
	if !read {
		if got != nil {
			return fmt.Sprintf("%s knows %d blocks of %s/%d, which nobody reads", c.node, len(got), e.backend, e.rank)
		}
		return ""
	}
	if got == nil {
		return fmt.Sprintf("%s has not heard %s/%d", c.node, e.backend, e.rank)
	}
	if want := e.expected(); !maps.Equal(got, want) {
		return fmt.Sprintf("%s knows %d blocks of %s/%d, which holds %d", c.node, len(got), e.backend, e.rank, len(want))
	}
	return e.found(c)
}

// found looks up one of the engine's runs, as a request would.
func (e *fakeEngine) found(c *replica) string {
	number, _ := c.number(e.backend)
	for _, r := range e.runs {
		var res kvindex.Result
		c.cfg.Index.Lookup(&kvindex.Prompt{Tokens: append(slices.Clone(r.Tokens), 1)}, &res)
		if m, ok := res.Of(number); !ok || m.Tokens != len(r.Tokens) {
			return fmt.Sprintf("%s finds %d of %d tokens of %s/%d", c.node, m.Tokens, len(r.Tokens), e.backend, e.rank)
		}
		break
	}
	return ""
}

// simCluster is a cluster of SimNode nodes. Frames wait in lanes, which are delivered in random
// order.
type simCluster struct {
	t     *testing.T
	rng   *rand.Rand
	now   time.Duration
	lossy bool
	// refuse selects the frames that fail to send, as on a full lane. If it is nil, none do.
	refuse func(kind byte, body []byte) bool
	nodes  []*simNode
	lanes  map[laneID][]frameOf
	order  []laneID // the lanes that have had frames
	cuts   [][2]string
}

type laneID struct {
	from, to string
	lane     link.Lane
}

type frameOf struct {
	kind byte
	body []byte
}

type simNode struct {
	*cluster.SimNode
	*replica
	noIndex bool
	f       *simCluster
	name    string
	boot    uint64
	up      bool
}

// Send implements Environment. It sometimes fails, as on a full lane.
func (n *simNode) Send(to string, lane link.Lane, kind byte, body []byte) bool {
	f := n.f
	if f.lossy && f.rng.IntN(5) == 0 || f.refuse != nil && f.refuse(kind, body) {
		return false
	}
	id := laneID{n.name, to, lane}
	if _, ok := f.lanes[id]; !ok {
		f.order = append(f.order, id)
	}
	f.lanes[id] = append(f.lanes[id], frameOf{kind, body})
	return true
}

func (n *simNode) Wait(<-chan struct{}, time.Duration) bool { return false }
func (n *simNode) RTT(string) time.Duration                 { return time.Millisecond }
func (n *simNode) CloseLink(peer string)                    { n.f.cuts = append(n.f.cuts, [2]string{n.name, peer}) }

func newSimCluster(t *testing.T, seed uint64, nodes, backends int) *simCluster {
	f := &simCluster{t: t, rng: rand.New(rand.NewPCG(seed, 8)), now: time.Second, lanes: make(map[laneID][]frameOf)}
	for i := range nodes {
		f.nodes = append(f.nodes, &simNode{f: f, name: fmt.Sprintf("n%d", i)})
	}
	for _, n := range f.nodes {
		n.start(backends)
	}
	f.link()
	return f
}

func (n *simNode) start(backends int) {
	f := n.f
	n.boot++
	var shared Config
	if !n.noIndex {
		shared.Index = testIndex()
	}
	n.replica = &replica{New(shared), n.name}
	cfg := simcluster.Config(f.t, n.name, n.boot, n.replica)
	cfg.Now, cfg.Rand = func() time.Duration { return f.now }, f.rng.Uint64
	var err error
	n.SimNode, err = cluster.NewSimNode(cfg, n)
	if err != nil {
		f.t.Fatal(err)
	}
	n.up = true
	for slot, b := range f.rng.Perm(backends) {
		n.Open(numberOf(slot), simcluster.BackendID(b))
	}
}

// link connects all running nodes that are not linked yet.
func (f *simCluster) link() {
	for _, n := range f.nodes {
		var others []link.Hello
		for _, o := range f.nodes {
			if o != n && o.up && n.up {
				others = append(others, o.Hello())
			}
		}
		if n.up {
			n.SetMembers(others)
		}
	}
	for i, n := range f.nodes {
		for _, o := range f.nodes[:i] {
			if n.up && o.up && !n.host.Peer(o.name).Linked() {
				n.Connect(o.Hello())
				o.Connect(n.Hello())
			}
		}
	}
}

// cut breaks a link, and drops the frames in flight.
func (f *simCluster) cut(a, b *simNode) {
	for _, id := range f.order {
		if id.from == a.name && id.to == b.name || id.from == b.name && id.to == a.name {
			f.lanes[id] = nil
		}
	}
	if a.up {
		a.Disconnect(b.name)
	}
	if b.up {
		b.Disconnect(a.name)
	}
}

func (f *simCluster) node(name string) *simNode {
	for _, n := range f.nodes {
		if n.name == name {
			return n
		}
	}
	return nil
}

// deliver delivers the next frame of a random lane. It returns false if there is none.
func (f *simCluster) deliver() bool {
	for _, i := range f.rng.Perm(len(f.order)) {
		id := f.order[i]
		if list := f.lanes[id]; len(list) > 0 {
			f.lanes[id] = list[1:]
			if to := f.node(id.to); to.up {
				to.Deliver(id.from, list[0].kind, list[0].body)
			}
			return true
		}
	}
	return false
}

// pass advances the clock. At each step, the nodes tick and flush, and some frames are delivered.
func (f *simCluster) pass(d time.Duration, frames int) {
	for end := f.now + d; f.now < end; f.now += 5 * time.Millisecond {
		for _, n := range f.nodes {
			if !n.up {
				continue
			}
			for _, o := range f.nodes {
				n.Heartbeat(o.name)
			}
			if f.now%cluster.TickInterval == 0 {
				n.Tick()
			}
			if at, ok := n.FlushDue(); ok && at <= f.now {
				n.Flush()
			}
		}
		for range frames {
			if !f.deliver() {
				break
			}
		}
		for _, c := range f.cuts {
			f.cut(f.node(c[0]), f.node(c[1]))
		}
		f.cuts = nil
	}
}
