package member

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/memberlist"

	"kvca/state"
)

// refusalMemory is for how long a refused caller is reported. A node that tries to join calls every
// few seconds.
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

// strangerRemedies are for a node that is not in --join and may be of another cluster. They don't
// advise the same name or secret, with which two clusters could become one. If that node has this
// one in its --join, its own status does.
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

// noteJoin takes the joinRefusal of a call. An address with a Name belongs to a known member. A
// foreign node at such an address is not one that this node wants to join, so its refusal is not
// kept here.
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

// Refusals returns the nodes with which this one can't form a cluster at present, by reason and
// address.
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

// reason is why a peer is refused, as a label value.
type reason = string

const (
	otherCluster   reason = "cluster"    // another cluster's name
	otherProtocol  reason = "protocol"   // no version of the link's protocol in common
	otherHashKey   reason = "hash_key"   // another key of the chain
	otherBlockSize reason = "block_size" // another block size, without Mixed on both sides
	otherGossipKey reason = "gossip_key" // no local key decrypts its packets
	badMeta        reason = "malformed"  // metadata that can't be read
	clusterFull    reason = "full"       // beyond MaxMembers or maxKnown
)

var reasons = []reason{otherCluster, otherProtocol, otherHashKey, otherBlockSize, otherGossipKey, badMeta, clusterFull}

const maxName = 128

// refusal explains why a node is refused, with the values of both sides.
type refusal struct {
	peer   string
	reason reason
	text   string
}

func (r *refusal) Error() string {
	return fmt.Sprintf("%s%s: %s", refusedPrefix, r.reason, r.text)
}

// otherClusterText says that a label is another cluster's.
func otherClusterText(label, own string) string {
	return fmt.Sprintf("cluster %q is not %q: want the same --cluster-name", label, own)
}

// refusedPrefix begins the text of every refusal, also of those that come from
// another node.
const refusedPrefix = "kvca refused: "

// checkCompatible returns nil if two nodes can be in one cluster. It is symmetric, so both reach
// the same result.
func checkCompatible(own, peer *Meta, name string) *refusal {
	no := func(why reason, format string, a ...any) *refusal {
		return &refusal{name, why, fmt.Sprintf(format, a...)}
	}
	switch {
	case peer.Cluster != own.Cluster:
		return no(otherCluster, "node %q is in cluster %q, this one in %q: want the same --cluster-name", name, peer.Cluster, own.Cluster)
	case max(peer.MinProtocol, own.MinProtocol) > min(peer.MaxProtocol, own.MaxProtocol):
		return no(otherProtocol, "node %q speaks protocols %d..%d, this one %d..%d",
			name, peer.MinProtocol, peer.MaxProtocol, own.MinProtocol, own.MaxProtocol)
	case peer.KeyCheck != own.KeyCheck:
		return no(otherHashKey, "node %q has a hash key with check value %016x, this one %016x: want the same --hash-key-file", name, peer.KeyCheck, own.KeyCheck)
	case peer.BlockSize != own.BlockSize && !(peer.Mixed && own.Mixed):
		return no(otherBlockSize, "node %q has block size %d, this one %d: want the same --block-size, or --mixed-block-sizes on both (there %t, here %t)",
			name, peer.BlockSize, own.BlockSize, peer.Mixed, own.Mixed)
	}
	return nil
}

// checkRawMeta decodes a node's metadata and checks it with checkCompatible.
func checkRawMeta(own *Meta, name string, raw []byte) (Meta, *refusal) {
	if name == "" || len(name) > maxName {
		return Meta{}, &refusal{"", badMeta, fmt.Sprintf("a node's name has %d bytes, want 1 to %d", len(name), maxName)}
	}
	peer, err := decodeMeta(raw)
	if err != nil {
		return Meta{}, &refusal{name, badMeta, fmt.Sprintf("node %q: %v", name, err)}
	}
	return peer, checkCompatible(own, &peer, name)
}

// unjoined is what a starting node knows of its failures to join.
type unjoined struct {
	hasHadPeer bool
	last       state.JoinFailure
	// unreached has the join addresses that have not answered yet, and the names that do not
	// resolve. Once it is empty, it stays so.
	unreached []string
}

// maxJoinErrorBytes bounds the text of an error in status.
const maxJoinErrorBytes = 300

func (m *Members) noteJoinFailure(address string, err error) {
	text := strings.TrimPrefix(strings.Join(strings.Fields(err.Error()), " "), "failed to join "+address+": ")
	m.mu.Lock()
	defer m.mu.Unlock()
	since := cmp.Or(m.unjoined.last.Since, time.Now())
	m.unjoined.last = state.JoinFailure{Address: address, Error: text[:min(len(text), maxJoinErrorBytes)], Since: since}
}

// forgetJoinFailure is for a node whose join addresses have all turned out to be its own.
func (m *Members) forgetJoinFailure() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.unjoined.last = state.JoinFailure{}
}

// JoinFailure returns the last failure to reach a join address. It returns the zero value once this
// node has had a peer. A node that answers with a refusal is among Refusals instead.
func (m *Members) JoinFailure() state.JoinFailure {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.unjoined.hasHadPeer {
		return state.JoinFailure{}
	}
	return m.unjoined.last
}

// setUnreached takes the join addresses that a round finds missing.
func (m *Members) setUnreached(addresses []string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(m.unjoined.unreached) > 0 {
		m.unjoined.unreached = addresses
	}
}

// noteReached takes an address at which a node has accepted this one.
func (m *Members) noteReached(address string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.unjoined.unreached = slices.DeleteFunc(m.unjoined.unreached, func(a string) bool { return a == address })
}

// UnreachedJoin returns a join address at which no node has accepted this one yet. It returns ""
// from the moment when none is left.
func (m *Members) UnreachedJoin() string {
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(m.unjoined.unreached) == 0 {
		return ""
	}
	return m.unjoined.unreached[0]
}
