package fleetsync

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"kvca/cluster"
	"kvca/cluster/member"
	"kvca/cluster/wire"
	"kvca/internal/collect"
	"kvca/state"
)

// Config describes this node.
type Config struct {
	Fleet Fleet
	// LearnBackends adds the backends that other nodes were given.
	LearnBackends bool
	// Version is the program's version, for display.
	Version string
	// Settings are the first values of Settings.SetSettings.
	Settings map[string]string
	// Drains are the operators' drains and undrains that an earlier run has saved. SaveDrains gets
	// them by backend after each pass; it may be nil.
	Drains     []member.Fact
	SaveDrains func(map[string]member.Fact)
}

// Service keeps the local backends in step with the peers'. Its exported methods are safe for
// concurrent use.
type Service struct {
	Settings *Settings

	cfg     Config
	host    *cluster.Host
	peerOf  func(*cluster.Peer) *peerState
	orders  orders
	sources localSources
	changed chan struct{} // wakes syncLoop
	// passWanted asks syncLoop for a pass at once. The loop closes the channel that it gets when
	// the pass is over.
	passWanted chan chan struct{}
	// listed is what SetListed has set, by id.
	listed        atomic.Pointer[map[string]Backend]
	hasBackends   atomic.Bool // a peer's backends have been learned
	lacksBackends atomic.Bool // see SetLacksBackends

	// The fields below belong to syncLoop.
	sent        rosterFrame // this node's last roster
	lists       lists
	hasDecided  bool                    // knowsItsBackends has been true in this run
	added       map[string]bool         // the backends that this node has from a command
	removals    map[string]*removal     // of the removals in force, by id
	lastListers map[string]string       // see awaitsLister
	roleWaits   RoleWaits               // as last passed to the fleet
	probed      map[string]string       // the peers' health reports that were acted on
	disputes    map[dispute]bool        // those that were acted on; bounded by the peers' rosters
	commands    map[string]string       // the peers' Backend.Command as last passed on, by id
	refused     map[string]Backend      // the peers' backends that could not be added, by id
	lastChanges map[string]Backend      // the new settings that the last pass found for learned backends, by id
	drains      map[string]appliedDrain // as last passed to the fleet, by id
}

// New returns a service. Register it with the cluster before its first use.
func New(cfg Config) *Service {
	changed := make(chan struct{}, 1)
	return &Service{
		Settings: &Settings{changed: changed, settings: cfg.Settings, digests: make(map[string]uint64)},
		cfg:      cfg, changed: changed, passWanted: make(chan chan struct{}),
		orders: orders{changed: changed, drained: make(map[string]member.Fact), fleet: make(map[string]member.Fact)},
		added:  make(map[string]bool), removals: make(map[string]*removal), lastListers: make(map[string]string), refused: make(map[string]Backend),
	}
}

// Register implements [cluster.Service].
func (fs *Service) Register(host *cluster.Host) cluster.Hooks {
	fs.host = host
	fs.peerOf = cluster.PeerState(host, func(*cluster.Peer) *peerState { return new(peerState) })
	fs.orders.host = host
	fs.lists.now = host.Now
	fs.Settings.host = host
	fs.Settings.peerOf = fs.peerOf
	if host.Registerer != nil {
		node := collect.One(func() *atomic.Bool { return &fs.lacksBackends })
		node.Gauge("kvca_cluster_lacks_backends", "1 while a new node is not ready because it does not yet have the backends that its peers have.",
			func(lacks *atomic.Bool) float64 { return collect.Bool(lacks.Load()) })
		host.Registerer.MustRegister(node)
	}
	return cluster.Hooks{
		Kinds: []byte{wire.Roster}, Handle: fs.handleRoster, FollowsFacts: true, DescribesPeers: true,
		Run: fs.syncLoop, Changed: fs.FleetChanged, BeforeReady: fs.ApplyPeers, Status: fs.addStatus,
		HoldsSync: func() bool { return fs.cfg.LearnBackends && !fs.hasBackends.Load() },
		Fact: func(fact member.Fact) {
			fs.orders.apply(fact)
			fs.Settings.applyDigest(fact)
		},
	}
}

// syncLoop sends the local backends to the peers and applies theirs, until ctx ends. It is the only
// goroutine that changes the fleet.
func (fs *Service) syncLoop(ctx context.Context) {
	fs.Settings.publish()
	for _, fact := range fs.cfg.Drains {
		fs.host.PublishFact(fact)
	}
	fs.orders.catchUp()
	defer fs.saveDrains()
	changes := make(map[string]member.Fact)
	changed := fs.changed // nil during a pause
	var pause <-chan time.Time
	for {
		var done chan struct{}
		select {
		case <-ctx.Done():
			return
		case <-pause:
			changed = fs.changed
			continue
		case <-changed:
		case done = <-fs.passWanted:
			fs.orders.catchUp()
		}
		fs.sendRoster()
		fs.applyChanges(changes)
		fs.applyRosters()
		fs.applyRoles()
		fs.endCommands()
		fs.saveDrains()
		if done != nil {
			close(done)
		}
		changed = nil
		pause = time.After(wire.RosterPause(len(fs.sent.Backends)))
	}
}

