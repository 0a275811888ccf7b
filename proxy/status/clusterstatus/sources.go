// Package clusterstatus describes a node and its cluster to operators, in the response of
// /cluster/status. It gathers the facts, and package finding says what is wrong with them. It only
// reads, and no request waits for it.
//
// A group of backends is one that the operator has named, such as a new engine version. In a canary
// rollout, such groups get shares of a model's conversations. A side is one of them, or all other
// backends together. A group of models is those that share backends, and so compete for the same
// slots.
package clusterstatus

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/internal/collect"
	"kvca/proxy/backend"
	"kvca/proxy/backend/control"
	"kvca/proxy/backend/crash"
	"kvca/proxy/backend/group"
	"kvca/proxy/kvindex/kvlookup"
	"kvca/proxy/request/waiting"
	"kvca/proxy/status/accounting"
	"kvca/proxy/status/backendstats"
	"kvca/proxy/status/finding"
	"kvca/proxy/status/window"
	"kvca/proxy/tenant"
	"kvca/router"
	"kvca/router/fleet"
	"kvca/router/queue"
	"kvca/state"
	"kvca/state/blockmap"
	"kvca/state/ledger"
	"kvca/state/quota"
)

// Sources are the parts of a node that status reads, with the settings that are in effect at one
// moment.
type Sources struct {
	Pool     *backend.Pool
	Router   *router.Router
	Waiting  *waiting.Service
	Stats    *backendstats.Tracker
	Accounts *accounting.Book
	// Queue and Roster may be nil.
	Queue  *queue.Queue
	Roster *tenant.Roster
	// ShareCaches is the flag of that name.
	ShareCaches bool

	MaxActive    int
	TimePerToken time.Duration
	SessionWait  time.Duration
	Shares       group.Shares
	// KeepsStreamOptions says that the gateway asks no engine for a stream's usage.
	KeepsStreamOptions bool
	// DefaultClass is the class of clients without a tenant.
	DefaultClass int
	// Allows reports whether a tenant may use a model, under any of its names.
	Allows func(t *tenant.Tenant, model string) bool
	// OverloadAdvice says what to do about a model whose prompts are computed again and again, or
	// returns "".
	OverloadAdvice func(model string, holdingPays bool) string
}

// Fleet has what the request path does not hold.
type Fleet struct {
	Cluster state.ClusterStatus
	Map     *blockmap.Map
	Ledger  *ledger.Ledger
	Notes   Notes
	// LostNodes completes Status.LastMinuteLacks.
	LostNodes window.LostNodes
}

// Complete adds all that the sources and the fleet know to a status that describes only the node,
// and sums it up.
func (s *Sources) Complete(status *Status, f *Fleet) {
	backends := s.Pool.Status()
	minute, missing := s.Stats.LastMinute()
	status.Backends = s.backends(backends, minute, f)
	status.addEngineReports(minute, s.KeepsStreamOptions)
	status.Unpaired = s.Pool.UnpairedModels()
	status.LastMinuteLacks = f.LostNodes.AddTo(missing, time.Minute)
	status.SlowNodes = slices.Sorted(maps.Keys(s.Stats.Lags(f.Notes.Node, f.Notes.Lag)))
	status.Findings = s.diagnose(backends, minute, f.Map, &f.Notes)
	status.PrefixChanges = f.Notes.PrefixChanges
	status.Groups = s.Groups(minute)
	status.Queue = s.QueueStatus()
	if status.Usage != nil {
		s.markLowerPriorities(status.Usage)
		setShares(status.Usage.Tenants, status.Queue.Shares)
	}
	if status.Cache != nil {
		s.DescribeCache(status.Cache)
	}
	status.Sessions = s.Sessions()
	status.BlockMap = describeBlockMap(f.Map)
	status.setCluster(&f.Cluster, f.Ledger)
	status.Summary = Summarize(status)
}

// Summarize sums up a status. It ignores the status's own summary.
func Summarize(s *Status) *finding.Summary {
	parts := finding.Status{
		Node: s.Node, Ready: s.Ready, NotReady: s.NotReady, Members: s.Members, RefusedNodes: s.RefusedNodes, SlowNodes: s.SlowNodes,
		Discovery: s.Discovery, Unpaired: s.Unpaired, PickerRefusals: s.PickerRefusals, QueueProblem: s.Queue.Problem,
		Usage: *cmp.Or(s.Usage, new(accounting.Overview)), Findings: s.Findings, Index: s.Index, Sessions: s.Sessions.Models,
	}
	for i := range s.Backends {
		b := &s.Backends[i]
		parts.Backends = append(parts.Backends, finding.Backend{Status: &b.Status, Figures: b.LastMinute, Peers: b.Peers})
	}
	return finding.Summarize(&parts)
}

