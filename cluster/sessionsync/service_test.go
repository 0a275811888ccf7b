package sessionsync

import (
	"slices"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/cluster"
	"kvca/cluster/link"
	"kvca/cluster/wire"
	"kvca/state"
	"kvca/state/blockmap"
	"kvca/state/cbr"
	"kvca/state/chain"
	"kvca/state/ledger"
	"kvca/state/ring"
	"kvca/state/session"
)

// The one backend that a testNode knows.
const (
	backendID                         = "gpu-1"
	backendNumber state.BackendNumber = 3
)

// testNode is a simulated node that is linked with the peers "same" and "other". The second has
// another CBR version. The node is also its own environment, which records what it sends.
type testNode struct {
	t        *testing.T
	core     *cluster.SimNode
	sessions *Service
	registry *prometheus.Registry
	now      time.Duration
	sent     map[string][]wire.Session // by peer
	laneFull bool
}

func newTestNode(t *testing.T) *testNode {
	locations, err := blockmap.New(blockmap.Config{MaxBytes: blockmap.MinBytes, TTL: time.Minute})
	if err != nil {
		t.Fatal(err)
	}
	n := &testNode{
		t: t, sessions: New(locations), registry: prometheus.NewRegistry(),
		now: time.Hour, sent: map[string][]wire.Session{},
	}
	n.core, err = cluster.NewSimNode(cluster.Config{
		Node: "node", Cluster: "test", Boot: 1, BlockSize: 512, HashKey: chain.DeriveKey("test"),
		Ledger: ledger.New(), Map: locations, Services: []cluster.Service{n.sessions}, Registerer: n.registry,
		Now: func() time.Duration { return n.now }, Rand: func() uint64 { return 1 },
	}, n)
	if err != nil {
		t.Fatal(err)
	}
	n.core.Open(backendNumber, backendID)
	same, other := n.core.Hello(), n.core.Hello()
	same.Node, other.Node, other.CBR = "same", "other", cbr.Version+1
	n.core.SetMembers([]link.Hello{other, same})
	n.core.Connect(same)
	n.core.Connect(other)
	return n
}

func (n *testNode) Send(to string, _ link.Lane, kind byte, body []byte) bool {
	if kind != wire.Sessions {
		return true
	}
	if n.laneFull {
		return false
	}
	for r := wire.NewReader(body); r.Rest() > 0; {
		if n.sent[to] = append(n.sent[to], r.Session()); r.Bad() {
			n.t.Fatalf("sent a malformed frame to %s: %x", to, body)
		}
	}
	return true
}

func (*testNode) Wait(<-chan struct{}, time.Duration) bool { return false }
func (*testNode) RTT(string) time.Duration                 { return time.Millisecond }
func (*testNode) CloseLink(string)                         {}

// run lets time pass while both peers stay alive.
func (n *testNode) run(d time.Duration) {
	for range d / cluster.TickInterval {
		n.now += cluster.TickInterval
		n.core.Heartbeat("same")
		n.core.Heartbeat("other")
		n.core.Tick()
	}
}

// turn returns a turn that the known backend has just served.
func (n *testNode) turn(key session.Key) session.Turn {
	return session.Turn{Key: key, Backend: backendNumber, Generation: n.sessions.locations.Generation(backendNumber), Bytes: 1000, At: n.now}
}

func (n *testNode) wantTable(want ...session.Turn) {
	n.t.Helper()
	if got := n.sessions.Recent(session.MaxSessions); !slices.Equal(got, want) {
		n.t.Errorf("the table has %+v, want %+v", got, want)
	}
}

func (n *testNode) wantSent(peer string, want ...wire.Session) {
	n.t.Helper()
	if got := n.sent[peer]; !slices.Equal(got, want) {
		n.t.Errorf("peer %q got %+v, want %+v", peer, got, want)
	}
}

