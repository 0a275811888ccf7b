package fleetsync

import (
	"cmp"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"kvca/cluster"
	"kvca/cluster/member"
	"kvca/cluster/wire"
	"kvca/state"
)

// lists decides which learned backends stay when the node that has listed them is gone, or does not
// know its backends yet.
//
// Say gw-1 lists a and b, and gw-2 has learned them:
//
//   - gw-1 dies. gw-2 keeps its list, and marks a and b in its own roster as kept from gw-1. A new
//     gw-3 learns them from there.
//   - gw-1 starts again, and its discovery fails, or none of the engines that it lists works. That
//     withdraws nothing: a and b stay.
//   - Any live node lists a and c. It describes the same fleet, so the kept list ends and b goes.
//   - A live node lists only d. It may have other engines altogether, so a and b stay, and status
//     says that they have no live source.
//
// Nodes may keep different versions of a list, as after a partition. Every node uses the version
// whose node was seen most recently.
type lists struct {
	now  func() time.Duration
	live []backendList // of the live peers, at the last pass
	kept []backendList // see keepLists
	// unlisted has the learned backends that no live peer lists. Any goroutine may read it.
	unlisted atomic.Pointer[[]UnlistedBackends]
}

// ListOrigin names a list of backends whose node is gone.
type ListOrigin struct {
	// Node has listed the backends. Source is the key of its discovery source, or 0 for its
	// settings.
	Node   string `json:"node"`
	Source uint64 `json:"source,omitempty"`
	// HeardAt is when the node was last seen, in Unix milliseconds.
	HeardAt int64 `json:"heard_at"`
	// IsUnproven says that the node was still starting, or that none of its engines had worked.
	// Such a list replaces only its like.
	IsUnproven bool `json:"unproven,omitempty"`
}

// backendList is what one node has from its settings, or from one discovery source.
type backendList struct {
	ListOrigin
	backends []*Backend    // in a roster, which never changes
	peer     *cluster.Peer // nil unless the list is a live peer's
}

// maxKeptLists bounds the kept lists. wire.MaxRoster bounds their backends together. The oldest
// lists go first.
const maxKeptLists = 1024

// isListed reports whether a roster has a backend from its node's settings or discovery. Every node
// has one that an operator has added, so that says nothing of the node's own list. changes are the
// operators' additions and removals.
func isListed(b *Backend, changes map[string]member.Fact) bool {
	return !b.Learned && !b.IsAdded && changes[b.ID].Text == ""
}

// knowsItsBackends reports whether a node has a listed backend that is not down. A node that lists
// none knows that once a discovery source has answered, as when the engines are scaled to zero.
func knowsItsBackends(backends []Backend, sources []state.SourceSummary, changes map[string]member.Fact) bool {
	listsAny := false
	for i := range backends {
		if b := &backends[i]; isListed(b, changes) {
			if b.Health != "unhealthy" && b.Health != "starting" {
				return true
			}
			listsAny = true
		}
	}
	return !listsAny && slices.ContainsFunc(sources, func(s state.SourceSummary) bool { return s.Answered })
}

// groupBackends sorts backends into lists. It skips those for which originOf returns no node.
func groupBackends(backends []Backend, originOf func(*Backend) ListOrigin) (lists []backendList) {
	index := make(map[ListOrigin]int)
	for i := range backends {
		origin := originOf(&backends[i])
		if origin.Node == "" {
			continue
		}
		if _, known := index[origin]; !known {
			index[origin] = len(lists)
			lists = append(lists, backendList{ListOrigin: origin})
		}
		list := &lists[index[origin]]
		list.backends = append(list.backends, &backends[i])
	}
	return lists
}

// ownLists returns the lists that the roster's node has from its settings and its discovery
// sources.
func (r *liveRoster) ownLists(changes map[string]member.Fact) []backendList {
	lists := groupBackends(r.backends, func(b *Backend) ListOrigin {
		if !isListed(b, changes) {
			return ListOrigin{}
		}
		return ListOrigin{Node: r.node, Source: b.Source, IsUnproven: r.undecided}
	})
	for i := range lists {
		lists[i].peer = r.peer
	}
	return lists
}

// update sets live and kept, and reports whether the kept lists have changed.
func (l *lists) update(own liveRoster, rosters []liveRoster, changes map[string]member.Fact) (hasChanged bool) {
	candidates := slices.Clone(l.kept)
	for _, list := range l.live { // most of these are still live, and so replace themselves
		list.HeardAt = time.Now().Add(-list.peer.Silence(l.now())).UnixMilli()
		list.peer = nil
		candidates = append(candidates, list)
	}
	proven, unproven := newKnownLists(), newKnownLists()
	l.live = nil
	for _, r := range append(slices.Clip(rosters), own) {
		if r.peer != nil {
			candidates = append(candidates, groupBackends(r.backends, func(b *Backend) ListOrigin { return b.KeptFrom })...)
		}
		lists := r.ownLists(changes)
		if !r.undecided {
			proven.addNode(&r, lists, changes)
		} else if len(lists) > 0 {
			unproven.addNode(&r, lists, changes)
		}
		if r.peer != nil {
			l.live = append(l.live, lists...)
		}
	}
	candidates = slices.DeleteFunc(candidates, func(list backendList) bool { return list.IsUnproven && unproven.replaces(&list) })
	kept := keepLists(candidates, proven)
	hasChanged = !slices.EqualFunc(kept, l.kept, func(a, b backendList) bool { return a.ListOrigin == b.ListOrigin })
	l.kept = kept
	return hasChanged
}

