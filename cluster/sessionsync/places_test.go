package sessionsync

import (
	"testing"
	"time"

	"kvca/cluster"
	"kvca/cluster/link"
	"kvca/cluster/wire"
	"kvca/state"
	"kvca/state/blockmap"
	"kvca/state/chain"
	"kvca/state/ledger"
	"kvca/state/session"
)

// placesNode is one of two linked nodes, and also acts as its own environment. The nodes' clocks
// and backend numbers differ.
type placesNode struct {
	*Places
	ranks  *Ranks
	core   *cluster.SimNode
	peer   *placesNode
	number state.BackendNumber
	now    time.Duration
	loses  bool // drop its frames about places
	queue  []placesFrame
	// delivered is called after each frame that the peer has got, unless it is nil.
	delivered func()
}

type placesFrame struct {
	kind byte
	body []byte
}

func newPlacesNodes(t testing.TB) (a, b *placesNode) {
	a, b = &placesNode{number: 1, now: time.Hour}, &placesNode{number: 2, now: time.Minute}
	a.peer, b.peer = b, a
	for name, n := range map[string]*placesNode{"a": a, "b": b} {
		locations, err := blockmap.New(blockmap.Config{MaxBytes: blockmap.MinBytes, TTL: time.Minute})
		if err != nil {
			t.Fatal(err)
		}
		n.Places = NewPlaces()
		n.ranks = NewRanks()
		n.core, err = cluster.NewSimNode(cluster.Config{
			Node: name, Cluster: "test", Boot: 1, BlockSize: 512, HashKey: chain.DeriveKey("test"), Ledger: ledger.New(), Map: locations,
			Services: []cluster.Service{n.Places, n.ranks}, Now: func() time.Duration { return n.now }, Rand: func() uint64 { return 1 },
		}, n)
		if err != nil {
			t.Fatal(err)
		}
		n.core.Open(n.number, backendID)
	}
	for _, n := range []*placesNode{a, b} {
		n.core.SetMembers([]link.Hello{n.peer.core.Hello()})
		n.core.Connect(n.peer.core.Hello())
	}
	return a, b
}

func (n *placesNode) Send(_ string, _ link.Lane, kind byte, body []byte) bool {
	if (kind == wire.Places || kind == wire.Ranks) && !n.loses {
		n.queue = append(n.queue, placesFrame{kind, body})
	}
	return true
}

func (*placesNode) Wait(<-chan struct{}, time.Duration) bool { return false }
func (*placesNode) RTT(string) time.Duration                 { return time.Millisecond }
func (*placesNode) CloseLink(string)                         {}

// run advances the clock, and delivers this node's places (its sessions' cache reservations) to its
// peer.
func (n *placesNode) run(d time.Duration) {
	for range d / cluster.TickInterval {
		n.now += cluster.TickInterval
		n.peer.now += cluster.TickInterval
		n.core.Heartbeat(n.peer.core.Hello().Node)
		n.core.Flush()
		n.core.Tick()
		for _, frame := range n.queue {
			n.peer.core.Deliver(n.core.Hello().Node, frame.kind, frame.body)
			if n.delivered != nil {
				n.delivered()
			}
		}
		n.queue = nil
	}
}

func (n *placesNode) place(id uint64, stage session.Stage) session.Place {
	return session.Place{
		ID: id, Model: 2, Conversation: 3, Session: session.Key(id), Owner: session.Owner{Tenant: 5, Class: 6, Weight: 7},
		Turn: 8, Stage: stage, Stay: 9, Probe: session.Probe{Index: 10, Hash: 11}, Cache: session.Cache{Backend: n.number, Rank: 3}, PromptBytes: 12, Bytes: 13,
		At: n.now, Since: n.now - 3*time.Hour, Keep: time.Minute, Evidence: session.Miss, Landmarks: "abcdefgh", Unheld: id%2 == 1,
	}
}

func (n *placesNode) counts() [2]int {
	s := n.Model(2, 0, n.now)
	return [2]int{s.Residents.Sessions, s.Waiters.Sessions}
}

