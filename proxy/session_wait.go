package proxy

import (
	"time"

	"kvca/proxy/internal/turn"
	"kvca/proxy/tenant"
	"kvca/state/queuemsg"
)

const (
	// MaxSessionWait bounds Config.SessionWait.
	MaxSessionWait = 24 * time.Hour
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
	if turn.IsPlacePool(m.Pool) {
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
func (p *Proxy) ReleaseSessions() { p.turns.ReleaseSessions() }

// SessionRoom is the function of tenant.Queue.ShareSized for Services.SessionQueue. It lets one session of
// so many bytes of CBR enter at a time.
func (p *Proxy) SessionRoom(queuePool string, backends uint64, bytes int64) (free int, known bool) {
	return p.turns.PlaceRoomForPeer(queuePool, backends, bytes)
}
