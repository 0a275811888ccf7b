package fleetsync

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"

	"kvca/cluster"
	"kvca/cluster/link"
	"kvca/cluster/member"
	"kvca/cluster/wire"
	"kvca/state"
	"kvca/state/ring"
)

// Bounds on a peer's list of backends.
const (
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
	// Syncing says that it is ready only because its time ran out, and still lacks the cluster's
	// map.
	Syncing bool `json:"syncing,omitempty"`
	// Undecided says that the sender does not know its own backends yet, so that its list withdraws
	// none.
	Undecided bool `json:"undecided,omitempty"`

	Version  string            `json:"version,omitempty"`
	Settings map[string]string `json:"settings,omitempty"`
	Backends []Backend         `json:"backends"`
	// Sources are the sender's discovery sources, in the last part only.
	Sources []state.SourceSummary `json:"sources,omitempty"`
	// MoreSettings are in the last part only.
	MoreSettings map[string]string `json:"more_settings,omitempty"`
	// Removed are the backends that the sender's files list and a command has removed, in the last
	// part only.
	Removed []string `json:"removed,omitzero"`
}

// peerState is what the service keeps of a peer.
type peerState struct {
	// last is its last whole roster, or nil. It has the Backends of all parts, and never changes.
	last atomic.Pointer[rosterFrame]
	// partial collects the next one, on the peer's worker.
	partial []Backend
	// sentOver is the link over which this node's last roster was sent. It belongs to syncLoop.
	sentOver cluster.LinkID
}

// liveRoster is the last roster of a node that is linked or a live member.
type liveRoster struct {
	node      string
	peer      *cluster.Peer // nil for this node
	backends  []Backend
	sources   []state.SourceSummary
	undecided bool
	// removed is rosterFrame.Removed.
	removed []string
}

// ownRoster returns this node's, as it was last sent.
func (fs *Service) ownRoster() liveRoster {
	return liveRoster{node: fs.host.Node, backends: fs.sent.Backends, sources: fs.sent.Sources, undecided: fs.sent.Undecided, removed: fs.sent.Removed}
}

func (fs *Service) liveRosters() (rosters []liveRoster) {
	live := fs.host.LiveMembers()
	for _, p := range fs.host.Peers() {
		isLive := p.Linked() || slices.ContainsFunc(live, func(m member.Member) bool { return m.Name == p.Name() })
		if r := fs.peerOf(p).last.Load(); r != nil && isLive {
			rosters = append(rosters, liveRoster{p.Name(), p, r.Backends, r.Sources, r.Undecided, r.Removed})
		}
	}
	return rosters
}

// rosterOf returns a member's backends, nil until it has sent them.
func (fs *Service) rosterOf(name string) []Backend {
	if r := fs.lastRoster(name); r != nil {
		return r.Backends
	}
	return nil
}

// lastRoster returns a member's last whole roster, or nil.
func (fs *Service) lastRoster(name string) *rosterFrame {
	if p := fs.peerOf(fs.host.Peer(name)); p != nil {
		return p.last.Load()
	}
	return nil
}

// sendRoster sends this node's roster if it has changed, and over every new link.
func (fs *Service) sendRoster() {
	r := fs.newRoster()
	isSame := r.equals(&fs.sent)
	fs.sent = r
	for _, p := range fs.host.Peers() {
		peer := fs.peerOf(p)
		l, hasFacts := p.Link() // a peer that has the roster must have the facts too
		if !hasFacts || isSame && peer.sentOver == l {
			continue
		}
		peer.sentOver = l
		if !r.sendTo(p) {
			peer.sentOver = cluster.LinkID{}
		}
	}
}

