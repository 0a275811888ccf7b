package queue

import (
	"time"

	"kvca/state/queuemsg"
)

// adoptFor is how long a node keeps an adopted name after the last message from a node whose own name it is. Each
// change of the name moves all waiters, so this must be longer than the pauses between a quiet node's requests.
const adoptFor = time.Minute

// GroupNames is implemented by a Fleet in which nodes may have different names for the same group.
//
// Nodes must agree on a group's name, because the name decides which node is its scheduler. A group is named after its
// alphabetically first model, but a node that lacks an engine may also lack that model. For example, one engine serves
// the models aya and llama, and all other engines serve only llama. gw-2 lacks that one engine, so it calls the group
// llama, while its peers call it aya. The messages Wait, Admit and QueueNonEmpty carry the group's model, and a node
// adopts a name that sorts before its own. So gw-2 adopts aya, and uses the same scheduler as its peers.
type GroupNames interface {
	// GroupModel returns the model after which this node would name the pool's group. If the node has adopted another
	// name, GroupModel also returns that name and its expiry.
	GroupModel(pool string) (own, adopted string, until time.Time)
	// AdoptGroupModel names the pool's group after a peer's model until the given time, unless the current name sorts
	// earlier.
	AdoptGroupModel(pool, model string, until time.Time)
}

// addGroupModel adds the group's name to a Wait, Admit or QueueNonEmpty. A Wait carries only the node's own name. The
// other messages pass on an adopted name with its remaining time. Otherwise nodes could keep renewing, for each other,
// the name of a model that none of them has any more.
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

// adoptGroupModel adopts the group's name from a peer's message, if it sorts before the current name.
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
