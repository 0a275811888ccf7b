package limits

import (
	"sync"

	"kvca/cluster"
	"kvca/cluster/link"
	"kvca/cluster/wire"
	"kvca/state/queuemsg"
	"kvca/state/ring"
)

// Queue is the node's request queue. Its methods are called from the readers of links, and must not
// wait.
type Queue interface {
	// HandleMessage receives a message from a node, and may keep it.
	HandleMessage(node string, m *queuemsg.Message)
	// PeerDown reports that a node's link is down.
	PeerDown(node string)
}

// maxDeferred bounds the messages for one peer that wait for the next flush.
const maxDeferred = 4096

// QueueTransport carries the messages of the shared queue, and picks each pool's scheduler by
// rendezvous hashing.
type QueueTransport struct {
	host  *cluster.Host
	queue Queue

	mu       sync.Mutex
	deferred map[*cluster.Peer][][]byte // sent after the next load update
}

// NewQueueTransport returns the service for a node's queue. With a nil queue it ignores all
// messages.
func NewQueueTransport(queue Queue) *QueueTransport {
	return &QueueTransport{queue: queue, deferred: make(map[*cluster.Peer][][]byte)}
}

// Register implements cluster.Service.
func (t *QueueTransport) Register(host *cluster.Host) cluster.Hooks {
	t.host = host
	return cluster.Hooks{Kinds: []byte{wire.QueueMessage, wire.SlotUsage, wire.UserSeen, wire.UserLoads}, Handle: t.handleFrame, LinkDown: t.linkDown, Flush: t.flush}
}

// Scheduler returns the node that schedules a pool, or "" if that is this node or its link is down.
func (t *QueueTransport) Scheduler(pool string) string {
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

// Send queues a message. It returns false if the node is unreachable or a name is too long. Started
// and Finished wait for the next flush, so they follow the load update that shows them.
func (t *QueueTransport) Send(node string, m *queuemsg.Message) bool {
	p := t.host.Peer(node)
	if p == nil || len(m.Pool) > queuemsg.MaxName || len(m.Tenant) > queuemsg.MaxName {
		return false
	}
	frame := wire.AppendQueueMessage(nil, m)
	if m.Op != queuemsg.Started && m.Op != queuemsg.Finished {
		return p.Send(link.Urgent, kindOf(m), frame)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if !p.Linked() || len(t.deferred[p]) >= maxDeferred {
		return false
	}
	t.deferred[p] = append(t.deferred[p], frame)
	t.host.ScheduleFlush()
	return true
}

// Broadcast sends a message to all nodes.
func (t *QueueTransport) Broadcast(m *queuemsg.Message) {
	frame := wire.AppendQueueMessage(nil, m)
	for _, p := range t.host.Peers() {
		p.Send(link.Urgent, kindOf(m), frame)
	}
}

// kindOf returns the kind of frame that carries a message.
func kindOf(m *queuemsg.Message) byte {
	switch m.Op {
	case queuemsg.SlotUsage:
		return wire.SlotUsage
	case queuemsg.UserSeen:
		return wire.UserSeen
	case queuemsg.UserLoads:
		return wire.UserLoads
	}
	return wire.QueueMessage
}

// flush takes the deferred messages, and returns the function that sends them.
func (t *QueueTransport) flush() func(*cluster.Peer) {
	t.mu.Lock()
	defer t.mu.Unlock()
	behind := t.deferred
	if len(behind) == 0 {
		return nil
	}
	t.deferred = make(map[*cluster.Peer][][]byte, len(behind))
	return func(p *cluster.Peer) {
		for _, frame := range behind[p] {
			p.Send(link.Urgent, wire.QueueMessage, frame)
		}
	}
}

func (t *QueueTransport) handleFrame(p *cluster.Peer, kind byte, body []byte) {
	r := wire.NewReader(body)
	m := r.QueueMessage()
	if r.Bad() {
		p.Malformed(kind)
		return
	}
	if q := t.queue; q != nil {
		q.HandleMessage(p.Name(), &m)
	}
}

func (t *QueueTransport) linkDown(p *cluster.Peer) {
	if q := t.queue; q != nil {
		q.PeerDown(p.Name())
	}
}