// saveDrains leaves out the undrains of backends that are gone, since pods get new names all the
// time.
func (fs *Service) saveDrains() {
	if fs.cfg.SaveDrains == nil {
		return
	}
	facts := fs.orders.drains()
	maps.DeleteFunc(facts, func(id string, fact member.Fact) bool {
		_, isPresent := fs.drains[id]
		return fact.Value == 0 && !isPresent && !fs.host.IsStarting()
	})
	fs.cfg.SaveDrains(facts)
}

// ApplyPeers returns when the fleet follows all that has come from peers so far: backends, drains,
// additions and removals. It also returns when ctx ends. The cluster must be running.
func (fs *Service) ApplyPeers(ctx context.Context) {
	done := make(chan struct{})
	select {
	case fs.passWanted <- done:
	case <-ctx.Done():
	}
	select {
	case <-done:
	case <-ctx.Done():
	}
}

// addStatus adds the nodes' versions, what differs at each, and the backends' health there.
func (fs *Service) addStatus(status *state.ClusterStatus) {
	urls := make(map[string]string)
	for _, b := range fs.cfg.Fleet.Backends() {
		urls[b.ID] = b.URL
	}
	status.Members[0].Version = fs.cfg.Version
	for i := 1; i < len(status.Members); i++ {
		m := &status.Members[i]
		var differs []string
		if m.Differs != "" {
			differs = append(differs, m.Differs)
		}
		if r := fs.lastRoster(m.Name); r != nil {
			m.Version = r.Version
			differs = append(differs, r.otherURLs(urls)...)
		}
		m.Differs = strings.Join(append(differs, fs.Settings.describe(m.Name)...), "; ")
	}
	for _, p := range fs.host.Peers() {
		for _, b := range fs.rosterOf(p.Name()) {
			if status.Health[b.ID] == nil {
				status.Health[b.ID] = make(map[string]string)
			}
			status.Health[b.ID][p.Name()] = b.shownHealth()
		}
	}
}

// Unlisted returns the learned backends that have no live source, sorted by the node that has
// listed them. The caller must not change them.
func (fs *Service) Unlisted() []UnlistedBackends {
	if list := fs.lists.unlisted.Load(); list != nil {
		return *list
	}
	return nil
}

// FleetChanged says that backends have come, gone or changed their health here.
func (fs *Service) FleetChanged() { state.Wake(fs.changed) }

// Bounds on the discovery sources in a roster. Further sources and models are left out.
const (
	maxRosterSources    = 1024
	maxRosterModelBytes = 64 << 10
)

// localSources holds what this node's discovery has published.
type localSources struct {
	mu        sync.Mutex
	summaries []state.SourceSummary
	keys      map[string]uint64 // each discovered backend's source, by ID
}

// PublishSources sends the peers this node's discovery sources, and each backend's source key by
// ID. The caller must not change the arguments afterwards.
func (fs *Service) PublishSources(sources []state.SourceSummary, keys map[string]uint64) {
	sources = boundSources(sources)
	s := &fs.sources
	s.mu.Lock()
	defer s.mu.Unlock()
	if slices.EqualFunc(sources, s.summaries, sameSource) && maps.Equal(keys, s.keys) {
		return
	}
	s.summaries = sources
	s.keys = keys
	fs.FleetChanged()
}

// readBackends returns the fleet's backends with each one's Source set, and the sources. It reads
// the sources first, so that a source which has answered comes with its backends.
func (s *localSources) readBackends(fleet Fleet) ([]Backend, []state.SourceSummary) {
	s.mu.Lock()
	summaries, keys := s.summaries, s.keys
	s.mu.Unlock()
	list := slices.Clone(fleet.Backends())
	for i := range list {
		list[i].Source = keys[list[i].ID]
	}
	return list, summaries
}

func sameSource(a, b state.SourceSummary) bool {
	return a.Key == b.Key && a.State == b.State && a.Answered == b.Answered && slices.Equal(a.Models, b.Models)
}

// boundSources returns as much of sources as a roster carries. Each gets an equal share of the
// bytes.
func boundSources(sources []state.SourceSummary) []state.SourceSummary {
	sources = slices.Clone(sources[:min(len(sources), maxRosterSources)])
	for i, s := range sources {
		room := maxRosterModelBytes / len(sources)
		for n, name := range s.Models {
			room -= len(name) + len(`"",`)
			if room < 0 {
				sources[i].Models = s.Models[:n]
				break
			}
		}
	}
	return sources
}

// PeerFleet is what one peer routes to. Its lists are shared and must not be changed.
type PeerFleet struct {
	Node     string
	Backends []Backend
	// Sources is empty for a peer without discovery.
	Sources []state.SourceSummary
}

// PeerFleets returns the fleets of the live peers, sorted by node. complete is false while this
// node is still looking for its first peers, or some peer has not sent its fleet.
func (fs *Service) PeerFleets() (fleets []PeerFleet, complete bool) {
	joined := fs.host.HasJoined()
	live := fs.host.ActiveMembers()
	for _, m := range live {
		if r := fs.lastRoster(m.Name); r != nil {
			fleets = append(fleets, PeerFleet{Node: m.Name, Backends: r.Backends, Sources: r.Sources})
		}
	}
	slices.SortFunc(fleets, func(a, b PeerFleet) int { return strings.Compare(a.Node, b.Node) })
	return fleets, joined && len(fleets) == len(live)
}

// SetLacksBackends reports to the peers whether this node is not ready for lack of backends.
func (fs *Service) SetLacksBackends(lacks bool) {
	if fs.lacksBackends.Swap(lacks) != lacks {
		fs.FleetChanged()
	}
}
