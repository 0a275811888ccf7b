package fleetsync

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"

	"kvca/cluster/member"
	"kvca/state"
)

// Added publishes a backend that an operator added, so that every node adds it. It fails without
// effect if the description is too long for a fact.
func (fs *Service) Added(b Backend) error {
	b.Health, b.PodNotReady, b.Learned = "", false, false
	b.OverrulesFiles = fs.isInAnyFiles(b.ID)
	text, err := json.Marshal(b)
	if err != nil {
		return fmt.Errorf("publish backend %s: %w", b.ID, err)
	}
	if len(text) > member.MaxFactText {
		return fmt.Errorf("publish backend %s: its URL and models take %d bytes, at most %d fit: add it on each node", b.ID, len(text), member.MaxFactText)
	}
	fs.orders.publishFleetChange(b.ID, string(text), true)
	return nil
}

// Removed publishes that an operator removed a backend, so that every node removes it.
func (fs *Service) Removed(id string) {
	text := ""
	if added, isAddition := addedBy(fs.orders.changes()[id]); isAddition && !added.OverrulesFiles {
		text = neverListed
	}
	fs.orders.publishFleetChange(id, text, false)
}

// Drained publishes that an operator drained or undrained a backend.
func (fs *Service) Drained(id string, on bool) { fs.orders.publishDrain(id, on) }

// EndRemoval publishes that a backend which an operator removed has come back, so that later nodes
// keep it. It also ends the backend's drain. It does nothing for a backend that is not removed.
func (fs *Service) EndRemoval(id string) {
	if fs.orders.removed(id) {
		fs.host.Logger.Info("a backend that an operator removed is listed again", "backend", id)
		fs.orders.publishFleetChange(id, "", true)
	}
}

// EndAddition publishes that the nodes' own settings have taken over a backend that an operator
// added, so that later nodes no longer add it. Running nodes keep it while any node lists it. It
// does nothing for another backend.
func (fs *Service) EndAddition(id string) {
	if fact := fs.orders.changes()[id]; fact.Value != 0 && fact.Text != "" {
		fs.orders.endChange(fact)
	}
}

// RemovalEnded reports whether the last change to a backend was EndRemoval or EndAddition, on any
// node.
func (fs *Service) RemovalEnded(id string) bool {
	fs.orders.mu.Lock()
	defer fs.orders.mu.Unlock()
	return cancelsChange(fs.orders.fleet[id])
}

// SetListed sets the backends that this node's flags and files list, whether a command has removed
// them or not.
func (fs *Service) SetListed(list []Backend) {
	listed := make(map[string]Backend, len(list))
	for _, b := range list {
		listed[b.ID] = b
	}
	if before := fs.listed.Swap(&listed); before == nil || !maps.EqualFunc(*before, listed, sameBackend) {
		fs.FleetChanged()
	}
}

// inFiles returns a backend as this node's files list it.
func (fs *Service) inFiles(id string) (b Backend, isListed bool) {
	if listed := fs.listed.Load(); listed != nil {
		b, isListed = (*listed)[id]
	}
	return b, isListed
}

// neverListed is the Text of a removal whose backend came from a command alone. The files agree
// with such a removal from the start.
const neverListed = "never listed"

// addedBy returns the backend that a fact adds.
func addedBy(fact member.Fact) (b Backend, isAddition bool) {
	return b, fact.Value != 0 && json.Unmarshal([]byte(fact.Text), &b) == nil
}

// isInAnyFiles reports whether this node or a peer lists a backend. Any goroutine may call it.
func (fs *Service) isInAnyFiles(id string) bool {
	_, isListed := fs.inFiles(id)
	return isListed || slices.ContainsFunc(fs.liveRosters(), func(r liveRoster) bool { return r.lists(id) })
}

// lists reports whether the roster's node has a backend from its files or its discovery, even if a
// command has removed it.
func (r *liveRoster) lists(id string) bool {
	return slices.Contains(r.removed, id) || slices.ContainsFunc(r.backends, func(b Backend) bool { return b.ID == id && !b.Learned && !b.IsAdded })
}

// filesAgree reports whether this node's files list the backend that a fact adds. The URL is
// enough, unless the command was given to overrule the files' settings.
func (fs *Service) filesAgree(fact member.Fact) bool {
	added, isAddition := addedBy(fact)
	listed, isListed := fs.inFiles(fact.Subject)
	if !isAddition || !isListed {
		return false
	}
	if added.OverrulesFiles {
		return !backendDiffers(&listed, fact.Text)
	}
	return fs.cfg.Fleet.IsSameServer(added.URL, listed.URL)
}

// leaveToFiles is for a backend that no command overrules.
func (fs *Service) leaveToFiles(id string) {
	_, isListed := fs.inFiles(id)
	if isListed || fs.added[id] {
		if err := fs.cfg.Fleet.ApplyFiles(id); err != nil {
			fs.host.Logger.Warn("cannot apply the files' version of a backend", "backend", id, "error", err)
		}
		state.Wake(fs.changed)
	}
	delete(fs.added, id)
}

