package cluster

import (
	"context"
	"encoding/json"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"kvca/cluster/link"
	"kvca/cluster/member"
	"kvca/cluster/wire"
	"kvca/state"
	"kvca/state/ring"
)

// Each node sends its peers a roster: the list of its backends with their settings and health, and its own readiness. This file sends and
// receives rosters, and passes on to the local fleet what they say: drains, health, running commands and roles. A learned backend is one
// that this node took over from a peer's roster.
//
// A fact is a small entry that is gossiped to every node. An operator's additions, removals and drains travel as facts, not in rosters. A
// backend's owner is the node that books its load, and a link is the connection to a peer.

// The minimum interval between two lists of backends is rosterEvery plus rosterEach for each
// backend, so that a starting fleet is not sent once for every backend.
const (
	rosterEvery = 100 * time.Millisecond
	rosterEach  = 200 * time.Microsecond
)

func rosterPause(backends int) time.Duration { return rosterEvery + time.Duration(backends)*rosterEach }

// Bounds on a peer's list of backends.
const (
	maxRoster     = 1 << 14
	maxRosterName = 2048
	maxVersion    = 64  // bytes; what is beyond is cut
	rosterPart    = 500 // backends a frame
)

// rosterFrame is a part of a node's list of backends.
type rosterFrame struct {
	First bool `json:"first,omitempty"`
	Last  bool `json:"last,omitempty"`
	// Ready is the sender's readiness.
	Ready bool `json:"ready,omitempty"`
	// Syncing says that it is ready only because its time ran out, and still lacks the cluster's map.
	Syncing bool `json:"syncing,omitempty"`
	// Undecided says that the sender does not know its own backends yet, so that its list withdraws none.
	Undecided bool `json:"undecided,omitempty"`

	Version  string            `json:"version,omitempty"`
	Settings map[string]string `json:"settings,omitempty"`
	Backends []Backend         `json:"backends"`
	// Sources are the sender's discovery sources, in the last part only.
	Sources []state.SourceSummary `json:"sources,omitempty"`
	// MoreSettings are in the last part only.
	MoreSettings map[string]string `json:"more_settings,omitempty"`
	// Removed are the backends that the sender's files list and a command has removed, in the last part only.
	Removed []string `json:"removed,omitzero"`
}

// fleetSync keeps the local backends in step with the peers'.
type fleetSync struct {
	*shared
	owners    *ownership
	loads     *Loads
	facts     *factStore
	readiness *readiness
	sources   localSources
	// passWanted asks syncLoop for a pass at once. The loop closes the channel that it gets when the pass is over.
	passWanted chan chan struct{}
	// unlisted has the learned backends that no live peer lists, for status.
	unlisted atomic.Pointer[[]UnlistedBackends]
	// listed is what Cluster.SetListed has set, by id.
	listed atomic.Pointer[map[string]Backend]

	// The fields below belong to syncLoop.
	roster          []Backend // the local backends, as last sent
	rosterReady     bool
	rosterSyncing   bool
	rosterUndecided bool
	hasDecided      bool // knowsItsBackends has been true in this run
	rosterSources   []state.SourceSummary
	rosterSettings  map[string]string
	rosterMore      map[string]string
	rosterRemoved   []string
	added           map[string]bool         // the backends that this node has from a command
	removals        map[string]*removal     // of the removals in force, by id
	lastListers     map[string]string       // see awaitsLister
	roleWaits       RoleWaits               // as last passed to the fleet
	probed          map[string]string       // the peers' health reports that were acted on
	disputes        map[dispute]bool        // those that were acted on; bounded by the peers' rosters
	commands        map[string]string       // the peers' Backend.Command as last passed on, by id
	refused         map[string]Backend      // the peers' backends that could not be added, by id
	lastChanges     map[string]Backend      // the new settings that the last pass found for learned backends, by id
	drains          map[string]appliedDrain // as last passed to the fleet, by id
	liveLists       []backendList           // of the live peers, at the last pass
	keptLists       []backendList           // see keepLists
}

