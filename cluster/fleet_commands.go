package cluster

import (
	"encoding/json"
	"maps"
	"slices"

	"kvca/cluster/member"
	"kvca/state"
)

// This file ends an operator's command to add or remove a backend once the nodes' files agree with it. Until then the command's fact
// outlives restarts, and overrules the files. Say gw-1 and gw-2 list a, and gw-3 has only --join:
//
//   - b is added by command, and all nodes have it. gw-1 reloads or starts with a file that lists b at that URL, which ends the command.
//     gw-1 uses its file's settings. The others go on with b as a learned backend, and drop it when gw-1 no longer lists it.
//   - a is removed by command. gw-1 and gw-2 say in their rosters that their files still list it. Once both have stopped saying so, the
//     command ends, and a later file may list a again.

// FileFleet is a Fleet that has backends from files. See Cluster.SetListed.
type FileFleet interface {
	// ApplyFiles makes a backend what this node's files say, since no command overrules them. One that they don't list becomes a learned
	// one. It is called from the goroutine that calls Fleet.Probe.
	ApplyFiles(id string) error
	// IsSameServer reports whether two backends' URLs differ only in how they are written.
	IsSameServer(url, other string) bool
}

// SetListed sets the backends that this node's flags and files list, whether a command has removed them or not.
func (c *Cluster) SetListed(list []Backend) {
	listed := make(map[string]Backend, len(list))
	for _, b := range list {
		listed[b.ID] = b
	}
	if before := c.fleet.listed.Swap(&listed); before == nil || !maps.EqualFunc(*before, listed, sameBackend) {
		c.FleetChanged()
	}
}

// inFiles returns a backend as this node's files list it.
func (fs *fleetSync) inFiles(id string) (b Backend, isListed bool) {
	if listed := fs.listed.Load(); listed != nil {
		b, isListed = (*listed)[id]
	}
	return b, isListed
}

// neverListed is the Text of a removal whose backend came from a command alone. The files agree with such a removal from the start.
const neverListed = "never listed"

// addedBy returns the backend that a fact adds.
func addedBy(fact member.Fact) (b Backend, isAddition bool) {
	return b, fact.Value != 0 && json.Unmarshal([]byte(fact.Text), &b) == nil
}

// isInAnyFiles reports whether this node or a peer lists a backend. Any goroutine may call it.
func (fs *fleetSync) isInAnyFiles(id string) bool {
	_, isListed := fs.inFiles(id)
	return isListed || slices.ContainsFunc(fs.liveRosters(), func(r liveRoster) bool { return r.lists(id) })
}

// lists reports whether the roster's node has a backend from its files or its discovery, even if a command has removed it.
func (r *liveRoster) lists(id string) bool {
	return slices.Contains(r.removed, id) || slices.ContainsFunc(r.backends, func(b Backend) bool { return b.ID == id && !b.Learned && !b.IsAdded })
}

// filesAgree reports whether this node's files list the backend that a fact adds. The URL is enough, unless the command was given to
// overrule the files' settings.
func (fs *fleetSync) filesAgree(fact member.Fact) bool {
	added, isAddition := addedBy(fact)
	listed, isListed := fs.inFiles(fact.Subject)
	fleet, hasFiles := fs.cfg.Fleet.(FileFleet)
	if !isAddition || !isListed || !hasFiles {
		return false
	}
	if added.OverrulesFiles {
		return !backendDiffers(&listed, fact.Text)
	}
	return fleet.IsSameServer(added.URL, listed.URL)
}

// leaveToFiles is for a backend that no command overrules.
func (fs *fleetSync) leaveToFiles(id string) {
	_, isListed := fs.inFiles(id)
	if fleet, ok := fs.cfg.Fleet.(FileFleet); ok && (isListed || fs.added[id]) {
		if err := fleet.ApplyFiles(id); err != nil {
			fs.cfg.Logger.Warn("cannot apply the files' version of a backend", "backend", id, "error", err)
		}
		state.Wake(fs.fleetChanged)
	}
	delete(fs.added, id)
}