func (s *Status) setCluster(cluster *state.ClusterStatus, loads *ledger.Ledger) {
	s.Members = cluster.Members
	if len(s.Members) > 0 {
		s.Members[0].Ready = s.Ready // a draining node is not ready, whatever the cluster says
		s.Members[0].Version = s.Version
	}
	s.RefusedNodes = cluster.RefusedNodes
	s.Divergence = cluster.Divergence
	if s.Divergence == nil {
		s.Divergence = map[string]int64{}
	}
	counters := loads.Counters()
	s.Reservations = reservations{Held: loads.Held(), Granted: counters.Granted + counters.ForPeers, Refused: cluster.Refused, Degraded: cluster.Degraded}
}

func (s *Sources) backends(all []backend.Status, minute map[string]backendstats.Tally, f *Fleet) []BackendStatus {
	blockSize := int64(s.Router.BlockSize())
	novelOf := make(map[string]int64, len(all))
	for _, b := range s.Pool.All() {
		novelOf[b.ID] = f.Ledger.Load(b.Number).Novel
	}
	list := make([]BackendStatus, 0, len(all))
	for _, own := range all {
		b := BackendStatus{
			Status: own, Owner: f.Cluster.Owner(own.ID), Generation: own.Generation,
			NovelBlocks: (novelOf[own.ID] + blockSize - 1) / blockSize, Peers: f.Cluster.Health[own.ID],
		}
		if tally, busy := minute[own.ID]; busy {
			b.LastMinute = tally.Figures()
		}
		b.Room = s.roomOf(&b)
		if f.Cluster.Generation != nil {
			b.Generation = f.Cluster.Generation(own.ID)
		}
		if b.Peers == nil {
			b.Peers = map[string]string{}
		}
		list = append(list, b)
	}
	return list
}

func describeBlockMap(m *blockmap.Map) blockMapStatus {
	s := m.Stats()
	return blockMapStatus{
		Blocks: s.Blocks, Locations: s.Locations, Tentative: s.Tentative,
		Bytes: s.Bytes, MaxBytes: s.MaxBytes, Expired: s.Expired, Evicted: s.Evicted + s.MirrorEvicted, Full: s.Full,
	}
}

// Status is the response of /cluster/status. Its field names are part of the interface that scripts
// rely on.
type Status struct {
	Node          string                 `json:"node"`
	Cluster       string                 `json:"cluster"`
	Version       string                 `json:"version"`
	Ready         bool                   `json:"ready"`
	InFlight      int64                  `json:"in_flight"`
	Members       []state.Member         `json:"members"`
	Backends      []BackendStatus        `json:"backends"`
	BlockMap      blockMapStatus         `json:"block_map"`
	Index         kvlookup.Status        `json:"index"`
	Reservations  reservations           `json:"reservations"`
	Divergence    map[string]int64       `json:"divergence"`
	Limits        []quota.Status         `json:"limits,omitempty"`
	Queue         queueStatus            `json:"queue"`
	Sessions      SessionsStatus         `json:"sessions"`
	PrefixChanges []finding.PrefixChange `json:"prefix_changes,omitempty"`
	// Summary says whether all is well.
	Summary *finding.Summary `json:"summary,omitempty"`
	// Usage is what tenants have used of the models in the last minute, on all nodes.
	Usage *accounting.Overview `json:"usage,omitempty"`
	// Cache is what became of the prompt tokens, as in /cache without the series.
	Cache *accounting.CacheOverview `json:"cache,omitempty"`
	// Groups has the groups of each model that has any.
	Groups []GroupStatus `json:"groups,omitempty"`
	// Findings is all that the node finds wrong with caches and engines.
	Findings []finding.Finding `json:"findings"`
	// LastMinuteLacks names the peers whose requests are missing from the backends' LastMinute.
	LastMinuteLacks []string `json:"last_minute_lacks,omitempty"`
	// SlowNodes names the nodes that can't keep up with their work.
	SlowNodes []string `json:"slow_nodes,omitempty"`
	// PickerRefusals has the reasons for which the endpoint picker has recently rejected streams.
	PickerRefusals []finding.PickerRefusal `json:"picker_refusals,omitempty"`
	// RefusedNodes are those with which this node can't form a cluster.
	RefusedNodes []state.RefusedNode `json:"refused_nodes,omitempty"`
	// Discovery has the node's discovery sources.
	Discovery []state.SourceStatus `json:"discovery,omitempty"`
	// Unpaired has the models that can't be routed although backends are up, since those lack a
	// prefill or a decode engine.
	Unpaired []string `json:"unpaired_models,omitempty"`
	// NotReady says which of its peers' backends the node lacks, if that keeps it from being ready.
	NotReady string `json:"not_ready,omitempty"`
}

