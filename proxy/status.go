package proxy

import (
	"net/http"

	"kvca/proxy/backend"
	"kvca/proxy/internal/apierror"
	"kvca/proxy/kvlookup"
	"kvca/state"
	"kvca/state/quota"
)

// Status is the answer of /cluster/status; its names are part of the
// interface that scripts rely on.
type Status struct {
	Node          string           `json:"node"`
	Cluster       string           `json:"cluster"`
	Version       string           `json:"version"`
	Ready         bool             `json:"ready"`
	InFlight      int64            `json:"in_flight"`
	Members       []state.Member   `json:"members"`
	Backends      []BackendStatus  `json:"backends"`
	BlockMap      blockMapStatus   `json:"block_map"`
	Index         kvlookup.Status  `json:"index"`
	Reservations  reservations     `json:"reservations"`
	Divergence    map[string]int64 `json:"divergence"`
	Limits        []quota.Status   `json:"limits,omitempty"`
	Queue         queueStatus      `json:"queue"`
	PrefixChanges []PrefixChange   `json:"prefix_changes,omitempty"`
	// Discovery has the node's discovery sources.
	Discovery []state.SourceStatus `json:"discovery,omitempty"`
	// NotReady says which of its peers' backends the node lacks, if that keeps it from being ready.
	NotReady string `json:"not_ready,omitempty"`
}

type queueStatus struct {
	Waiting int64 `json:"waiting"`
}

// maxListedLimits bounds the tenants that status lists.
const maxListedLimits = 1000

type BackendStatus struct {
	backend.Status
	Owner string `json:"owner"`
	// Generation is the cluster's: restarts that any node has seen.
	Generation  uint64 `json:"generation"`
	NovelBlocks int64  `json:"novel_blocks"`
	// Peers is the backend's health as each peer sees it.
	Peers map[string]string `json:"peers"`
}

type blockMapStatus struct {
	Blocks    int    `json:"blocks"`
	Locations int    `json:"locations"`
	Tentative int    `json:"tentative"`
	Bytes     int64  `json:"bytes"`
	MaxBytes  int64  `json:"max_bytes"`
	Expired   uint64 `json:"expired"`
	Evicted   uint64 `json:"evicted"`
}

type reservations struct {
	Held     int    `json:"held"`     // by this node
	Granted  uint64 `json:"granted"`  // by this node as owner, to itself and its peers
	Refused  uint64 `json:"refused"`  // to this node, by owners
	Degraded uint64 `json:"degraded"` // of this node's, decided without an owner
}

func (a *admin) status(w http.ResponseWriter, _ *http.Request) {
	cfg, ready, cluster := a.Proxy.config(), a.ready(), a.Cluster.Status()
	counters := a.Ledger.Counters()
	if len(cluster.Members) > 0 {
		cluster.Members[0].Ready = ready // a node that drains is not, whatever the cluster holds
		cluster.Members[0].Version = cfg.Version
	}
	if cluster.Divergence == nil {
		cluster.Divergence = map[string]int64{}
	}
	var sources []state.SourceStatus
	if a.Discovery != nil {
		sources = a.Discovery()
	}
	apierror.WriteJSON(w, http.StatusOK, Status{
		Node: cfg.Node, Cluster: cfg.Cluster, Version: cfg.Version, Ready: ready, InFlight: a.Proxy.InFlight(),
		Members:  cluster.Members,
		Backends: a.backendStatus(&cluster),
		BlockMap: a.blockMapStatus(),
		Index:    a.KVIndex.Status(),
		Reservations: reservations{
			Held: a.Ledger.Held(), Granted: counters.Granted + counters.ForPeers, Refused: cluster.Refused, Degraded: cluster.Degraded,
		},
		Divergence:    cluster.Divergence,
		Limits:        a.Cluster.Limits(maxListedLimits),
		Queue:         queueStatus{Waiting: a.Proxy.queueLength()},
		PrefixChanges: a.Proxy.prefixChanges.list(),
		Discovery:     sources,
		NotReady:      a.lacksBackends(),
	})
}

func (a *admin) lacksBackends() string {
	if a.LacksBackends == nil {
		return ""
	}
	return a.LacksBackends()
}

func (a *admin) backendStatus(cluster *state.ClusterStatus) []BackendStatus {
	blockSize := int64(a.Proxy.router.BlockSize())
	all := a.pool.Status()
	novelOf := make(map[string]int64, len(all))
	for _, b := range a.pool.All() {
		novelOf[b.ID] = a.Ledger.Load(b.Slot).Novel
	}
	list := make([]BackendStatus, 0, len(all))
	for _, s := range all {
		b := BackendStatus{
			Status: s, Owner: cluster.Owner(s.ID), Generation: s.Generation,
			NovelBlocks: (novelOf[s.ID] + blockSize - 1) / blockSize, Peers: cluster.Health[s.ID],
		}
		if cluster.Generation != nil {
			b.Generation = cluster.Generation(s.ID)
		}
		if b.Peers == nil {
			b.Peers = map[string]string{}
		}
		list = append(list, b)
	}
	return list
}

func (a *admin) blockMapStatus() blockMapStatus {
	s := a.Map.Stats()
	return blockMapStatus{
		Blocks: s.Blocks, Locations: s.Locations, Tentative: s.Tentative,
		Bytes: s.Bytes, MaxBytes: s.MaxBytes, Expired: s.Expired, Evicted: s.Evicted + s.MirrorEvicted,
	}
}
