package cluster

import (
	"fmt"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/state"
	"kvca/state/blockmap"
)

// newPair returns a stepped cluster whose nodes have compared their maps, and two of them.
func newPair(t *testing.T) (c *steppedCluster, source, n *SimNode) {
	c = newSteppedCluster(t)
	c.finishRepairs()
	return c, c.nodes[0], c.nodes[1]
}

// askForSnapshot begins an unlimited repair, and returns the frames of the reply without delivering
// them.
func (c *steppedCluster) askForSnapshot(n, source *SimNode) []queuedFrame {
	n.peers.get(source.cfg.Node).repair.needs.whole = true
	n.blocks.startRepairs(c.now)
	c.deliver(n, source)
	return c.takeFrames(source, n)
}

func (s *SimNode) deliverAll(from *SimNode, frames []queuedFrame) {
	for _, f := range frames {
		s.Deliver(from.cfg.Node, f.kind, f.body)
	}
}

func (s *SimNode) matched(number state.BackendNumber, chain []uint64) int {
	var w blockmap.Walk
	s.cfg.Map.Walk(chain, s.cfg.Now(), &w)
	return w.Matched(number)
}

// pass advances the clock. The nodes tick and receive each other's heartbeats, but no frame is
// delivered.
func (c *steppedCluster) pass(d time.Duration, nodes ...*SimNode) {
	for end := c.now + d; c.now < end; c.now += TickInterval {
		c.eachPair(func(a, b *SimNode) { a.Heartbeat(b.cfg.Node) })
		for _, n := range nodes {
			n.Tick()
		}
	}
}

func TestFirstPageHasNewestOfAllBackends(t *testing.T) {
	c, source, n := newPair(t)
	for s := range state.BackendNumber(steppedBackends) {
		source.cfg.Map.Learn(s, 0, path(uint64(s), 5000), 0)
	}
	c.now = time.Second
	for s := range state.BackendNumber(steppedBackends) {
		source.cfg.Map.Learn(s, 0, path(uint64(10+s), 300), c.now)
	}
	n.deliverAll(source, c.askForSnapshot(n, source)[:1])
	for s := range state.BackendNumber(steppedBackends) {
		if got := n.matched(s, path(uint64(10+s), 300)); got != 300 {
			t.Errorf("the first page has %d of the 300 latest blocks of backend %d", got, s)
		}
	}
}

func TestInterruptedSnapshotIsFetchedAgain(t *testing.T) {
	c, source, n := newPair(t)
	source.cfg.Map.Learn(0, 0, path(1, 5000), 0)
	c.pass(3 * time.Second)
	for range 2 {
		n.peers.get(source.cfg.Node).repair.checkpoint(c.now)
	}
	n.deliverAll(source, c.askForSnapshot(n, source)[:1])
	c.reconnect(n, source)
	c.finishRepairs()
	if got := n.matched(0, path(1, 5000)); got != 5000 {
		t.Errorf("the node has %d of 5000 blocks", got)
	}
}

// The snapshot's pages miss a conversation that continues while they are sent.
func TestSnapshotIsFollowedByWhatWasUsedMeanwhile(t *testing.T) {
	c, source, n := newPair(t)
	source.cfg.Map.Learn(0, 0, path(1, 10), 0)
	c.now = 3 * time.Second
	pages := c.askForSnapshot(n, source)
	source.cfg.Map.Learn(0, 0, path(2, 10), c.now)
	n.deliverAll(source, pages)
	c.finishRepairs()
	if got := n.matched(0, path(2, 10)); got != 10 {
		t.Errorf("the node has %d of the 10 blocks", got)
	}
}

// The receiver receives heartbeats while a delta is stuck, so only the sender knows how old the
// loss is.
func TestRepairReachesBackToOldestUnacknowledgedDelta(t *testing.T) {
	c, source, n := newPair(t)
	source.Locations().Learn(0, 0, path(1, 10), 0)
	source.Flush()
	c.pass(4*time.Second, n)
	c.reconnect(n, source)
	n.peers.get(source.cfg.Node).repair.followUps = 0
	c.finishRepairs()
	if got := n.matched(0, path(1, 10)); got != 10 {
		t.Errorf("the node has %d of the 10 blocks", got)
	}
}