// removedFromFiles returns the backends that this node's files list and a command has removed, sorted.
func (fs *fleetSync) removedFromFiles() (ids []string) {
	for id, fact := range fs.facts.changes() {
		if _, isListed := fs.inFiles(id); isListed && fact.Value == 0 {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}

// endCommands ends the commands with which the files agree. A starting node ends none, since its peers may lack its roster.
func (fs *fleetSync) endCommands() {
	changes := fs.facts.changes()
	maps.DeleteFunc(fs.removals, func(id string, r *removal) bool { return changes[id].Version != r.version })
	if len(changes) == 0 {
		return
	}
	rosters := append(fs.liveRosters(), fs.ownRoster())
	for id, fact := range changes {
		isOver := fs.filesAgree(fact) || fact.Value == 0 && fs.isRemovalOver(fact, rosters)
		if isOver && !fs.isStarting() {
			fs.cfg.Logger.Info("a command has ended, and the files decide about the backend", "backend", id)
			fs.facts.endChange(fact)
		}
	}
}

// removal is what a node has seen of the files that list a removed backend.
type removal struct {
	version uint64 // of its fact
	// listers has the other backends of each node that has listed it, and is not known to have stopped.
	listers   map[string][]Backend
	wasListed bool
	// present are the nodes that were live when this node heard of the removal. None of them is another's successor.
	present map[string]bool
}

// isRemovalOver reports whether all files that listed a removed backend have stopped. A node that is down may return with its file, so
// it counts until it is back, or a node with a new name lists one of its other backends.
func (fs *fleetSync) isRemovalOver(fact member.Fact, rosters []liveRoster) bool {
	id := fact.Subject
	if fact.Text == neverListed {
		_, isListed := fs.inFiles(id)
		return isListed
	}
	r := fs.removals[id]
	if r == nil {
		r = fs.newRemoval(fact, rosters)
		fs.removals[id] = r
	}
	isListed := false
	for i := range rosters {
		roster := &rosters[i]
		if slices.Contains(roster.removed, id) {
			r.listers[roster.node] = roster.backends
			r.wasListed = true
		}
		isListed = isListed || roster.lists(id)
	}
	if isListed || !r.wasListed {
		return false
	}
	maps.DeleteFunc(r.listers, func(node string, others []Backend) bool {
		return slices.ContainsFunc(rosters, func(roster liveRoster) bool {
			return roster.hasReadItsFiles() && (roster.node == node || !r.present[roster.node] && slices.ContainsFunc(others, roster.listsToo))
		})
	})
	return len(r.listers) == 0
}

func (fs *fleetSync) newRemoval(fact member.Fact, rosters []liveRoster) *removal {
	r := &removal{version: fact.Version, listers: make(map[string][]Backend), present: make(map[string]bool)}
	for i := range rosters {
		r.present[rosters[i].node] = true
	}
	for _, list := range fs.keptLists { // their nodes are down
		if list.Source == 0 && slices.ContainsFunc(list.backends, func(b *Backend) bool { return b.ID == fact.Subject }) {
			r.wasListed = true
			for _, b := range list.backends {
				r.listers[list.Node] = append(r.listers[list.Node], *b)
			}
		}
	}
	return r
}

// hasReadItsFiles reports whether the roster is all that its node lists.
func (r *liveRoster) hasReadItsFiles() bool {
	return !r.undecided && !slices.ContainsFunc(r.sources, func(s state.SourceSummary) bool { return !s.Answered })
}

func (r *liveRoster) listsToo(b Backend) bool { return !b.Learned && r.lists(b.ID) }

// awaitsLister reports whether a node that learns no backends keeps one that no live peer lists. Such a node has a learned backend only
// from a command that a peer's file has ended. It keeps that while the peer is down, as during a rollout.
func (fs *fleetSync) awaitsLister(id string) bool {
	rosters := fs.liveRosters()
	if i := slices.IndexFunc(rosters, func(r liveRoster) bool { return r.lists(id) }); i >= 0 {
		fs.lastListers[id] = rosters[i].node
		return true
	}
	lister, isKnown := fs.lastListers[id]
	if isKnown && !slices.ContainsFunc(rosters, func(r liveRoster) bool { return r.node == lister && !r.undecided }) {
		return true
	}
	delete(fs.lastListers, id)
	return false
}