// newRoster describes this node as it is now.
func (fs *Service) newRoster() rosterFrame {
	isStarting := fs.host.IsStarting()
	r := rosterFrame{Version: fs.cfg.Version}
	r.Backends, r.Sources = fs.sources.readBackends(fs.cfg.Fleet)
	markKept(r.Backends, fs.lists.kept)
	for i := range r.Backends {
		r.Backends[i].IsAdded = fs.added[r.Backends[i].ID]
	}
	r.Removed = fs.removedFromFiles()
	fs.hasDecided = fs.hasDecided || knowsItsBackends(r.Backends, r.Sources, fs.orders.changes())
	r.Undecided = isStarting || !fs.hasDecided
	isReady, isSynced := fs.host.Readiness()
	r.Ready = isReady && !fs.lacksBackends.Load()
	r.Syncing = r.Ready && !isSynced
	r.Settings, r.MoreSettings = fs.Settings.own()
	return r
}

func (r *rosterFrame) equals(other *rosterFrame) bool {
	return r.Ready == other.Ready && r.Syncing == other.Syncing && r.Undecided == other.Undecided &&
		maps.Equal(r.Settings, other.Settings) && maps.Equal(r.MoreSettings, other.MoreSettings) && slices.Equal(r.Removed, other.Removed) &&
		slices.EqualFunc(r.Backends, other.Backends, sameBackend) && slices.EqualFunc(r.Sources, other.Sources, sameSource)
}

// sendTo sends a whole roster in parts, and reports whether the link has taken all.
func (r *rosterFrame) sendTo(p *cluster.Peer) bool {
	rest := r.Backends
	for first := true; first || len(rest) > 0; first = false {
		n := min(len(rest), rosterPart)
		frame := rosterFrame{
			First: first, Last: n == len(rest), Ready: r.Ready, Syncing: r.Syncing, Undecided: r.Undecided,
			Version: r.Version, Settings: r.Settings, Backends: rest[:n],
		}
		if frame.Last {
			frame.Sources = r.Sources
			frame.MoreSettings = r.MoreSettings
			frame.Removed = append([]string{}, r.Removed...)
		}
		b, err := json.Marshal(frame)
		if err != nil || !p.Send(link.Deltas, wire.Roster, b) {
			return false
		}
		rest = rest[n:]
	}
	return true
}

// handleRoster collects a part of a peer's roster, skipping invalid backends. It passes a whole one
// on to the core.
func (fs *Service) handleRoster(p *cluster.Peer, kind byte, body []byte) {
	var f rosterFrame
	if err := json.Unmarshal(body, &f); err != nil {
		p.Malformed(kind)
		return
	}
	peer := fs.peerOf(p)
	if f.First {
		peer.partial = nil
	}
	fit := slices.DeleteFunc(f.Backends, func(b Backend) bool {
		return state.CheckBackendID(b.ID) != nil || len(b.ID)+len(b.URL)+len(b.Instance)+len(b.KeptFrom.Node) > maxRosterName
	})
	if len(fit) < len(f.Backends) {
		p.Malformed(kind)
	}
	peer.partial = append(peer.partial, fit[:min(len(fit), wire.MaxRoster-len(peer.partial))]...)
	if !f.Last {
		return
	}
	f.Backends = peer.partial
	peer.partial = nil
	f.Version = f.Version[:min(len(f.Version), maxVersion)]
	f.Sources = boundSources(f.Sources)
	f.Removed = f.Removed[:min(len(f.Removed), wire.MaxRoster)]
	if f.Settings[KeysSetting] != "" {
		fs.host.NoteKeysRequired() // before any of its backends is learned
	}
	peer.last.Store(&f)
	fs.FleetChanged()
	described := cluster.Description{IsReady: f.Ready, IsSyncing: f.Syncing}
	for _, b := range f.Backends {
		described.Keys = append(described.Keys, ring.Key(b.ID))
	}
	fs.host.Describe(p, described)
}

// otherURLs describes the backends that have one ID and different URLs here and at a peer.
func (r *rosterFrame) otherURLs(own map[string]string) []string {
	var ids []string
	for _, b := range r.Backends {
		if url, known := own[b.ID]; known && url != b.URL {
			ids = append(ids, b.ID)
		}
	}
	switch len(ids) {
	case 0:
		return nil
	case 1:
		return []string{fmt.Sprintf("backend %s has another URL", ids[0])}
	}
	return []string{fmt.Sprintf("backend %s and %d more have other URLs", ids[0], len(ids)-1)}
}
