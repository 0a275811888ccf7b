package fleetsync

import (
	"cmp"
	"fmt"
	"log/slog"
	"sync"
	"testing"

	"kvca/cluster"
	"kvca/cmd/kvca/test/simtest/simcluster"
	"kvca/state"
)

// world is a cluster in virtual time.
type world struct {
	*simcluster.World[*testNode]
	log *slog.Logger // may be nil
}

// testNode is one node. It outlives restarts of the node's process.
type testNode struct {
	simcluster.Node
	w     *world
	edit  func(*Config)
	c     *Service
	fleet *testFleet
}

func inBubble(t *testing.T, seed uint64, f func(*world)) {
	t.Helper()
	simcluster.Test(t, seed, nil, func(sim *simcluster.World[*testNode]) { f(&world{World: sim}) })
}

// start runs count nodes in front of the backends b0, b1, ...
func (w *world) start(count, backends int, edit func(*Config)) {
	for i := range count {
		n := w.add(fmt.Sprint("n", i), edit)
		n.run(backends)
	}
}

// add adds a node that has not started yet.
func (w *world) add(name string, edit func(*Config)) *testNode {
	n := &testNode{w: w, edit: edit}
	n.Process = w.NewProcess(name)
	w.Nodes = append(w.Nodes, n)
	return n
}

func (n *testNode) NewServices() []cluster.Service {
	n.fleet = &testFleet{n: n, drained: map[string]bool{}, probed: map[string]int{}, numbers: map[string]state.BackendNumber{}}
	cfg := Config{Fleet: n.fleet}
	if n.edit != nil {
		n.edit(&cfg)
	}
	n.c = New(cfg)
	return []cluster.Service{n}
}

// Register gives the service the world's log.
func (n *testNode) Register(host *cluster.Host) cluster.Hooks {
	host.Logger = cmp.Or(n.w.log, host.Logger)
	return n.c.Register(host)
}

// run starts the node's process.
func (n *testNode) run(backends int) {
	n.w.Run(n, 0)
	for i := range backends {
		id := simcluster.BackendID(i)
		n.fleet.Add(Backend{ID: id, URL: "http://" + id, Health: "healthy"})
	}
}

func (n *testNode) restart(backends int) {
	n.Host.Restart()
	n.run(backends)
}

// testFleet is a fake backend pool without engines.
type testFleet struct {
	mu      sync.Mutex
	n       *testNode
	list    []Backend
	drained map[string]bool
	probed  map[string]int
	refuse  func(id string) error // nil: a drain succeeds
	next    state.BackendNumber
	numbers map[string]state.BackendNumber

	roleWaits RoleWaits
	suspected []string
	commands  []string
	calls     int // counts the calls of FollowSettings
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
	f.n.Core.Open(s, b.ID)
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
	f.n.Core.Close(s)
	return nil
}

func (f *testFleet) Drop(id string) error { return f.Remove(id) }

func (f *testFleet) Drain(id string, on bool) error {
	f.mu.Lock()
	refuse := f.refuse
	f.mu.Unlock()
	if refuse != nil {
		return refuse(id)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.drained[id] = on
	return nil
}

func (f *testFleet) SetPodNotReady(string, bool) error { return nil }

func (f *testFleet) SetRole(id string, role BackendRole) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	for i := range f.list {
		if f.list[i].ID == id {
			f.list[i].BackendRole = role
		}
	}
	f.n.c.FleetChanged()
	return nil
}

func (f *testFleet) SetRoleWaits(w RoleWaits) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.roleWaits = w
}

func (f *testFleet) Probe(id string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.probed[id]++
}

func (*testFleet) ApplyFiles(string) error             { return nil }
func (*testFleet) IsSameServer(url, other string) bool { return url == other }