func (n *testNode) wantMalformed(want float64) {
	n.t.Helper()
	families, err := n.registry.Gather()
	if err != nil {
		n.t.Fatal(err)
	}
	got := 0.0
	for _, f := range families {
		if f.GetName() == "kvca_cluster_malformed_total" {
			for _, m := range f.Metric {
				got += m.Counter.GetValue()
			}
		}
	}
	if got != want {
		n.t.Errorf("%v frames counted as malformed, want %v", got, want)
	}
}

// onWire returns testNode.turn as it is sent after the given idle time.
func onWire(key uint64, idle time.Duration) wire.Session {
	return wire.Session{Key: key, Backend: ring.Key(backendID), Bytes: 1000, Idle: idle}
}

func frameOf(sessions ...wire.Session) (frame []byte) {
	for _, s := range sessions {
		frame = wire.AppendSession(frame, s)
	}
	return frame
}

func TestPeersTurnGetsLocalSlotGenerationAndTime(t *testing.T) {
	n := newTestNode(t)
	n.sessions.locations.Void(backendNumber)
	want := n.turn(1)
	n.now += time.Second
	n.core.Deliver("same", wire.Sessions, frameOf(onWire(1, time.Second)))
	n.wantTable(want)
	n.core.Flush()
	n.wantSent("same") // it is not echoed
}

func TestMalformedFrameIsCountedAndEndsAtTheFault(t *testing.T) {
	faults := [][]byte{frameOf(onWire(0, 0), onWire(2, 0))}
	for cut := frameOf(onWire(2, time.Second)); len(cut) > 1; {
		cut = cut[:len(cut)-1]
		faults = append(faults, cut)
	}
	for _, fault := range faults {
		n := newTestNode(t)
		n.core.Deliver("same", wire.Sessions, append(frameOf(onWire(1, 0)), fault...))
		n.core.Deliver("same", wire.Sessions, frameOf(onWire(3, 0)))
		n.wantTable(n.turn(1), n.turn(3))
		n.wantMalformed(1)
		if t.Failed() {
			t.Fatalf("with a frame that ends in %x", fault)
		}
	}
}

func TestUnusableTurnIsSkippedAndTheRestApplied(t *testing.T) {
	for name, unusable := range map[string]wire.Session{
		"unknown backend": {Key: 1, Backend: ring.Key("unknown")},
		"idle too long":   onWire(1, session.MaxIdle+1),
	} {
		t.Run(name, func(t *testing.T) {
			n := newTestNode(t)
			n.core.Deliver("same", wire.Sessions, frameOf(unusable, onWire(2, 0)))
			n.wantTable(n.turn(2))
			n.wantMalformed(0)
		})
	}
}

func TestPeerWithAnotherCBRVersionGetsNothing(t *testing.T) {
	n := newTestNode(t)
	n.sessions.Record(n.turn(1))
	n.core.Flush()
	n.run(2 * snapshotDelay)
	n.wantSent("same", onWire(1, 0), onWire(1, snapshotDelay)) // the flush, then the snapshot
	n.wantSent("other")
}

func TestTurnOfLostBackendOrCacheIsNotSent(t *testing.T) {
	n := newTestNode(t)
	n.sessions.Record(session.Turn{Key: 1, Backend: backendNumber + 1, At: n.now})
	n.sessions.Record(n.turn(2))
	n.sessions.locations.Void(backendNumber)
	n.sessions.Record(n.turn(3))
	n.core.Flush()
	n.wantSent("same", onWire(3, 0))
}

func TestSnapshotWaitsForAFullLaneAndSendsOneFrameATick(t *testing.T) {
	n := newTestNode(t)
	for key := range session.Key(turnsPerFrame + 1) {
		n.sessions.Table.Record(n.turn(key + 1))
	}
	n.laneFull = true
	n.run(2 * snapshotDelay)
	n.laneFull = false
	for tick, want := range []int{turnsPerFrame, turnsPerFrame + 1, turnsPerFrame + 1} {
		n.run(cluster.TickInterval)
		if got := len(n.sent["same"]); got != want {
			t.Fatalf("%d turns sent after tick %d, want %d", got, tick, want)
		}
	}
}