func TestPeerTranslatesAPlaceToItsOwnClockAndBackendNumbers(t *testing.T) {
	a, b := newPlacesNodes(t)
	b.run(cluster.TickInterval)
	want := b.place(1, session.Paused)
	want.Generation = b.host.Generation(b.number)
	a.Record(a.place(1, session.Paused))
	a.run(cluster.TickInterval)
	if got, _ := b.Resident(1, b.now); got != want {
		t.Errorf("got  %+v\nwant %+v", got, want)
	}
}

func TestAllTakePlacesIsFalseIfALinkedPeerHasAnotherCBR(t *testing.T) {
	a, b := newPlacesNodes(t)
	if !a.AllTakePlaces() {
		t.Error("a peer of this version takes no places")
	}
	other := b.core.Hello()
	other.CBR++
	a.core.Disconnect("b")
	if !a.AllTakePlaces() {
		t.Error("a peer without a link keeps this node from holding")
	}
	a.core.Connect(other)
	if a.AllTakePlaces() {
		t.Error("a peer with other hashes takes places")
	}
}

func TestOpenPlacesStayReservedWhileTheirListArrives(t *testing.T) {
	for _, open := range []int{2 * placesPerFrame, 2*placesPerFrame + 5} {
		a, b := newPlacesNodes(t)
		for id := range uint64(open + 1) {
			a.Record(a.place(id, session.Running))
		}
		a.run(cluster.TickInterval)
		a.loses = true
		a.Record(a.place(0, session.Ended))
		a.run(cluster.TickInterval)
		a.loses = false
		a.delivered = func() {
			if got := b.counts()[0]; got < open {
				t.Fatalf("%d of %d places are left between two frames", got, open)
			}
		}
		if a.run(5 * time.Second); b.counts()[0] != open {
			t.Errorf("%d places, want %d without the one whose end was lost", b.counts()[0], open)
		}
	}
}

func TestPeersOpenPlacesAreDroppedWithItsLinkAndRestored(t *testing.T) {
	a, b := newPlacesNodes(t)
	for id := range uint64(3 * placesPerFrame) {
		a.Record(a.place(id, session.Stage(id%3)))
	}
	a.run(cluster.TickInterval)
	all := [2]int{2 * placesPerFrame, placesPerFrame}
	if got := b.counts(); got != all {
		t.Fatalf("residents and waiters: %v", got)
	}
	b.core.Disconnect("a")
	if got := b.counts(); got != [2]int{placesPerFrame, 0} {
		t.Errorf("without the link: %v, want only those that pause", got)
	}
	b.core.Connect(a.core.Hello())
	if a.run(3 * time.Second); b.counts() != all {
		t.Errorf("with a new link: %v", b.counts())
	}
}

func TestLostEndOfATurnIsRepaired(t *testing.T) {
	a, b := newPlacesNodes(t)
	a.Record(a.place(1, session.Running))
	a.run(3 * time.Second)
	a.loses = true
	a.Record(a.place(1, session.Ended))
	a.core.Flush()
	a.loses = false
	before := b.counts()
	if a.run(3 * time.Second); before != [2]int{1, 0} || b.counts() != [2]int{} {
		t.Errorf("residents and waiters: %v, and then %v", before, b.counts())
	}
}

func FuzzPlacesFrame(f *testing.F) {
	a, b := newPlacesNodes(f)
	for stage := range session.Ended {
		f.Add(append([]byte{wire.ReplacesOpen}, a.sender.Frames([]session.Place{a.place(1, stage)})[0]...))
	}
	f.Fuzz(func(t *testing.T, body []byte) {
		b.core.Deliver("a", wire.Places, body)
		if u := b.Usages(nil, []session.Cache{{Backend: b.number, Rank: 3}}, b.now)[0]; u.Bytes < 0 || u.Running < 0 || u.Running > u.Sessions {
			t.Errorf("usage %+v", u)
		}
	})
}
