package proxy

import (
	"kvca/proxy/internal/waiting"
	"kvca/proxy/tenant"
	"kvca/state/queuemsg"
)

const (
	// maxHeldTurns bounds the turns that one node holds. Their bodies may take one part in heldBudgetParts
	// of the body budget.
	maxHeldTurns    = 16384
	heldBudgetParts = 4
)

// NewSessionQueue returns the queue for Services.SessionQueue. It has bounds of its own, so that held
// turns never cause the refusal of another request. bodyBudget is Fixed.BodyBudget.
func NewSessionQueue(bodyBudget int64) *tenant.Queue {
	return tenant.NewQueue(tenant.QueueConfig{MaxWaiting: maxHeldTurns, MaxBytes: bodyBudget / heldBudgetParts}, nil)
}

// Queues passes the messages of peers to Services.Queue or to Services.SessionQueue.
type Queues struct{ Requests, Sessions *tenant.Queue }

// HandleMessage receives a message from a node.
func (q Queues) HandleMessage(node string, m *queuemsg.Message) {
	if waiting.IsPlacePool(m.Pool) {
		q.Sessions.HandleMessage(node, m)
	} else {
		q.Requests.HandleMessage(node, m)
	}
}

// PeerDown reports that a node's link is down.
func (q Queues) PeerDown(node string) {
	q.Requests.PeerDown(node)
	q.Sessions.PeerDown(node)
}

// ReleaseSessions serves all held turns, and holds no further one. Call it as a drain begins.
func (p *Proxy) ReleaseSessions() { p.env.Waiting.ReleaseSessions() }

// SessionRoom is the function of tenant.Queue.ShareSized for Services.SessionQueue. It lets one session of
// so many bytes of CBR enter at a time.
func (p *Proxy) SessionRoom(queuePool string, backends uint64, bytes int64) (free int, known bool) {
	return p.env.Waiting.PlaceRoomForPeer(queuePool, backends, bytes)
}

// Room returns the free slots of a pool. known is false if there is no queue or no such pool here, or if its
// backends differ from the caller's. backends is their fingerprint; 0 skips that check.
func (p *Proxy) Room(pool string, backends uint64) (free int, known bool) {
	return p.env.Waiting.RoomForPeer(pool, backends)
}

// QueueProblem says why the tenants' reserves have no effect, or returns "".
func (p *Proxy) QueueProblem() string { return p.env.Roster().ReserveProblem(p.config().MaxActive) }

// MaxActive returns the Config.MaxActive that is in force.
func (p *Proxy) MaxActive() int { return p.config().MaxActive }
