package sim

import (
	"context"
	"time"

	"kvca/cluster/link"
	"kvca/router"
)

// When nodes notice each other's going and coming, as measured with processes: a
// killed node leaves the member list after two seconds, a started one is in it
// after a fifth of one, and takes requests when it is ready.
const (
	noticed = 2 * time.Second
	joining = 200 * time.Millisecond
	// readyAfter is how long a started node waits for what its peers know, and
	// readyLook the time between two looks.
	readyAfter = 5 * time.Second
	readyLook  = 50 * time.Millisecond
)

// productCluster is the product on many nodes: each a router, a ledger, a block map and a
// cluster.SimNode, with a network of the simulation between them.
type productCluster struct {
	sim   *simulation
	net   *network
	tasks *tasks
	nodes []*clusterNode // by node, nil while it is killed
	boots uint64
	alone int // decisions of nodes that were killed without an owner's word
	// busyUntil is until when nodes beat at least; see quiet.
	busyUntil time.Duration
}

func newProductCluster(s *simulation) (*productCluster, error) {
	m := &productCluster{
		sim: s, tasks: &tasks{loop: &s.loop}, nodes: make([]*clusterNode, s.cfg.Nodes),
		net: &network{loop: &s.loop, rng: s.newRand(chanceNetwork), delay: s.cfg.Delay, loss: s.cfg.Loss, wires: make(map[[2]int]*wire)},
	}
	for i := range m.nodes {
		l, err := m.newClusterNode(i)
		if err != nil {
			return nil, err
		}
		m.nodes[i] = l
	}
	s.openQueues(m)
	m.busyUntil = readyAfter
	m.meet()
	for i, a := range m.nodes {
		for _, b := range m.nodes[:i] {
			m.connect(a, b)
		}
	}
	s.loop.every(scrapeInterval, func() { m.each(func(l *clusterNode) { l.node.scrape(s.engines.servers) }) })
	s.loop.every(vacuumInterval, func() { m.each(func(l *clusterNode) { l.node.vacuum(s.loop.now) }) })
	if s.cfg.MaxActive == router.AutoMaxActive && s.cfg.Unstreamed {
		s.loop.every(pollInterval, func() { m.onAll(func(l *clusterNode) { l.node.router.EndDuePrefills() }) })
	}
	return m, nil
}

// each is for every node that lives, in order.
func (m *productCluster) each(do func(*clusterNode)) {
	for _, l := range m.nodes {
		if l != nil {
			do(l)
		}
	}
}

func (m *productCluster) named(name string) *clusterNode {
	for _, l := range m.nodes {
		if l != nil && l.name == name {
			return l
		}
	}
	return nil
}

// meet tells every node who lives.
func (m *productCluster) meet() {
	m.each(func(l *clusterNode) {
		var others []link.Hello
		m.each(func(o *clusterNode) {
			if o != l {
				others = append(others, o.step.Hello())
			}
		})
		l.step.SetMembers(others)
		l.settle()
	})
}

func (m *productCluster) connect(a, b *clusterNode) {
	a.step.Connect(b.step.Hello())
	b.step.Connect(a.step.Hello())
	a.settle()
	b.settle()
}

func (m *productCluster) disconnect(a, b *clusterNode) {
	a.step.Disconnect(b.name)
	b.step.Disconnect(a.name)
	a.settle()
	b.settle()
}

func (m *productCluster) route(j *job, answer decided) {
	m.run(j, func() { answer(m.nodeAt(j.node).route(context.Background(), j)) })
}

func (m *productCluster) nodeAt(number int) *node { return m.nodes[number].node }

func (m *productCluster) run(j *job, code func()) {
	m.wake()
	l := m.nodes[j.node]
	m.tasks.start(code)
	l.settle()
}

func (m *productCluster) begin(j *job) {
	begin(j)
	m.settle(j)
}

func (m *productCluster) end(j *job) {
	end(j)
	m.settle(j)
}

func (m *productCluster) settle(j *job) {
	m.wake()
	if l := m.nodes[j.node]; l != nil {
		l.settle()
	}
}

// onAll does something on every node, which notice it by themselves.
func (m *productCluster) onAll(do func(*clusterNode)) {
	m.each(func(l *clusterNode) {
		do(l)
		l.settle()
	})
}

func (m *productCluster) lost(backend int) {
	m.onAll(func(l *clusterNode) { l.node.set(backend, router.Unhealthy) })
}

func (m *productCluster) back(backend int) {
	m.onAll(func(l *clusterNode) {
		if b := l.node.members[backend]; b != nil {
			l.step.Restarted(b.Slot)
			b.SetStanding(router.Available)
			l.node.slowStart(&m.sim.loop, backend)
		}
	})
}

func (m *productCluster) flushed(backend int) {
	m.onAll(func(l *clusterNode) {
		if b := l.node.members[backend]; b != nil {
			l.step.Restarted(b.Slot)
		}
	})
}

func (m *productCluster) removed(backend int) {
	m.onAll(func(l *clusterNode) { l.node.remove(backend) })
}

// added can't fail: there is a slot, since there was one before.
func (m *productCluster) added(backend int) {
	m.onAll(func(l *clusterNode) { _ = l.node.add(backend) })
}

// killed ends a node's process. Its peers' connections to it break at once; that
// it is gone they notice later.
func (m *productCluster) killed(number int) {
	dead := m.nodes[number]
	m.nodes[number] = nil
	m.alone += dead.step.Degraded()
	dead.end()
	m.each(func(l *clusterNode) {
		l.step.Disconnect(dead.name)
		l.settle()
	})
	m.sim.loop.after(noticed, m.meet)
}

// started begins another run of a killed node's process, which knows nothing.
func (m *productCluster) started(number int, ready func()) {
	l, err := m.newClusterNode(number)
	if err != nil {
		return // it can't fail: it is as the first time
	}
	began := m.sim.loop.now
	m.sim.loop.after(joining, func() {
		m.nodes[number] = l
		m.meet()
		m.each(func(o *clusterNode) {
			if o != l {
				m.connect(l, o)
			}
		})
		m.sim.loop.after(readyLook, func() { m.awaitReady(l, began, ready) })
	})
}

func (m *productCluster) awaitReady(l *clusterNode, began time.Duration, ready func()) {
	if l.over {
		return
	}
	if l.step.Synced() || m.sim.loop.now-began >= readyAfter {
		ready()
		return
	}
	m.sim.loop.after(readyLook, func() { m.awaitReady(l, began, ready) })
}

func (m *productCluster) report(r *Result) {
	r.Degraded = m.alone
	m.each(func(l *clusterNode) { r.Degraded += l.step.Degraded() })
	if s := m.sim.loop.now.Seconds(); s > 0 {
		r.PeerBytesPerS = float64(m.net.bytes) / float64(len(m.nodes)) / s
	}
}

// close ends what still waits.
func (m *productCluster) close() {
	m.tasks.closed = true
	m.each(func(l *clusterNode) { l.end() })
}
