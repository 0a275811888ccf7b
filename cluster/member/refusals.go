package member

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/memberlist"

	"kvca/state"
)

// refusalMemory is for how long a refused caller is reported. A node that tries to join calls every few seconds.
const refusalMemory = 15 * time.Second

// remedies are fixed texts, so that no stranger can write into status.
var remedies = map[reason]string{
	otherCluster:   "give all nodes the same --cluster-name and restart, or correct --join",
	otherProtocol:  "upgrade the older node",
	otherHashKey:   "give all nodes the same --hash-key-file, and restart those that had another",
	otherBlockSize: "give all nodes the same --block-size, and restart those that had another",
	otherGossipKey: "give all nodes the same --cluster-secret-file, and restart those that had none",
	badMeta:        "upgrade the older node, or correct --join",
	clusterFull:    "run fewer nodes",
	sameName:       "give each node its own --node-name, and restart it",
}

// strangerRemedies are for a node that is not in --join and may be of another cluster. They don't advise the same name or secret,
// with which two clusters could become one. If that node has this one in its --join, its own status does.
var strangerRemedies = map[reason]string{
	otherCluster:   "check its --cluster-name",
	otherGossipKey: "check its --cluster-secret-file",
	badMeta:        remedies[badMeta],
}

// sameName is the reason for two live nodes with one name. They have a metric of their own.
const sameName reason = "node_name"

// refusalLog has the refusals that status reports. Members.mu guards it.
type refusalLog struct {
	// joins has the addresses that this node wants to join, and whose last call ended in a refusal.
	joins map[string]reason
	// latest has one refusal for each reason, whichever side has called.
	latest map[reason]refusedCall
}

type refusedCall struct {
	address string
	at      time.Time
}

// joinRefusal returns why a join was refused, or "" if it has worked or failed otherwise.
func joinRefusal(err error) reason {
	if err == nil {
		return ""
	}
	for _, why := range reasons {
		if strings.Contains(err.Error(), refusedPrefix+why+":") {
			return why
		}
	}
	if e, _ := parseEvent(err.Error()); e.refuses() {
		return otherGossipKey
	}
	return ""
}

// isForeign reports whether a node that is refused for this reason may be of another cluster.
func isForeign(why reason) bool {
	return strangerRemedies[why] != ""
}

// noteJoin takes the joinRefusal of a call. A foreign node at a member's address is not wanted.
func (m *Members) noteJoin(a memberlist.Address, why reason) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.refusals.joins, a.Addr)
	if why != "" && (a.Name == "" || !isForeign(why)) {
		m.refusals.joins[a.Addr] = why
	}
}

// forgetJoins keeps only the refusals of the addresses that are still wanted.
func (m *Members) forgetJoins(wanted []memberlist.Address) {
	m.mu.Lock()
	defer m.mu.Unlock()
	maps.DeleteFunc(m.refusals.joins, func(address string, _ reason) bool {
		return !slices.ContainsFunc(wanted, func(a memberlist.Address) bool { return a.Addr == address })
	})
}

func (m *Members) noteRefusal(address string, why reason) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.refusals.latest[why] = refusedCall{address, time.Now()}
}

// Refusals returns the nodes with which this one can't form a cluster at present, by reason and address.
func (m *Members) Refusals() (list []state.RefusedNode) {
	live := m.liveAddresses()
	m.mu.Lock()
	defer m.mu.Unlock()
	callers := maps.Clone(m.refusals.latest)
	for address, why := range m.refusals.joins {
		delete(callers, why)
		list = append(list, state.RefusedNode{Address: address, Reason: why, Remedy: remedies[why], Relation: state.RelationWanted})
	}
	for why, call := range callers {
		refused := state.RefusedNode{Address: call.address, Reason: why, Remedy: remedies[why], Relation: state.RelationCaller}
		if isForeign(why) {
			refused.Remedy = strangerRemedies[why]
			refused.Relation = state.RelationStranger
		}
		if time.Since(call.at) < refusalMemory {
			list = append(list, refused)
		}
	}
	slices.SortFunc(list, func(a, b state.RefusedNode) int {
		return cmp.Or(strings.Compare(a.Reason, b.Reason), strings.Compare(a.Address, b.Address))
	})
	return slices.DeleteFunc(list, func(n state.RefusedNode) bool { return slices.Contains(live, n.Address) })
}
