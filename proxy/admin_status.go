package proxy

import (
	"net/http"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/backendstats"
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
	Sessions      SessionsStatus   `json:"sessions"`
	PrefixChanges []PrefixChange   `json:"prefix_changes,omitempty"`
	// Usage is what tenants have used of the models in the last minute, on all nodes. Releases up to 0.5.0 lack it.
	Usage *UsageOverview `json:"usage,omitempty"`
	// Groups has the groups of each model that has any.
	Groups []GroupStatus `json:"groups,omitempty"`
	// Findings is all that the node finds wrong with caches and engines.
	Findings []Finding `json:"findings"`
	// LastMinuteLacks names the peers whose requests are missing from the backends' LastMinute.
	LastMinuteLacks []string `json:"last_minute_lacks,omitempty"`
	// PickerRefusals has the reasons for which the endpoint picker has recently refused streams.
	PickerRefusals []PickerRefusal `json:"picker_refusals,omitempty"`
	// Discovery has the node's discovery sources.
	Discovery []state.SourceStatus `json:"discovery,omitempty"`
	// NotReady says which of its peers' backends the node lacks, if that keeps it from being ready.
	NotReady string `json:"not_ready,omitempty"`
}

// maxListedLimits bounds the tenants that status lists.
const maxListedLimits = 1000

// BackendStatus is a backend as this node and its cluster see it.
type BackendStatus struct {
	backend.Status
	Owner string `json:"owner"`
	// Generation is the cluster's: restarts that any node has seen.
	Generation  uint64 `json:"generation"`
	NovelBlocks int64  `json:"novel_blocks"`
	// Peers is the backend's health as each peer sees it.
	Peers map[string]string `json:"peers"`
	// LastMinute is what it has answered for all nodes; zero if it was idle.
	LastMinute BackendFigures `json:"last_minute,omitzero"`
}

type blockMapStatus struct {
	Blocks    int    `json:"blocks"`
	Locations int    `json:"locations"`
	Tentative int    `json:"tentative"`
	Bytes     int64  `json:"bytes"`
	MaxBytes  int64  `json:"max_bytes"`
	Expired   uint64 `json:"expired"`
	Evicted   uint64 `json:"evicted"`
	Full      bool   `json:"full"`
}

type reservations struct {
	Held     int    `json:"held"`     // by this node
	Granted  uint64 `json:"granted"`  // by this node as owner, to itself and its peers
	Refused  uint64 `json:"refused"`  // to this node, by owners
	Degraded uint64 `json:"degraded"` // of this node's, decided without an owner
}

func (c *AdminConfig) serveStatus(w http.ResponseWriter, r *http.Request) {
	var reports map[string][]byte
	if c.AskUsage != nil {
		reports = c.AskUsage(r.Context())
	}
	s := c.nodeStatus()
	s.Usage = c.Proxy.accounts.Overview(reports)
	cluster := c.Cluster.Status()
	counters := c.Ledger.Counters()
	if len(cluster.Members) > 0 {
		cluster.Members[0].Ready = s.Ready // a node that drains is not, whatever the cluster holds
		cluster.Members[0].Version = s.Version
	}
	if cluster.Divergence == nil {
		cluster.Divergence = map[string]int64{}
	}
	s.Members = cluster.Members
	backends := c.Proxy.pool.Status()
	minute, missing := c.Proxy.backendStats.LastMinute()
	s.Backends = c.backendStatus(backends, minute, &cluster)
	s.Findings = c.Proxy.findings(backends, minute, c.Map)
	s.Groups = c.Proxy.groupStatus(minute)
	s.LastMinuteLacks = missing
	s.BlockMap = c.blockMapStatus()
	s.Index = c.KVIndex.Status()
	s.Reservations = reservations{Held: c.Ledger.Held(), Granted: counters.Granted + counters.ForPeers, Refused: cluster.Refused, Degraded: cluster.Degraded}
	s.Divergence = cluster.Divergence
	s.Limits = c.Cluster.Limits(maxListedLimits)
	apierror.WriteJSON(w, http.StatusOK, s)
}

func (c *AdminConfig) backendStatus(all []backend.Status, minute map[string]backendstats.Tally, cluster *state.ClusterStatus) []BackendStatus {
	blockSize := int64(c.Proxy.router.BlockSize())
	novelOf := make(map[string]int64, len(all))
	for _, b := range c.Proxy.pool.All() {
		novelOf[b.ID] = c.Ledger.Load(b.Slot).Novel
	}
	list := make([]BackendStatus, 0, len(all))
	for _, s := range all {
		b := BackendStatus{
			Status: s, Owner: cluster.Owner(s.ID), Generation: s.Generation,
			NovelBlocks: (novelOf[s.ID] + blockSize - 1) / blockSize, Peers: cluster.Health[s.ID],
		}
		if tally, busy := minute[s.ID]; busy {
			b.LastMinute = tally.Figures()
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

func (c *AdminConfig) blockMapStatus() blockMapStatus {
	s := c.Map.Stats()
	return blockMapStatus{
		Blocks: s.Blocks, Locations: s.Locations, Tentative: s.Tentative,
		Bytes: s.Bytes, MaxBytes: s.MaxBytes, Expired: s.Expired, Evicted: s.Evicted + s.MirrorEvicted, Full: s.Full,
	}
}

// PrefixChange sums up the recent turns of one tenant and model whose tools or system text differed
// from those of the turn before. Its JSON form is part of /cluster/status.
type PrefixChange struct {
	Model  string `json:"model"`
	Tenant string `json:"tenant,omitempty"`
	// Where is the place of the latest change, such as "byte 79 of the system text".
	Where      string    `json:"where"`
	Requests   int64     `json:"requests"`
	LostTokens int64     `json:"lost_tokens"`
	Last       time.Time `json:"-"` // of the latest request
}