// removedFromFiles returns the backends that this node's files list and a command has removed,
// sorted.
func (fs *Service) removedFromFiles() (ids []string) {
	for id, fact := range fs.orders.changes() {
		if _, isListed := fs.inFiles(id); isListed && fact.Value == 0 {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}

// endCommands ends the commands with which the files agree. A starting node ends none, since its
// peers may lack its roster.
func (fs *Service) endCommands() {
	changes := fs.orders.changes()
	maps.DeleteFunc(fs.removals, func(id string, r *removal) bool { return changes[id].Version != r.version })
	if len(changes) == 0 {
		return
	}
	rosters := append(fs.liveRosters(), fs.ownRoster())
	for id, fact := range changes {
		isOver := fs.filesAgree(fact) || fact.Value == 0 && fs.isRemovalOver(fact, rosters)
		if isOver && !fs.host.IsStarting() {
			fs.host.Logger.Info("an admin command no longer applies, so the configuration files decide about the backend", "backend", id)
			fs.orders.endChange(fact)
		}
	}
}

// removal is what a node has seen of the files that list a removed backend.
type removal struct {
	version uint64 // of its fact
	// listers has the other backends of each node that has listed it, and is not known to have
	// stopped.
	listers   map[string][]Backend
	wasListed bool
	// present are the nodes that were live when this node learned of the removal. None of them is
	// another's successor.
	present map[string]bool
}

// isRemovalOver reports whether all files that listed a removed backend have stopped. A node that
// is down may return with its file, so it counts until it is back, or a node with a new name lists
// one of its other backends.
func (fs *Service) isRemovalOver(fact member.Fact, rosters []liveRoster) bool {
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

func (fs *Service) newRemoval(fact member.Fact, rosters []liveRoster) *removal {
	r := &removal{version: fact.Version, listers: make(map[string][]Backend), present: make(map[string]bool)}
	for i := range rosters {
		r.present[rosters[i].node] = true
	}
	for _, list := range fs.lists.kept { // their nodes are down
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

// awaitsLister reports whether a node that learns no backends keeps one that no live peer lists.
// Such a node has a learned backend only from a command that a peer's file has ended. It keeps that
// while the peer is down, as during a rollout.
func (fs *Service) awaitsLister(id string) bool {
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

// cancelsChange reports whether a fact only cancels an operator's earlier removal
// (Service.EndRemoval) or addition (Service.EndAddition). It has the form of an addition without a
// description, for which no release of KVCA adds a backend.
func cancelsChange(fact member.Fact) bool { return fact.Value != 0 && fact.Text == "" }

// applyChanges applies each addition and removal by operators once, so later local changes are
// kept. applied has the fact that was last applied for each backend, and is updated here.
func (fs *Service) applyChanges(applied map[string]member.Fact) {
	present := make(map[string]Backend)
	for _, b := range fs.sent.Backends {
		present[b.ID] = b
	}
	changes := fs.orders.changes()
	maps.DeleteFunc(applied, func(id string, _ member.Fact) bool { _, known := changes[id]; return !known })
	maps.DeleteFunc(fs.added, func(id string, _ bool) bool { _, known := changes[id]; return !known })
	for id, fact := range changes {
		b, there := present[id]
		// A backend with a Source comes from this node's service discovery. A starting node may
		// discover it after it has applied the removal, so the removal applies again.
		rediscovered := fact.Value == 0 && b.Source != 0
		if last := applied[id]; last.Version == fact.Version && last.Origin == fact.Origin && !rediscovered {
			continue
		}
		applied[id] = fact
		_, isListed := fs.inFiles(id)
		switch {
		case cancelsChange(fact), fs.filesAgree(fact), fact.Text == neverListed && isListed:
			fs.leaveToFiles(id)
		case fact.Value == 0:
			delete(fs.added, id)
			if there {
				fs.applyRemoval(b)
			}
		default:
			fs.added[id] = true
			state.Wake(fs.changed) // the roster tells of that
			if there && backendDiffers(&b, fact.Text) {
				fs.applyRemoval(b)
				there = false
			}
			if !there {
				fs.applyAddition(id, fact.Text)
			}
		}
	}
}

// applyRemoval uses Fleet.Drop, which takes away a backend of any origin, also one from this node's
// own configuration.
func (fs *Service) applyRemoval(b Backend) {
	fs.host.Logger.Warn("backend removed or replaced through a node's admin API", "backend", b.ID, "url", b.URL)
	if err := fs.cfg.Fleet.Drop(b.ID); err != nil {
		fs.host.Logger.Warn("cannot remove a backend that was removed at a peer", "backend", b.ID, "error", err)
	}
}

func (fs *Service) applyAddition(id, text string) {
	var b Backend
	err := json.Unmarshal([]byte(text), &b)
	if err == nil && b.ID != id {
		err = fmt.Errorf("it calls itself %q", b.ID)
	}
	if err == nil {
		b.Health, b.PodNotReady, b.Learned = "", false, false
		err = fs.cfg.Fleet.Add(b)
	}
	if err != nil {
		fs.host.Logger.Warn("cannot add a backend that was added at a peer", "backend", id, "error", err)
	}
}

// backendDiffers reports whether the backend that a fact's text describes differs from the local
// one with its id. If so, this node missed a removal in between.
func backendDiffers(b *Backend, text string) bool {
	var added Backend
	if json.Unmarshal([]byte(text), &added) != nil {
		return false
	}
	added.Events = b.Events // Fleet.Backends leaves them out
	// The admin API has no TLS settings, so a node's file may add them.
	added.ServerName = b.ServerName
	added.InsecureSkipVerify = b.InsecureSkipVerify
	return !sameSettings(added, *b)
}