func TestLossOfEarlierProcessDoesNotWidenLaterRepairs(t *testing.T) {
	_, source, n := newPair(t)
	source.Locations().Learn(0, 0, path(1, 10), 0)
	source.Flush()
	restarted := n.Hello()
	restarted.Boot++
	for range 2 {
		source.Disconnect(n.cfg.Node)
		source.Connect(restarted)
	}
	if unsent := source.peers.get(n.cfg.Node).out.takeUnsent(); unsent.missed {
		t.Errorf("the next repair would reach back to %v", unsent.missedSince)
	}
}

func TestRepairDoesNotWaitForLostRoster(t *testing.T) {
	c, source, n := newPair(t)
	source.cfg.Map.Learn(0, 0, path(1, 10), 0)
	n.peers.get(source.cfg.Node).repair.begin(source.cfg.Boot, 0)
	c.now = repairTimeout
	n.blocks.startRepairs(c.now)
	c.settle()
	if got := n.matched(0, path(1, 10)); got != 10 {
		t.Errorf("the node has %d of the 10 blocks", got)
	}
}

// After the longer pause the node counts as dead, and its peers have removed it.
func TestRepairAfterAPauseTransfersOnlyWhatIsMissing(t *testing.T) {
	longtest.SkipIfShort(t)
	for _, pause := range []time.Duration{2500 * time.Millisecond, 20 * time.Second} {
		inBubble(t, 120, func(w *world) {
			w.start(3, 4, func(c *Config) { c.Registerer = prometheus.NewRegistry() })
			w.Eventually("together", 10*time.Second, w.together)
			for i := 0; w.Nodes[0].m.Stats().Evicted == 0; i++ {
				w.Nodes[0].learn(i%4, path(uint64(i), 1000))
				time.Sleep(20 * time.Millisecond)
			}
			time.Sleep(joinPeriod)
			paused := w.Nodes[2]
			paused.Host.Pause()
			time.Sleep(pause)
			w.Nodes[0].learn(0, path(1000, 5000))
			time.Sleep(100 * time.Millisecond)
			paused.Host.Resume()
			before, comparisons := w.receivedBytes(), w.comparisons()
			w.Eventually("together", time.Minute, w.together)
			time.Sleep(time.Second)
			digests := (w.comparisons() - comparisons) * float64(8*len(blockmap.Digest{}))
			maps := (w.receivedBytes() - before - digests) / float64(8*paused.m.Stats().Locations)
			if got := paused.matched(0, path(1000, 5000)); got != 5000 || maps > 0.7 {
				t.Errorf("after %v the node has %d of 5000 new blocks, for which %.2f maps were sent", pause, got, maps)
			}
		})
	}
}

func (w *world) comparisons() (sum float64) {
	for _, n := range w.Nodes {
		sum += valueOf(n.c.metrics.comparisons)
	}
	return sum
}

func TestDepartedPeersAreBounded(t *testing.T) {
	d := make(departedPeers)
	for i := range maxDeparted + 1 {
		p := &Peer{name: fmt.Sprint("n", i)}
		p.repair.begin(1, time.Duration(i))
		d.keep(p)
	}
	if _, first := d["n0"]; len(d) != maxDeparted || first {
		t.Errorf("%d histories are kept, the oldest too: %v", len(d), first)
	}
}

func TestNewBackendIsFetchedFromPeerThatHasUsedIt(t *testing.T) {
	c, first, n := newPair(t)
	holder := c.nodes[2]
	const slot = steppedBackends
	holder.Open(slot, "new")
	c.finishRepairs()
	holder.Locations().Learn(slot, 0, path(1, 10), 0)
	c.settle()
	first.Open(slot, "new")
	n.Open(slot, "new")
	for range 2 {
		n.blocks.startRepairs(c.now)
		c.settle()
	}
	if got := n.matched(slot, path(1, 10)); got != 10 {
		t.Errorf("the node has %d of the 10 blocks", got)
	}
}

func TestFirstNodeDoesNotFetchItsBackendsBack(t *testing.T) {
	inBubble(t, 121, func(w *world) {
		old := w.startKnowing()
		n := w.addNode("a", 2, old, 0)
		w.Eventually("together", readyAfter, w.together)
		time.Sleep(time.Second)
		before := valueOf(old.c.metrics.comparisons)
		old.fleet.Add(Backend{ID: "new"})
		time.Sleep(time.Second)
		if got := valueOf(old.c.metrics.comparisons) - before; got > 0 {
			t.Errorf("%v comparisons with %s, which lacks the new backend", got, n.Name)
		}
	})
}
