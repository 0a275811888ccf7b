package cluster

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest"
	"kvca/state"
	"kvca/state/blockmap"
	"kvca/state/chain"
	"kvca/state/ledger"
	"kvca/state/ring"
)

const testTTL = 10 * time.Minute

// world is a cluster under test with its environment. It runs real nodes (membership, links,
// ledgers, block maps) in virtual time over a simulated network. There is no router: tests pass
// ledger orders and chains directly.
type world struct {
	*simtest.World[*testNode]
	rng   *rand.Rand
	log   *slog.Logger
	epoch time.Time
	ids   uint64
	// learns makes nodes that start from now on learn their peers' backends.
	learns bool
}

// testNode is one node. It outlives restarts of the node's process.
type testNode struct {
	simtest.Process
	w     *world
	c     *Cluster
	l     *ledger.Ledger
	m     *blockmap.Map
	loads *Loads
	locs  *Locations
	fleet *testFleet
	held  []ledger.ID
	edit  func(*Config)
}

// Backend is what the core's tests need of a backend.
type Backend struct {
	ID, URL, Health string
	Learned         bool
}

// TestFleet is the exported interface of testFleet, for NewFleetSync.
type TestFleet interface {
	Backends() []Backend
	Add(b Backend) error
	Remove(id string) error
	Drain(id string, on bool) error
}

// NewFleetSync returns the real service of package fleetsync. That package imports this package, so
// fleetsync_test.go sets the function.
var NewFleetSync func(f TestFleet, learns bool) Service

// testFleet is a fake backend pool without engines.
type testFleet struct {
	mu      sync.Mutex
	n       *testNode
	list    []Backend
	drained map[string]bool
	next    state.BackendNumber
	numbers map[string]state.BackendNumber
}

func (f *testFleet) Backends() []Backend {
	f.mu.Lock()
	defer f.mu.Unlock()
	return append([]Backend(nil), f.list...)
}

func (f *testFleet) Add(b Backend) error {
	f.mu.Lock()
	s := f.next
	f.next++
	f.numbers[b.ID] = s
	f.list = append(f.list, b)
	f.mu.Unlock()
	f.n.c.Open(s, b.ID)
	return nil
}

func (f *testFleet) Remove(id string) error {
	f.mu.Lock()
	s := f.numbers[id]
	delete(f.numbers, id)
	for i := range f.list {
		if f.list[i].ID == id {
			f.list = append(f.list[:i:i], f.list[i+1:]...)
			break
		}
	}
	f.mu.Unlock()
	f.n.c.Close(s)
	return nil
}

func (f *testFleet) Drain(id string, on bool) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.drained[id] = on
	return nil
}

func (f *testFleet) number(id string) state.BackendNumber {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.numbers[id]
}

// start runs count nodes in front of the backends b0, b1, and so on. Each node gets them in a
// different order, so that their backend numbers differ.
func (w *world) start(count, backends int, edit func(*Config)) {
	for i := range count {
		n := &testNode{w: w, Process: w.NewProcess(fmt.Sprintf("n%d", i)), edit: edit}
		w.Nodes = append(w.Nodes, n)
		n.run(backends)
	}
}

func backendID(i int) string { return fmt.Sprintf("b%d", i) }

