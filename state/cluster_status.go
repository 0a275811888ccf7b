package state

import "time"

// ClusterStatus is the cluster as one node sees it.
type ClusterStatus struct {
	// Members are all known nodes, this one first.
	Members []Member
	// Owner names the node that others ask before they reserve on a backend.
	Owner func(id string) string
	// Generation counts how often a backend's cache was found empty, by any node.
	Generation func(id string) uint64
	// Health is what the peers see: by backend, then by node.
	Health map[string]map[string]string
	// Refused counts reservations that an owner has refused this node. Degraded counts those that
	// were decided without an owner.
	Refused, Degraded uint64
	// Divergence is, by peer, how many block map entries this node lacked at the last comparison.
	Divergence map[string]int64
	// RefusedNodes are those with which this node can't form a cluster.
	RefusedNodes []RefusedNode
}

// JoinFailure says why a node that has never had a peer has not reached one. The zero value stands
// for no failure.
type JoinFailure struct {
	// Address is the join address that has failed last, and Error the reason.
	Address, Error string
	// Since is the time of the first failure.
	Since time.Time
}

// RefusedNode is a node that this one refuses, or by which it is refused. Its JSON form is part of
// /cluster/status.
type RefusedNode struct {
	Address string `json:"address"`
	// Reason is what does not fit, such as hash_key, and Remedy says what to do.
	Reason string `json:"reason"`
	Remedy string `json:"remedy"`
	// Relation says how sure it is that the node belongs into this cluster.
	Relation string `json:"relation"`
}

// The values of RefusedNode.Relation.
const (
	// RelationWanted is for an address that this node calls: one of --join, or the address of a
	// lost member that answers there.
	RelationWanted = "wanted"
	// RelationCaller is for a node that calls with the cluster's name, and with its secret if there
	// is one.
	RelationCaller = "caller"
	// RelationStranger is for packets that any host could have sent.
	RelationStranger = "stranger"
)

// Member is one node of the cluster. Its names are part of the interface that
// scripts rely on.
type Member struct {
	Name    string `json:"name"`
	Address string `json:"address"`
	// State is alive, suspect, left, dead, or waiting for a place in a full cluster.
	State string `json:"state"`
	Ready bool   `json:"ready"`
	// Boot changes with each start of the node's process.
	Boot string `json:"boot"`
	// LagMS is how long the last block map entry that was learned here took to reach the node.
	LagMS float64 `json:"lag_ms"`
	// Dirty says whether the node has missed block map updates and is being repaired.
	Dirty bool `json:"dirty"`
	// Link is up or down, or self for this node.
	Link  string  `json:"link"`
	RTTMS float64 `json:"rtt_ms"`
	// Owned counts the backends that the node owns. Held counts a peer's reservations on this
	// node's backends. In this node's own row, Held counts all of its reservations.
	Owned int `json:"owned"`
	Held  int `json:"held"`
	// Client and Admin are where the node serves clients and its admin API.
	Client string `json:"client"`
	Admin  string `json:"admin"`
	// Version is the version of the node's program. It is "" while unknown, and for nodes that
	// don't report it.
	Version string `json:"version"`
	// Differs names the settings in which the node differs from this one.
	Differs string `json:"differs"`
	// Fallback is how loads and block map entries reach a live node whose link is down, and
	// empty otherwise.
	Fallback string `json:"fallback,omitempty"`
}

// The values of Member.Fallback.
const (
	FallbackGossip = "gossip"
	FallbackNone   = "none"
)
