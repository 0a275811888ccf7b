package cluster

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"kvca/cluster/wire"
	"kvca/state"
)

const relayBackends = 8

// withRelay runs f on eight settled nodes.
func withRelay(t *testing.T, f func(w *world, relay *testNode, others []*testNode)) {
	inBubble(t, 70, func(w *world) {
		w.net.SetStreams(100*time.Microsecond, 100*time.Microsecond)
		w.start(8, relayBackends, nil)
		w.eventually("together", 10*time.Second, w.together)
		time.Sleep(2 * time.Second)
		i := slices.IndexFunc(w.nodes, func(n *testNode) bool { return n.c.owners.view.Load().isRelay() })
		f(w, w.nodes[i], slices.Delete(slices.Clone(w.nodes), i, i+1))
	})
}

// spreads has the first node book a request and learn its prompt, which all must know after limit.
// It returns how many peers the node sent the prompt to.
func (w *world) spreads(nodes []*testNode, limit time.Duration) (copies int) {
	w.t.Helper()
	from := nodes[0]
	before := valueOf(from.c.metrics.deltaBytes)
	b, _ := from.reserve(relayBackends, 0)
	prompt := path(w.ids, 100)
	from.learn(b, prompt)
	time.Sleep(limit)
	want := from.l.Own(from.fleet.slot(backendID(b)))
	for _, n := range nodes {
		if blocks, load := n.matched(b, prompt), n.loads.Load(n.fleet.slot(backendID(b))); blocks != len(prompt) || load != want {
			w.t.Errorf("after %v %s knows %d of %d blocks and a load of %+v, want %+v", limit, n.name, blocks, len(prompt), load, want)
		}
	}
	return int(valueOf(from.c.metrics.deltaBytes)-before) / (8 * len(prompt))
}

func TestUpdatesGoThroughTheRelay(t *testing.T) {
	withRelay(t, func(w *world, relay *testNode, others []*testNode) {
		if copies := w.spreads(append(others, relay), 15*time.Millisecond); copies != 1 {
			t.Errorf("the node sent %d copies, want one", copies)
		}
		time.Sleep(time.Second)
		c := others[0].c
		if n := valueOf(c.metrics.runs.applied); n != 0 {
			t.Errorf("%v runs came back to their origin", n)
		}
		for _, m := range c.Status().Members[1:] {
			if m.LagMS <= 0 || m.LagMS > 15 || m.Dirty {
				t.Errorf("%s lags %v ms, dirty %v", m.Name, m.LagMS, m.Dirty)
			}
		}
	})
}

func TestAFailingRelayLosesNothing(t *testing.T) {
	for name, fail := range map[string]func(*testNode){"dies": (*testNode).kill, "hangs": func(n *testNode) { n.host.Pause() }} {
		t.Run(name, func(t *testing.T) {
			withRelay(t, func(w *world, relay *testNode, others []*testNode) {
				w.spreads(others, 15*time.Millisecond)
				fail(relay)
				w.spreads(others, offerTTL+2*BeatEvery)
				w.spreads(others, 10*time.Millisecond)
				if relay.alive {
					relay.kill()
				}
				w.eventually("together", 20*time.Second, w.together)
				time.Sleep(time.Second)
				if copies := w.spreads(others, 15*time.Millisecond); copies != 1 {
					t.Errorf("the node sent %d copies, want one to the next relay", copies)
				}
			})
		})
	}
}

func TestNoRelayBesideAnotherVersion(t *testing.T) {
	withRelay(t, func(w *world, relay *testNode, others []*testNode) {
		odd := others[0]
		odd.kill()
		odd.edit = func(c *Config) { c.CBR = 200 }
		odd.restart(relayBackends)
		w.eventually("together", 20*time.Second, w.together)
		time.Sleep(time.Second)
		if copies := w.spreads(others[1:], 10*time.Millisecond); copies != 6 {
			t.Errorf("the node sent %d copies, want one to each peer of its version", copies)
		}
		w.eventually("loads agree", 0, func() string { return w.loadsAgree(relayBackends) })
	})
}

func TestBypassingTheRelayOutdatesItsLoads(t *testing.T) {
	withRelay(t, func(w *world, relay *testNode, others []*testNode) {
		w.spreads(others, 15*time.Millisecond)
		from := others[0].c
		(&Host{Now: from.cfg.Now, c: from}).BypassRelay()
		if copies := w.spreads(others, 3*time.Millisecond); copies < 7 {
			t.Errorf("the node sent %d copies, want one to each peer", copies)
		}
		late := wire.AppendSubtotals(wire.AppendOrigin(nil, from.cfg.Node, from.cfg.Boot), false, relayBackends)
		for _, e := range from.backends.all() {
			late = wire.AppendFigure(late, &wire.Figure{Key: e.key})
		}
		others[1].c.handleFrame(others[1].c.peers.get(relay.name).connected(), wire.RelayedSubtotals, late)
		w.eventually("loads agree", 0, func() string { return w.loadsAgree(relayBackends) })
	})
}

func TestWhatTheOutboxDropsIsRepairedAtOnce(t *testing.T) {
	withRelay(t, func(w *world, _ *testNode, others []*testNode) {
		n := others[0]
		(&Host{Now: n.c.cfg.Now, c: n.c}).BypassRelay()
		w.spreads(others, 15*time.Millisecond)
		for _, n := range others[:2] { // the second has never sent a delta
			n.m.Learn(0, n.m.Generation(0), path(1000+n.c.cfg.Boot, 10), n.c.cfg.Now())
			n.c.blocks.outbox.addUpdate(update{kind: wire.Delta, body: make([]byte, queueBytes)})
			state.Wake(n.c.flushDue)
			w.eventually("same maps", 500*time.Millisecond, w.sameMaps)
		}
	})
}

func TestSchedulesWithARelay(t *testing.T) {
	for seed := range uint64(8) {
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			inBubble(t, seed, func(w *world) { newSchedule(w).play(minRelayNodes) })
		})
	}
}