// MaxListed bounds the limits and the shares of slots that status lists.
const MaxListed = 1000

// BackendStatus is a backend as this node and its cluster see it.
type BackendStatus struct {
	backend.Status
	// Owner is the node that records the backend's reservations for the whole cluster.
	Owner string `json:"owner"`
	// Generation counts how often any node has found the engine's cache to be lost, as after a
	// restart or a flush.
	Generation uint64 `json:"generation"`
	// NovelBlocks is the prefill work that is reserved there and has no output yet, in blocks.
	NovelBlocks int64 `json:"novel_blocks"`
	// Peers is the backend's health as each peer sees it.
	Peers map[string]string `json:"peers"`
	// LastMinute is what the backend has served for all nodes; zero if it was idle.
	LastMinute backendstats.Figures `json:"last_minute,omitzero"`
	// Notes are sentences on what the engine does not report, and which flag it lacks for that.
	Notes []string `json:"notes,omitempty"`
	// Room is nil without --max-active auto.
	Room *fleet.RoomStatus `json:"room,omitempty"`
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

// Notes are what the request path and the node have noted for the findings. See finding.Fleet for
// each.
type Notes struct {
	Node          string
	Suspects      []crash.Suspect
	Losses        []control.Loss
	PrefixChanges []finding.PrefixChange
	Settings      finding.SettingsReport
	Differences   map[string][]string
	Lag           backendstats.Lag
	Faults        backendstats.NodeFaults
}

// Findings returns what is wrong with caches, engines and settings.
func (s *Sources) Findings(m *blockmap.Map, notes *Notes) []finding.Finding {
	minute, _ := s.Stats.LastMinute()
	return s.diagnose(s.Pool.Status(), minute, m, notes)
}

func (s *Sources) diagnose(backends []backend.Status, minute map[string]backendstats.Tally, m *blockmap.Map, notes *Notes) []finding.Finding {
	blocks := m.Stats()
	fleet := finding.Fleet{
		Backends: make([]finding.Backend, len(backends)), MapFull: blocks.Full, MapBytes: blocks.MaxBytes,
		NeedsSalts: func(models []string) bool { return s.Roster.KeepsApartAt(models, s.ShareCaches, s.Allows) },
		Trials:     s.trials(), UndividedModels: s.undividedModels(), Suspects: notes.Suspects, RefusedByPeers: s.Stats.RefusedByPeers(),
		Node: notes.Node, Losses: notes.Losses, Settings: notes.Settings, Differences: notes.Differences, Lags: s.Stats.Lags(notes.Node, notes.Lag),
		TimeLimit: s.Stats.TimeLimits.Find(time.Now()), NodeFaults: s.Stats.NodeFaults(notes.Node, notes.Faults),
		IsFair: s.Waiting.IsFair(), Contests: s.Waiting.Contests(),
		Paces: s.paces(s.Accounts.SamplePaces()), IsAuto: s.MaxActive == fleet.AutoMaxActive, HasRankedTenants: s.Roster.IsRanked(), Changes: notes.PrefixChanges,
	}
	fleet.EmptyGroups, fleet.UnsharedGroups = s.unmatchedGroups()
	for i := range backends {
		tally := minute[backends[i].ID]
		fleet.Backends[i] = finding.Backend{Status: &backends[i], Minute: tally, Figures: tally.Figures()}
	}
	fleet.Overloads = slices.DeleteFunc(s.modelSessions(), func(m finding.ModelSessions) bool { return !m.Overloaded })
	if s.Pool.MayHaveRoles() && !s.Router.SplitsNever() {
		fleet.SplitObstacles = s.Stats.SplitObstacles()
	}
	return finding.Diagnose(&fleet)
}

// FindingsCollector returns the gauge of the findings. It calls findings at each scrape.
func FindingsCollector(findings func() []finding.Finding) prometheus.Collector {
	table := collect.One(findings)
	table.GaugeVec("kvca_findings", "Findings that kvca status lists, by kind, and once for each backend that they concern; take the maximum over the nodes.", "kind", func(list []finding.Finding, emit collect.Emit) {
		counts := make(map[string]float64)
		for _, f := range list {
			counts[f.Kind] += float64(max(len(f.Backends), 1))
		}
		for _, kind := range finding.Kinds() {
			emit(kind, counts[kind])
		}
	})
	return table
}
