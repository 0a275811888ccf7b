package queue

import (
	"time"

	"kvca/state/queuemsg"
)

// adoptFor is for how long a node keeps a peer's name, from the last message of a node whose own name that is. Each change of the name
// moves all waiters, so it must outlast the pauses between a quiet node's requests.
const adoptFor = time.Minute

// GroupNames is implemented by a Fleet whose nodes may each have another name for a group.
//
// Nodes must agree on a group's name, which decides its scheduler. A group is named after its first model. A node that lacks an
// engine may lack that model. For example, one engine serves the models aya and llama, and all others only llama. gw-2 lacks that
// engine, so it calls the group llama, and its peers call it aya. Waits, admissions and announcements name the group's model, and
// a node adopts one that sorts before its own. So gw-2 takes aya, and sends its waiters to the same scheduler as its peers.
type GroupNames interface {
	// GroupModel returns the model after which this node would name the pool's group. It also returns the one that it has adopted
	// instead, and until when, or "".
	GroupModel(pool string) (own, adopted string, until time.Time)
	// AdoptGroupModel names the pool's group after a peer's model until a time, unless the present one sorts before that.
	AdoptGroupModel(pool, model string, until time.Time)
}

// addGroupModel completes a Wait, an Admit or a QueueNonEmpty. A Wait has only the node's own name, and the others pass an adopted one on
// with the time that it has left. Otherwise nodes would keep renewing a name for each other that none has any more.
func (c *cluster) addGroupModel(m *queuemsg.Message, now time.Time) *queuemsg.Message {
	names, ok := c.queue.fleet.(GroupNames)
	if !ok {
		return m
	}
	own, adopted, until := names.GroupModel(m.Pool)
	if len(own) > queuemsg.MaxName {
		return m
	}
	m.GroupModel = own
	switch {
	case m.Op == queuemsg.Wait:
	case adopted == "":
		m.Left = adoptFor
	default:
		m.GroupModel = adopted
		m.Left = max(until.Sub(now), 0)
	}
	return m
}

// adoptGroupModel takes the name in a peer's message.
func (c *cluster) adoptGroupModel(m *queuemsg.Message, now time.Time) {
	names, ok := c.queue.fleet.(GroupNames)
	if !ok || m.GroupModel == "" {
		return
	}
	left := adoptFor
	if m.Op != queuemsg.Wait {
		left = min(m.Left, adoptFor)
	}
	names.AdoptGroupModel(m.Pool, m.GroupModel, now.Add(left))
}
