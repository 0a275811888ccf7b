package sim

import (
	"context"
	"fmt"
	"slices"
	"time"

	"kvca/cluster"
	"kvca/cluster/link"
	"kvca/cluster/sessionsync"
	"kvca/cluster/sizesync"
	"kvca/router/fleet"
	"kvca/state"
	"kvca/state/blockmap"
	"kvca/state/chain"
	"kvca/state/ledger"
)

// productCluster is KVCA on several nodes. Each node has a router, a ledger, a block map and a
// cluster.SimNode, and a simulated network connects them.
type productCluster struct {
	sim   *simulation
	net   *network
	tasks *tasks         // runs code that waits in virtual time, as coroutines
	nodes []*clusterNode // by node, nil while it is killed
	boots uint64
	// Each backend has an owner among the nodes, which is asked before a request is booked there.
	// alone counts the decisions that nodes which have since been killed made without the owner's
	// reply.
	alone int
	// busyUntil is the time until which the nodes must keep ticking; see quiet.
	busyUntil time.Duration
}

// These membership delays were measured with real processes. A killed node leaves the member list
// after two seconds. A started node joins it after 200 ms, and accepts requests when it is ready.
const (
	noticed = 2 * time.Second
	joining = 200 * time.Millisecond
	// readyAfter is how long a started node waits for its peers' state, and readyLook is the
	// interval at which it checks.
	readyAfter = 5 * time.Second
	readyLook  = 50 * time.Millisecond
)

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
	if s.cfg.MaxActive == fleet.AutoMaxActive && s.cfg.Unstreamed {
		s.loop.every(pollInterval, func() { m.onAll(func(l *clusterNode) { l.node.router.EndDuePrefills() }) })
	}
	return m, nil
}

// each calls do for every live node, in order.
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

// meet gives every node the current member list.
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

func (m *productCluster) firstLive() *node {
	return m.nodes[slices.IndexFunc(m.nodes, func(l *clusterNode) bool { return l != nil })].node
}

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

// onAll calls do on every live node and settles it. It is for changes that each node notices by
// itself.
func (m *productCluster) onAll(do func(*clusterNode)) {
	m.each(func(l *clusterNode) {
		do(l)
		l.settle()
	})
}

func (m *productCluster) lost(backend int) {
	m.onAll(func(l *clusterNode) { l.node.set(backend, fleet.Unhealthy) })
}

func (m *productCluster) back(backend int) {
	m.onAll(func(l *clusterNode) {
		if b := l.node.members[backend]; b != nil {
			l.step.Restarted(b.Number)
			b.SetStanding(fleet.Available)
			l.node.slowStart(&m.sim.loop, backend)
		}
	})
}

func (m *productCluster) flushed(backend int) {
	m.onAll(func(l *clusterNode) {
		if b := l.node.members[backend]; b != nil {
			l.step.Restarted(b.Number)
		}
	})
}

func (m *productCluster) removed(backend int) {
	m.onAll(func(l *clusterNode) { l.node.remove(backend) })
}

// added can't fail, because the backend's earlier removal has freed a backend number.
func (m *productCluster) added(backend int) {
	m.onAll(func(l *clusterNode) { _ = l.node.add(backend) })
}

// killed ends a node's process. Its peers' connections to it break at once, but they remove it from
// the member list only later.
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

