package limits

import (
	"sync"

	"kvca/cluster"
	"kvca/cluster/link"
	"kvca/cluster/wire"
	"kvca/state/ring"
	"kvca/state/turn"
)

// Queue is what waits for room in pools, as the cluster sees it. Hear is called from the
// readers of links.
type Queue interface {
	// Hear takes what a node says.
	Hear(node string, m *turn.Message)
	// Gone is told of a node whose link is down.
	Gone(node string)
}

// maxBehind bounds what waits to be told behind the next loads, a peer.
const maxBehind = 4096

// Turns carries what nodes say of those who wait for room. Each pool has an owner, as
// a backend has, which calls for it.
type Turns struct {
	host  *cluster.Host
	queue Queue

	mu     sync.Mutex
	behind map[*cluster.Peer][][]byte // what is told behind the next loads
}

// NewTurns returns the service for a node's queue. With a nil queue it ignores all messages.
func NewTurns(queue Queue) *Turns {
	return &Turns{queue: queue, behind: make(map[*cluster.Peer][][]byte)}
}

// Register implements cluster.Service.
func (t *Turns) Register(host *cluster.Host) cluster.Hooks {
	t.host = host
	return cluster.Hooks{Kinds: []byte{wire.Turn}, Handle: t.hear, LinkDown: t.gone, Flush: t.take}
}

// Caller is the node that calls for a pool, empty for this one, or where the link with
// that node is down.
func (t *Turns) Caller(pool string) string {
	v := t.host.View()
	if v.Size() == 1 {
		return ""
	}
	p, _ := v.OwnerOf(ring.Key("pool " + pool))
	if p == nil || !p.Linked() {
		return ""
	}
	return p.Name()
}

// Tell sends a message; false where the node can't be reached, or a name is too long.
// What is told of requests that have begun or ended goes behind the loads that show
// it, in at most NewsEvery and a moment.
func (t *Turns) Tell(node string, m *turn.Message) bool {
	p := t.host.Peer(node)
	if p == nil || len(m.Pool) > turn.MaxName || len(m.Tenant) > turn.MaxName {
		return false
	}
	frame := wire.AppendTurn(nil, m)
	if m.Op != turn.Booked && m.Op != turn.Freed {
		return p.Send(link.Urgent, wire.Turn, frame)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if !p.Linked() || len(t.behind[p]) >= maxBehind {
		return false
	}
	t.behind[p] = append(t.behind[p], frame)
	t.host.ScheduleFlush()
	return true
}

// TellAll sends a message to all nodes.
func (t *Turns) TellAll(m *turn.Message) {
	frame := wire.AppendTurn(nil, m)
	for _, p := range t.host.Peers() {
		p.Send(link.Urgent, wire.Turn, frame)
	}
}

// take is what is to be told behind the loads that are gathered from now on.
func (t *Turns) take() func(*cluster.Peer) {
	t.mu.Lock()
	defer t.mu.Unlock()
	behind := t.behind
	if len(behind) == 0 {
		return nil
	}
	t.behind = make(map[*cluster.Peer][][]byte, len(behind))
	return func(p *cluster.Peer) {
		for _, frame := range behind[p] {
			p.Send(link.Urgent, wire.Turn, frame)
		}
	}
}

func (t *Turns) hear(p *cluster.Peer, _ byte, body []byte) {
	r := wire.NewReader(body)
	m := r.Turn()
	if r.Bad() {
		p.Malformed(wire.Turn)
		return
	}
	if q := t.queue; q != nil {
		q.Hear(p.Name(), &m)
	}
}

func (t *Turns) gone(p *cluster.Peer) {
	if q := t.queue; q != nil {
		q.Gone(p.Name())
	}
}