// run starts the node's process.
func (n *testNode) run(backends int) {
	w := n.w
	boot := w.Boot(n)
	m, err := blockmap.New(blockmap.Config{MaxBytes: 8 << 20, TTL: testTTL})
	if err != nil {
		w.T.Fatal(err)
	}
	n.l, n.m = ledger.New(), m
	n.fleet = &testFleet{n: n, drained: map[string]bool{}, numbers: map[string]state.BackendNumber{}}
	epoch := time.Now()
	cfg := Config{
		Node: n.Name, Cluster: "test", Boot: boot.Number, BlockSize: 512, HashKey: chain.DeriveKey("test"),
		Gossip: boot.Gossip, Link: boot.Link, Join: boot.Join,
		Ledger: n.l, Map: m, Services: []Service{NewFleetSync(n.fleet, w.learns)}, Logger: w.log,
		Now:  func() time.Duration { return time.Since(epoch) },
		Rand: rand.New(rand.NewPCG(boot.Number, 5)).Uint64, Transport: boot.Transport, Dial: n.Host.Dial,
	}
	var mu sync.Mutex
	source := cfg.Rand
	cfg.Rand = func() uint64 { mu.Lock(); defer mu.Unlock(); return source() }
	if n.edit != nil {
		n.edit(&cfg)
		n.m = cfg.Map
	}
	if n.c, err = New(cfg); err != nil {
		w.T.Fatal(err)
	}
	n.loads, n.locs = n.c.Loads(), n.c.Locations()
	n.Go(func(ctx context.Context) { n.c.Run(ctx) })
	for _, i := range rand.New(rand.NewPCG(boot.Number, 6)).Perm(backends) {
		n.fleet.Add(Backend{ID: backendID(i), URL: "http://" + backendID(i), Health: "healthy"})
	}
}

// kill ends the process without notifying its peers. Its reservations are lost.
func (n *testNode) kill() {
	n.Kill()
	n.held = nil
}

func (n *testNode) restart(backends int) {
	n.Host.Restart()
	n.run(backends)
}

// order returns a request's ledger order. All backends cost the same, except holder, which has the
// prompt cached.
func (n *testNode) order(backends, holder int) *ledger.Order {
	n.w.ids++
	o := &ledger.Order{
		ID:          ledger.ID{n.w.ids, 0x6b766361},
		ActiveBytes: 512, LoadScale: 1, Tie: n.w.rng.Uint64(),
	}
	for i := range backends {
		c := ledger.Candidate{Backend: n.fleet.number(backendID(i)), Slowness: 1, Novel: 4096, Cost: 16384}
		if i == holder {
			c.Novel, c.Cost = 512, 2048
		}
		o.Candidates = append(o.Candidates, c)
	}
	return o
}

// reserve books one request and returns the backend that it went to.
func (n *testNode) reserve(backends, holder int) (int, ledger.Grant) {
	o := n.order(backends, holder)
	g := n.loads.Reserve(context.Background(), o)
	n.held = append(n.held, o.ID)
	return g.Index, g
}

func (n *testNode) release(i int) {
	id := n.held[i]
	n.held[i] = n.held[len(n.held)-1]
	n.held = n.held[:len(n.held)-1]
	n.loads.Release(id)
}

// learn makes the node learn that a backend holds a chain.
func (n *testNode) learn(b int, hashes []uint64) {
	s := n.fleet.number(backendID(b))
	n.locs.Learn(s, n.locs.Generation(s), hashes, n.c.cfg.Now())
}

// matched returns how many leading blocks of a chain the node believes to be cached on a backend.
func (n *testNode) matched(b int, hashes []uint64) int {
	return n.walk(hashes).Matched(n.fleet.number(backendID(b)))
}

func (n *testNode) walk(hashes []uint64) *blockmap.Walk {
	var w blockmap.Walk
	n.locs.Walk(hashes, n.c.cfg.Now(), &w)
	return &w
}

// together returns "" if all live nodes are linked, agree on the backends' owners, and are ready.
// Otherwise it says what is missing.
func (w *world) together() string {
	nodes := w.Living()
	for _, n := range nodes {
		v := n.c.owners.view.Load()
		if len(v.names) != len(nodes) {
			return fmt.Sprintf("%s sees %v of %d nodes", n.Name, v.names, len(nodes))
		}
		for i, p := range v.peers {
			if i != v.self && (p == nil || p.connected() == nil) {
				return fmt.Sprintf("%s has no link to %s", n.Name, v.names[i])
			}
		}
		if !n.c.Ready() {
			return n.Name + " is not ready"
		}
	}
	return ""
}

