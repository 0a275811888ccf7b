package proxy

import (
	"context"
	"net/http"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/proxy/admin"
	"kvca/proxy/backend"
	"kvca/proxy/kvindex/kvlookup"
	"kvca/proxy/status/dashboard"
	"kvca/proxy/status/window"
	"kvca/proxy/tenant"
	"kvca/state"
	"kvca/state/blockmap"
	"kvca/state/ledger"
	"kvca/state/quota"
)

// AdminConfig is what the admin API shows and changes.
type AdminConfig struct {
	Proxy  *Proxy
	Map    *blockmap.Map
	Ledger *ledger.Ledger
	// Gatherer collects the metrics.
	Gatherer prometheus.Gatherer
	// Live is the recent history that the dashboard shows. Nil disables the dashboard.
	Live *dashboard.History
	// Awaits reports whether the node is still looking for its first backends, or has yet to open
	// its ports. Nil means false.
	Awaits func() bool
	// Draining reports whether the node is shutting down, in which case it is not ready.
	Draining func() bool
	// Cluster is the cluster that the node is in; nil for a standalone node.
	Cluster Cluster
	// KVIndex is the node's KV index; nil for none.
	KVIndex *kvlookup.Client
	// Client and Admin are the addresses that the node listens on.
	Client, Admin string
	// Boot identifies this run of the process.
	Boot string
	// Discovery describes the node's service discovery; nil for none.
	Discovery func() []state.SourceStatus
	// LacksBackends says why the node can't serve what its peers serve, or returns "". It may be
	// nil.
	LacksBackends func() string
	// AskUsage returns each peer's Proxy.UsageReport by the peer's name, with nil for a peer that
	// did not reply. It is nil for a node without peers.
	AskUsage func(context.Context) map[string][]byte
	// AskCache is AskUsage for Proxy.CacheReport.
	AskCache func(context.Context) map[string][]byte
	// LostNodes adds the lost nodes to the lists of nodes that are missing from a total.
	LostNodes window.LostNodes
	// Record serves the polls of `kvca record`. Nil disables the route.
	Record http.HandlerFunc
	// InForce serves GET /config. Nil disables the route.
	InForce http.HandlerFunc
	// Keys serves GET /keys. Nil disables the route.
	Keys admin.KeyHandlers
	// OnDrain is called when a backend of a standalone node is drained or undrained. It may be nil.
	OnDrain func(id string, on bool)
}

// NewAdmin makes the handler of the admin listener.
func NewAdmin(c AdminConfig) http.Handler {
	p := c.Proxy
	if c.Cluster == nil {
		self := state.Member{Name: p.config().Node, State: "alive", Boot: c.Boot, Link: "self", Client: c.Client, Admin: c.Admin}
		c.Cluster = &singleNode{self: self, pool: p.env.Pool, limiter: p.env.Limiter, onDrain: c.OnDrain}
	}
	handler := (&admin.API{
		Pool: p.env.Pool, Cluster: c.Cluster, KVIndex: c.KVIndex,
		Gatherer: c.Gatherer, Live: c.Live, Record: c.Record, InForce: c.InForce, Keys: c.Keys, Logger: p.env.Logger,
		Ready: c.Ready, Status: c.serveStatus, Cache: c.serveCache, Explain: c.explain, Command: p.Trusted(),
	}).Handler()
	handler = p.guardHandler(handler)
	p.local.SetAdmin(handler)
	return handler
}

// Ready reports whether the node may be sent requests.
func (c *AdminConfig) Ready() bool {
	waits := c.Awaits != nil && c.Awaits() || c.Draining != nil && c.Draining()
	return c.Proxy.Ready() && !waits && (c.Cluster == nil || c.Cluster.Ready()) && c.lacksBackends() == ""
}

func (c *AdminConfig) lacksBackends() string {
	if c.LacksBackends == nil {
		return ""
	}
	return c.LacksBackends()
}

// Cluster is what the admin API needs of the cluster that the node is in. Its
// methods may be called from any goroutine.
type Cluster interface {
	// Ready reports whether this node has received its peers' state, or has waited long enough for
	// it.
	Ready() bool
	// Drained notifies the peers that the operator drained a backend here, or ended the drain.
	Drained(id string, on bool)
	// Added makes the peers add a backend that the operator added here. Removed makes them remove
	// one.
	Added(c backend.Config) error
	Removed(id string)
	// Limits lists up to most of the limits that are in use.
	Limits(most int) []quota.Status
	// Status is the cluster as this node sees it.
	Status() state.ClusterStatus
}

// singleNode is the cluster of a node that has no peers and opens no ports for any.
type singleNode struct {
	self    state.Member
	pool    *backend.Pool
	limiter *tenant.Limiter          // nil for none
	onDrain func(id string, on bool) // may be nil
}

func (a *singleNode) Ready() bool { return true }

func (a *singleNode) Drained(id string, on bool) {
	if a.onDrain != nil {
		a.onDrain(id, on)
	}
}

func (a *singleNode) Added(backend.Config) error { return nil }

func (a *singleNode) Limits(most int) []quota.Status {
	if a.limiter == nil {
		return nil
	}
	return a.limiter.LocalStatus(a.self.Name, most)
}

func (a *singleNode) Removed(id string) { a.Drained(id, false) }

func (a *singleNode) Status() state.ClusterStatus {
	self := a.self
	self.Owned = len(a.pool.All())
	return state.ClusterStatus{Members: []state.Member{self}, Owner: func(string) string { return a.self.Name }}
}
