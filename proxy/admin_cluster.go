package proxy

import (
	"kvca/proxy/backend"
	"kvca/state"
	"kvca/state/quota"
)

// Cluster is what the admin API needs of the cluster that the node is in. Its
// methods may be called from any goroutine.
type Cluster interface {
	// Ready says whether this node knows what its peers know, or has waited for it
	// long enough.
	Ready() bool
	// Drained tells the peers that the operator drained a backend here, or ended
	// the drain.
	Drained(id string, on bool)
	// Added has the peers add a backend that the operator added here, Removed has
	// them remove one.
	Added(c backend.Config) error
	Removed(id string)
	// Limits lists the limits that are in use, at most so many.
	Limits(most int) []quota.Status
	// Status is the cluster as this node sees it.
	Status() state.ClusterStatus
}

// singleNode is the cluster of a node that has no peers and opens no ports for any.
type singleNode struct {
	self state.Member
	pool *backend.Pool
}

func (a *singleNode) Ready() bool { return true }

func (a *singleNode) Drained(string, bool) {}

func (a *singleNode) Added(backend.Config) error { return nil }

func (a *singleNode) Limits(int) []quota.Status { return nil }

func (a *singleNode) Removed(string) {}

func (a *singleNode) Status() state.ClusterStatus {
	self := a.self
	self.Owned = len(a.pool.All())
	return state.ClusterStatus{Members: []state.Member{self}, Owner: func(string) string { return a.self.Name }}
}