// started restarts a killed node's process, with empty state.
func (m *productCluster) started(number int, ready func()) {
	l, err := m.newClusterNode(number)
	if err != nil {
		return // can't happen, since the same call succeeded at the start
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

// close ends all waiting coroutines.
func (m *productCluster) close() {
	m.tasks.closed = true
	m.each(func(l *clusterNode) { l.end() })
}

// clusterName is what the simulated nodes derive their hash key from.
const clusterName = "simulation"

// clusterNode is one node process, from its start until it is killed.
type clusterNode struct {
	many   *productCluster
	number int
	name   string
	node   *node
	ledger *ledger.Ledger
	step   *cluster.SimNode // the product's cluster code, driven by the simulation
	waits  waits            // this node's tasks that wait
	news   *event           // the next flush of updates to the peers
	asked  []int            // nodes whose digests wait for a reply
	busy   bool             // a digest is being answered
	over   bool
	// asleep is the time of the first tick that the node skipped, or 0 while it ticks.
	asleep time.Duration
}

func (m *productCluster) newClusterNode(number int) (*clusterNode, error) {
	s := m.sim
	blocks, err := blockmap.New(blockmap.Config{MaxBytes: defaultMaxIndexBytes, TTL: s.cfg.TTL})
	if err != nil {
		return nil, fmt.Errorf("make block map: %w", err)
	}
	m.boots++
	l := &clusterNode{many: m, number: number, name: nodeName(number), ledger: ledger.New(), waits: waits{tasks: m.tasks}}
	l.news = &event{place: absent, do: l.tellNews}
	cfg := s.nodeConfig(number)
	sessions := sessionsync.New(blocks)
	cfg.router.Sessions = sessions
	places := sessionsync.NewPlaces()
	cfg.router.Places = places
	sizes := sizesync.New(func(backendNumber state.BackendNumber, tokens int64) {
		l.node.router.SetLearnedCache(backendNumber, tokens)
	})
	cfg.router.OnCacheLearned = sizes.Publish
	l.step, err = cluster.NewSimNode(cluster.Config{
		Node: l.name, Cluster: clusterName, Boot: m.boots, BlockSize: cfg.router.BlockSize, HashKey: chain.DeriveKey(clusterName),
		FlushEvery: s.cfg.News, Ledger: l.ledger, Map: blocks, Now: cfg.router.Now, Rand: cfg.router.Rand,
		Services: []cluster.Service{places, sessions, sizes},
	}, l)
	if err != nil {
		return nil, err
	}
	cfg.opened = func(b *fleet.Backend) { l.step.Open(b.Number, b.ID) }
	cfg.closed = func(b *fleet.Backend) { l.step.Close(b.Number) }
	if l.node, err = newNode(cfg, l.step.Loads(), l.step.Locations()); err != nil {
		return nil, err
	}
	l.node.router.SetMaxActive(s.cfg.MaxActive)
	l.node.look(s.engines.servers)
	s.loop.after(tickOffset(number), l.tick)
	return l, nil
}

// tickOffset staggers the nodes' ticks, as for processes that were not started at the same moment.
func tickOffset(number int) time.Duration {
	return cluster.TickInterval + time.Duration(number)*1700*time.Microsecond%cluster.TickInterval
}

func (l *clusterNode) tick() {
	if l.over {
		return
	}
	if l.many.quiet() {
		l.asleep = l.many.sim.loop.now
		return
	}
	l.many.each(func(o *clusterNode) {
		if o != l {
			l.step.Heartbeat(o.name)
		}
	})
	l.step.Tick()
	l.settle()
	l.many.sim.loop.after(cluster.TickInterval, l.tick)
}

// settle resumes the node's coroutines whose signals have come, and schedules its next flush of
// news. Call it after anything that the node does. An event whose place is absent is not scheduled.
func (l *clusterNode) settle() {
	if l.over {
		return
	}
	l.waits.look()
	if at, ok := l.step.FlushDue(); ok && l.news.place == absent {
		l.many.sim.loop.move(l.news, at)
	} else if ok && at < l.news.at {
		l.many.sim.loop.move(l.news, at)
	}
}

func (l *clusterNode) tellNews() {
	if l.over {
		return
	}
	l.step.Flush()
	l.settle()
}

// Send implements cluster.Environment.
func (l *clusterNode) Send(to string, _ link.Lane, kind byte, body []byte) bool {
	o := l.many.named(to)
	if o == nil || l.over {
		return false
	}
	l.many.net.send(l.number, o.number, frame{kind, body}, func(frames []frame) { o.take(l, frames) })
	return true
}

// take delivers frames, unless the connection that they came over is gone.
func (l *clusterNode) take(from *clusterNode, frames []frame) {
	if l.over || from.over {
		return
	}
	for _, f := range frames {
		if l.step.Deliver(from.name, f.kind, f.body) {
			l.asked = append(l.asked, from.number)
		}
	}
	l.answer()
	l.settle()
}

// answer replies to the pending digests, one after the other.
func (l *clusterNode) answer() {
	if l.busy || len(l.asked) == 0 {
		return
	}
	l.busy = true
	l.many.tasks.start(func() {
		for len(l.asked) > 0 && !l.over {
			to := l.asked[0]
			l.asked = l.asked[1:]
			l.step.AnswerDigest(context.Background(), nodeName(to))
		}
		l.busy = false
	})
}

// Wait implements cluster.Environment.
func (l *clusterNode) Wait(signal <-chan struct{}, limit time.Duration) bool {
	if l.over {
		return false
	}
	signalled := l.waits.wait(signal, limit)
	if !signalled {
		l.many.sim.loop.after(0, l.settle) // settle again after the task's next action
	}
	return signalled
}

// RTT implements cluster.Environment.
func (l *clusterNode) RTT(string) time.Duration { return 2 * l.many.sim.cfg.Delay }

// CloseLink implements cluster.Environment. The connection is closed in a separate event, because
// the node may be in the middle of an operation.
func (l *clusterNode) CloseLink(peer string) {
	m := l.many
	m.sim.loop.after(0, func() {
		if o := m.named(peer); o != nil && !l.over {
			m.disconnect(l, o)
		}
	})
}

// end ends the node's process.
func (l *clusterNode) end() {
	l.over = true
	l.node.end()
	l.waits.close()
	l.many.sim.loop.drop(l.news)
}

func nodeName(number int) string { return fmt.Sprintf("node-%d", number) }

// Recorded sessions span days, and nearly all ticks of a cluster occur while no request starts or
// ends. Such ticks only repeat what the peers already know, unless frames are lost or something
// fails. Runs without loss or disturbances skip them.

// ticksAfterEvent are enough for acknowledgements to go out and owners' figures to expire.
const ticksAfterEvent = 4

// quiet reports whether the nodes may stop ticking until the next call of wake.
func (m *productCluster) quiet() bool {
	cfg := &m.sim.cfg
	return m.sim.loop.now > m.busyUntil && cfg.Loss == 0 && len(cfg.Disturb) == 0
}

// wake makes all nodes tick again, each at its own phase. It is called when a request is routed,
// gets its first token, or ends.
func (m *productCluster) wake() {
	now, cfg := m.sim.loop.now, &m.sim.cfg
	m.busyUntil = max(m.busyUntil, now+ticksAfterEvent*cluster.TickInterval+cfg.News+4*cfg.Delay)
	m.each(func(l *clusterNode) {
		if l.asleep == 0 {
			return
		}
		skipped := (now - l.asleep).Truncate(cluster.TickInterval) + cluster.TickInterval
		l.step.SkipTicks(skipped)
		m.sim.loop.at(l.asleep+skipped, l.tick)
		l.asleep = 0
	})
}