// keepLists returns the candidates that neither a live node nor a newer candidate replaces. It adds
// them to known.
func keepLists(candidates []backendList, known *knownLists) (kept []backendList) {
	candidates = slices.DeleteFunc(candidates, func(list backendList) bool { return known.replaces(&list) })
	slices.SortStableFunc(candidates, func(a, b backendList) int {
		switch {
		case a.IsUnproven && !b.IsUnproven:
			return 1
		case b.IsUnproven && !a.IsUnproven:
			return -1
		}
		return cmp.Or(cmp.Compare(b.HeardAt, a.HeardAt), cmp.Compare(a.Node, b.Node), cmp.Compare(a.Source, b.Source),
			cmp.Compare(len(b.backends), len(a.backends)))
	})
	backends := 0
	for _, list := range candidates {
		if known.replaces(&list) || len(kept) == maxKeptLists || backends+len(list.backends) > wire.MaxRoster {
			continue
		}
		known.addList(&list, nil)
		kept = append(kept, list)
		backends += len(list.backends)
	}
	return kept
}

// knownLists summarizes the valid lists, to decide whether they replace another list.
type knownLists struct {
	backends map[string]bool
	lists    map[ListOrigin]bool // without HeardAt
	// answered has the keys of the discovery sources whose answer is known.
	answered map[uint64]bool
	// sourcesOf has the discovery sources of each live node that knows its backends.
	sourcesOf map[string][]state.SourceSummary
}

func newKnownLists() *knownLists {
	return &knownLists{
		backends: make(map[string]bool), lists: make(map[ListOrigin]bool),
		answered: make(map[uint64]bool), sourcesOf: make(map[string][]state.SourceSummary),
	}
}

func (k *knownLists) addNode(r *liveRoster, lists []backendList, changes map[string]member.Fact) {
	k.sourcesOf[r.node] = r.sources
	for _, s := range r.sources {
		k.answered[s.Key] = k.answered[s.Key] || s.Answered
	}
	for i := range lists {
		k.addList(&lists[i], changes)
	}
}

// addList skips the backends that an operator has ever added. A running node keeps such a backend
// as its own, even if it lists no other.
func (k *knownLists) addList(list *backendList, changes map[string]member.Fact) {
	k.lists[ListOrigin{Node: list.Node, Source: list.Source}] = true
	if list.Source != 0 {
		k.answered[list.Source] = true
	}
	for _, b := range list.backends {
		if changes[b.ID].Value == 0 {
			k.backends[b.ID] = true
		}
	}
}

// replaces reports whether a known list describes the same engines as this one, or the list's own
// node has given it up.
func (k *knownLists) replaces(list *backendList) bool {
	sources, isLive := k.sourcesOf[list.Node]
	isGivenUp := isLive && !slices.ContainsFunc(sources, func(s state.SourceSummary) bool { return s.Key == list.Source })
	return isGivenUp || k.answered[list.Source] || k.lists[ListOrigin{Node: list.Node, Source: list.Source}] ||
		slices.ContainsFunc(list.backends, func(b *Backend) bool { return k.backends[b.ID] })
}

// addKept adds the kept backends to those that live peers list. Only an operator's drain holds for
// them, since no source could end another.
func (l *lists) addKept(given map[string]Backend, drains map[string]member.Fact) {
	for _, list := range l.kept {
		for _, listed := range list.backends {
			if _, isLive := given[listed.ID]; isLive {
				continue
			}
			b := *listed
			b.KeptFrom = list.ListOrigin
			b.Health = ""
			b.PodNotReady = false
			if drains[b.ID].Value != 0 {
				b.Health = healthDraining
			}
			given[b.ID] = b
		}
	}
}

// markKept sets KeptFrom in this node's learned backends that it has from a kept list.
func markKept(own []Backend, kept []backendList) {
	origins := make(map[string]ListOrigin)
	for _, list := range kept {
		for _, b := range list.backends {
			origins[b.ID] = list.ListOrigin
		}
	}
	for i := range own {
		if own[i].Learned {
			own[i].KeptFrom = origins[own[i].ID]
		}
	}
}

// UnlistedBackends are learned backends that no live node lists.
type UnlistedBackends struct {
	// Node is the last node that listed them. Since is when that node was last seen.
	Node  string
	Since time.Time
	// IDs are sorted.
	IDs []string
}

// noteUnlisted stores what Service.Unlisted returns. given comes from readRosters.
func (l *lists) noteUnlisted(own []Backend, given map[string]Backend) {
	byNode := make(map[string]UnlistedBackends)
	for _, b := range own {
		if origin := given[b.ID].KeptFrom; b.Learned && origin.Node != "" {
			ids := append(byNode[origin.Node].IDs, b.ID)
			byNode[origin.Node] = UnlistedBackends{Node: origin.Node, Since: time.UnixMilli(origin.HeardAt), IDs: ids}
		}
	}
	list := slices.SortedFunc(maps.Values(byNode), func(a, b UnlistedBackends) int { return cmp.Compare(a.Node, b.Node) })
	for _, unlisted := range list {
		slices.Sort(unlisted.IDs)
	}
	l.unlisted.Store(&list)
}