// syncLoop sends the local backends to the peers and applies theirs, until ctx ends. It is the only
// goroutine that changes the fleet.
func (fs *fleetSync) syncLoop(ctx context.Context) {
	fs.drains = make(map[string]appliedDrain)
	fs.added = make(map[string]bool)
	fs.removals = make(map[string]*removal)
	fs.lastListers = make(map[string]string)
	changes := make(map[string]member.Fact)
	changed := fs.fleetChanged // nil during a pause
	var pause <-chan time.Time
	for {
		var done chan struct{}
		select {
		case <-ctx.Done():
			return
		case <-pause:
			changed = fs.fleetChanged
			continue
		case <-changed:
		case done = <-fs.passWanted:
			fs.facts.catchUp()
		}
		fs.sendRoster()
		fs.applyChanges(changes)
		fs.applyRosters()
		fs.applyRoles()
		fs.endCommands()
		if done != nil {
			close(done)
		}
		changed = nil
		pause = time.After(rosterPause(len(fs.roster)))
	}
}

// applyNow has syncLoop make a whole pass, and waits for it until ctx ends.
func (fs *fleetSync) applyNow(ctx context.Context) {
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

func (fs *fleetSync) isStarting() bool {
	return fs.cfg.FleetKnown != nil && !isClosed(fs.cfg.FleetKnown)
}

// sendRoster sends the list of backends if it has changed, and over every new link.
func (fs *fleetSync) sendRoster() {
	isStarting := fs.isStarting()
	list, sources := fs.sources.readBackends(fs.cfg.Fleet)
	markKept(list, fs.keptLists)
	for i := range list {
		list[i].IsAdded = fs.added[list[i].ID]
	}
	removed := fs.removedFromFiles()
	fs.hasDecided = fs.hasDecided || knowsItsBackends(list, sources, fs.facts.changes())
	undecided := isStarting || !fs.hasDecided
	ready := fs.readiness.ready.Load() && !fs.readiness.lacksBackends.Load()
	syncing := ready && !fs.readiness.synced.Load()
	settings, more := fs.facts.localSettings()
	same := ready == fs.rosterReady && syncing == fs.rosterSyncing && undecided == fs.rosterUndecided &&
		maps.Equal(settings, fs.rosterSettings) && maps.Equal(more, fs.rosterMore) && slices.Equal(removed, fs.rosterRemoved) &&
		slices.EqualFunc(list, fs.roster, sameBackend) && slices.EqualFunc(sources, fs.rosterSources, sameSource)
	fs.rosterSettings = settings
	fs.rosterMore = more
	fs.rosterRemoved = removed
	fs.rosterSources = sources
	fs.rosterSyncing = syncing
	fs.rosterUndecided = undecided
	fs.roster, fs.rosterReady = list, ready
	for _, p := range fs.peers.all() {
		l := p.connected()
		if l == nil || !p.hasFactsOver(l) || same && p.rosterLink == l {
			continue
		}
		p.rosterLink = l
		rest := list
		for first := true; first || len(rest) > 0; first = false {
			n := min(len(rest), rosterPart)
			frame := rosterFrame{
				First: first, Last: n == len(rest), Ready: ready, Syncing: syncing, Undecided: undecided,
				Version: fs.cfg.Version, Settings: settings, Backends: rest[:n],
			}
			if frame.Last {
				frame.Sources = sources
				frame.MoreSettings = more
				frame.Removed = append([]string{}, removed...)
			}
			b, err := json.Marshal(frame)
			if err != nil || !p.Send(link.Deltas, wire.Roster, b) {
				p.rosterLink = nil
				break
			}
			rest = rest[n:]
		}
	}
}

// handleRoster collects a part of a peer's list, skipping invalid backends.
func (fs *fleetSync) handleRoster(p *Peer, body []byte) {
	var f rosterFrame
	if err := json.Unmarshal(body, &f); err != nil {
		p.Malformed(wire.Roster)
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if f.First {
		p.partialRoster = nil
	}
	fit := slices.DeleteFunc(f.Backends, func(b Backend) bool {
		return state.CheckBackendID(b.ID) != nil || len(b.ID)+len(b.URL)+len(b.Instance)+len(b.KeptFrom.Node) > maxRosterName
	})
	if len(fit) < len(f.Backends) {
		p.Malformed(wire.Roster)
	}
	p.partialRoster = append(p.partialRoster, fit[:min(len(fit), maxRoster-len(p.partialRoster))]...)
	if f.Last {
		p.roster, p.partialRoster, p.hasRoster = p.partialRoster, nil, true
		p.settings, p.version = f.Settings, f.Version[:min(len(f.Version), maxVersion)]
		p.moreSettings = f.MoreSettings
		p.sources = boundSources(f.Sources)
		p.ready.Store(f.Ready)
		p.syncing = f.Syncing
		p.undecided = f.Undecided
		p.removed = f.Removed[:min(len(f.Removed), maxRoster)]
		if f.Settings[KeysSetting] != "" {
			fs.keysRequired.Store(true) // before any of its backends is learned
		}
		state.Wake(fs.fleetChanged)
	}
}

// appliedDrain is a drain or its end. A backend that has replaced another, as for a new URL, must be drained again.
type appliedDrain struct {
	on      bool
	backend *backendState
}

// applyDrains drains the backends that an operator has drained, and the learned ones that are draining on all peers that have them
// configured. It applies each change once. Repeating a drain that was made at this node is harmless. given is that of readRosters.
func (fs *fleetSync) applyDrains(given map[string]Backend) {
	ordered, drains := fs.facts.drains(), make(map[string]appliedDrain)
	for _, b := range fs.cfg.Fleet.Backends() {
		// An order is an operator's latest command for the backend: its Value is 1 to drain, and 0 to undrain.
		order, hasOrder := ordered[b.ID]
		on := order.Value != 0 || b.Learned && given[b.ID].Health == healthDraining
		was, applied := fs.drains[b.ID]
		if !hasOrder && !on && !applied {
			continue
		}
		drains[b.ID] = appliedDrain{on, fs.backends.withKey(ring.Key(b.ID))}
		if applied && was.on == on && (!on || was == drains[b.ID]) {
			continue
		}
		if err := fs.cfg.Fleet.Drain(b.ID, on); err != nil && fs.routesTo(b.ID) {
			fs.cfg.Logger.Warn("cannot apply a peer's drain", "backend", b.ID, "drain", on, "error", err)
		}
	}
	fs.drains = drains
}

// routesTo reports whether a backend is there now: it may have gone since the roster was
// made.
func (fs *fleetSync) routesTo(id string) bool {
	return slices.ContainsFunc(fs.cfg.Fleet.Backends(), func(b Backend) bool { return b.ID == id })
}

// applyRosters adds, changes, drains and removes learned backends, and probes those whose health a peer
// reports differently.
func (fs *fleetSync) applyRosters() {
	given, health := fs.readRosters()
	fs.followSettings(given)
	own := make(map[string]bool)
	backends := fs.cfg.Fleet.Backends() // the list may have changed since it was sent
	fs.followCommands(backends)
	fs.suspectDisputed(backends)
	for _, b := range backends {
		own[b.ID] = true
		_, isGiven := given[b.ID]
		if b.Learned && !fs.cfg.LearnBackends {
			isGiven = fs.awaitsLister(b.ID) || isGiven
		}
		if b.Learned && !isGiven {
			fs.removeLearned(b.ID)
		}
		if h := health[b.ID]; h != "" && h != b.Health && fs.probed[b.ID] != h {
			fs.cfg.Fleet.Probe(b.ID)
		}
	}
	fs.probed = health
	if fs.cfg.LearnBackends {
		fs.learnMissing(given, own)
	}
	fs.applyDrains(given)
	fs.noteUnlisted(given)
}

// readRosters returns the backends that live peers have configured or that are kept from departed ones, and their health at the peers.
// One of given is draining only if it is on all the peers that have it configured. readRosters also updates the lists that are kept.
func (fs *fleetSync) readRosters() (given map[string]Backend, health map[string]string) {
	given, health = make(map[string]Backend), make(map[string]string)
	rosters := fs.liveRosters()
	for _, r := range rosters {
		for _, b := range r.backends {
			health[b.ID] = b.Health
			if _, listed := given[b.ID]; !b.Learned && (!listed || b.Health != healthDraining) {
				b.KeptFrom = ListOrigin{}
				given[b.ID] = b
			}
		}
	}
	if fs.cfg.LearnBackends {
		fs.updateLists(rosters)
		fs.addKept(given)
	}
	return given, health
}

// healthDraining is the Health of a backend that takes no new requests.
const healthDraining = "draining"

// followRoster updates the owners after a part of a peer's list of backends has come.
func (fs *fleetSync) followRoster(p *Peer) {
	p.mu.Lock()
	roster, complete := p.roster, p.hasRoster && p.partialRoster == nil
	syncing := p.syncing
	p.mu.Unlock()
	if !complete {
		return
	}
	fleet := new(peerFleet)
	for _, b := range roster {
		fleet.keys = append(fleet.keys, ring.Key(b.ID))
	}
	slices.Sort(fleet.keys)
	old := p.fleet.Swap(fleet)
	if old == nil || !slices.Equal(old.keys, fleet.keys) {
		fs.owners.rebuildView()
		if fs.loads.leftovers.count.Load() > 0 { // it may have got their backend just now
			fs.loads.scheduleHeldSet(p)
		}
	}
	// A peer that has the whole block map is a source, from which a new node can copy it.
	source := p.ready.Load() && !syncing
	if source && !fs.readiness.synced.Load() {
		p.repair.requestNewBackends() // it may have had fewer, or no map, when it was last asked
	}
	p.repair.describe(p.ready.Load(), source)
	state.Wake(fs.readiness.progress)
}

// The values of Backend.Command.
const (
	// CommandRunning says that the engine is busy with a control request, such as a weight update.
	CommandRunning = "running"
	// CommandPaused says that a control request has paused the engine.
	CommandPaused = "paused"
)

// CommandFollower is a Fleet that wants to know what peers have done to engines, so that it does not take a
// pause or an update for a stall.
type CommandFollower interface {
	// FollowCommand gives the peers' Backend.Command for a backend when that has changed, "" for none. It is
	// called from the goroutine that calls Fleet.Probe.
	FollowCommand(id, command string)
}

// followCommands passes on the changes in the peers' commands. own lists this node's backends.
func (fs *fleetSync) followCommands(own []Backend) {
	fleet, ok := fs.cfg.Fleet.(CommandFollower)
	if !ok {
		return
	}
	atPeers := make(map[string]string)
	for _, m := range *fs.live.Load() {
		for _, b := range fs.rosterOf(m.Name) {
			if b.Command != "" && atPeers[b.ID] != CommandPaused {
				atPeers[b.ID] = b.Command
			}
		}
	}
	followed := make(map[string]string)
	for _, b := range own {
		command := atPeers[b.ID]
		if command != fs.commands[b.ID] {
			fleet.FollowCommand(b.ID, command)
		}
		if command != "" {
			followed[b.ID] = command
		}
	}
	fs.commands = followed
}

// rosterOf returns a member's backends, nil until it has sent them.
func (fs *fleetSync) rosterOf(name string) []Backend {
	p := fs.peers.get(name)
	if p == nil {
		return nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.roster
}

// Suspecter is a Fleet that can test a backend more thoroughly than by its health check.
type Suspecter interface {
	// Suspect is a hint: a peer reports the backend unhealthy, and this node sees it healthy. It is called
	// once for each peer that begins to differ so, from the goroutine that calls Fleet.Probe.
	Suspect(id string)
}

// dispute is a peer's report that a backend is unhealthy, which this node sees healthy.
type dispute struct{ peer, backend string }

// suspectDisputed has the fleet test the backends with a new dispute. own lists this node's backends.
func (fs *fleetSync) suspectDisputed(own []Backend) {
	fleet, ok := fs.cfg.Fleet.(Suspecter)
	if !ok {
		return
	}
	healthy := make(map[string]bool, len(own))
	for _, b := range own {
		healthy[b.ID] = b.Health == "healthy"
	}
	disputes := make(map[dispute]bool)
	for _, p := range fs.peers.all() {
		p.mu.Lock()
		roster := p.roster
		p.mu.Unlock()
		for _, b := range roster {
			if b.Health == "unhealthy" && healthy[b.ID] {
				disputes[dispute{p.name, b.ID}] = true
			}
		}
	}
	for d := range disputes {
		if !fs.disputes[d] {
			fleet.Suspect(d.backend)
		}
	}
	fs.disputes = disputes
}