// exact returns "" if every owner's ledger has exactly the reservations that its peers hold, each
// once.
func (w *world) exact() string {
	for _, o := range w.Living() {
		for _, n := range w.Living() {
			if n == o {
				continue
			}
			p := o.c.peers.get(n.Name)
			if p == nil {
				return fmt.Sprintf("%s does not know %s", o.Name, n.Name)
			}
			books := idsOf(o.l.Holds(p.holder, nil, func(state.BackendNumber) bool { return true }))
			v := n.c.owners.view.Load()
			truth := idsOf(n.l.Holds(ledger.Self, nil, func(s state.BackendNumber) bool { return v.names[v.owner(s)] == o.Name }))
			if len(books) != len(truth) {
				return fmt.Sprintf("%s has %d holds of %s in its books, which holds %d there", o.Name, len(books), n.Name, len(truth))
			}
			for id := range truth {
				if !books[id] {
					return fmt.Sprintf("%s does not know of hold %v of %s", o.Name, id, n.Name)
				}
			}
		}
	}
	return ""
}

func idsOf(list []ledger.Held) map[ledger.ID]bool {
	set := make(map[ledger.ID]bool, len(list))
	for _, h := range list {
		set[h.ID] = true
	}
	return set
}

// loadsAgree returns "" if every node sees the true load on every backend, which is the sum of all
// nodes' reservations.
func (w *world) loadsAgree(backends int) string {
	for i := range backends {
		var truth ledger.Load
		for _, n := range w.Living() {
			own := n.l.Own(n.fleet.number(backendID(i)))
			truth.Active += own.Active
			truth.Novel += own.Novel
		}
		for _, n := range w.Living() {
			if got := n.loads.Load(n.fleet.number(backendID(i))); got != truth {
				return fmt.Sprintf("%s sees %+v on %s, all hold %+v", n.Name, got, backendID(i), truth)
			}
		}
	}
	return ""
}

// sameMaps returns "" if all live nodes' block maps have the same locations.
func (w *world) sameMaps() string {
	var first blockmap.Digest
	for i, n := range w.Living() {
		var d blockmap.Digest
		n.c.blocks.digestBackends(&d, n.c.backends.all(), true)
		if i == 0 {
			first = d
			continue
		}
		if _, differ := d.Diff(&first); differ > 0 {
			return fmt.Sprintf("%s (%d locations) and %s (%d) differ in %d buckets", w.Living()[0].Name, w.Living()[0].m.Stats().Locations, n.Name, n.m.Stats().Locations, differ)
		}
	}
	return ""
}

// inBubble runs f in virtual time.
func inBubble(t *testing.T, seed uint64, f func(w *world)) {
	t.Helper()
	simtest.TestWorld(t, seed, func(w *simtest.World[*testNode]) {
		f(&world{World: w, rng: rand.New(rand.NewPCG(seed, 4)), log: slog.New(slog.DiscardHandler), epoch: time.Now()})
	})
}

// path makes a chain of n blocks that no other seed makes.
func path(seed uint64, n int) []uint64 {
	list := make([]uint64, n)
	for i := range list {
		list[i] = ring.Mix(seed<<20 + uint64(i))
	}
	return list
}

func (n *testNode) ids() []string {
	var ids []string
	for _, b := range n.fleet.Backends() {
		ids = append(ids, b.ID)
	}
	slices.Sort(ids)
	return ids
}

// have waits until every live node has exactly these backends.
func (w *world) have(t *testing.T, want ...string) {
	t.Helper()
	w.Eventually(fmt.Sprint(want), 5*time.Second, func() string {
		for _, n := range w.Nodes {
			if n.Alive && !slices.Equal(n.ids(), want) {
				return fmt.Sprintf("%s has %v", n.Name, n.ids())
			}
		}
		return ""
	})
}
