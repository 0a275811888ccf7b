package cluster

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"kvca/cluster/member"
)

const (
	// readyAfter bounds how long a new node waits for its initial sync.
	readyAfter = 5 * time.Second
	// syncedAfter is when a node whose initial sync never ends offers its map to new nodes all the
	// same. Its own traffic has taught it the current conversations by then.
	syncedAfter = time.Minute
)

// readiness decides when a new node has enough of its peers' state to serve. A node that has the
// cluster's map is a source: other new nodes can be ready once they have copied it. They copy it by
// repairs, which fetch the locations of the block map that a node lacks.
type readiness struct {
	*shared
	started  time.Duration
	ready    atomic.Bool
	synced   atomic.Bool   // the node is a source; it may be ready before that
	progress chan struct{} // wakes awaitSync
}

// awaitSync marks the node ready once it is synced or readyAfter has passed, and returns when it is
// synced or syncedAfter has passed.
func (r *readiness) awaitSync(ctx context.Context) {
	if r.awaitSynced(ctx, readyAfter) {
		for _, s := range r.services {
			notify(s.BeforeReady, ctx) // a balancer's first request must find the drains in force
		}
		r.becomeSynced()
		r.becomeReady("the initial sync is complete")
		return
	}
	if ctx.Err() != nil {
		return
	}
	r.becomeReady("the initial sync timed out")
	if r.awaitSynced(ctx, syncedAfter-readyAfter) {
		r.cfg.Logger.Info("the initial sync is complete", "locations", r.cfg.Map.Stats().Locations,
			"after", (r.cfg.Now() - r.started).Round(time.Millisecond))
	}
	r.becomeSynced()
}

// awaitSynced reports whether isSynced comes true within the limit, and before ctx ends.
func (r *readiness) awaitSynced(ctx context.Context, limit time.Duration) bool {
	timeout := time.NewTimer(limit)
	defer timeout.Stop()
	// joined is closed after the first round of attempts to join, and fleetKnown once this node's
	// first backends are open. Before fleetKnown is closed, the node can't have their locations.
	joined, fleetKnown := r.members.Joined(), r.cfg.FleetKnown
	for fleetKnown != nil || !r.isSynced() {
		select {
		case <-ctx.Done():
			return false
		case <-timeout.C:
			return false
		case <-joined:
			joined = nil
		case <-fleetKnown:
			fleetKnown = nil
		case <-r.progress:
		}
	}
	return true
}

// isSynced reports whether the node has all that a source has, or all that every peer has. A peer
// that is starting too proves nothing by itself: its map may be empty.
func (r *readiness) isSynced() bool {
	askedAll := isClosed(r.members.Joined())
	live := r.activePeers() // the view may lag behind membership
	if len(live) > 0 && r.services.holdSync() {
		return false
	}
	askedSource := false
	for _, m := range live {
		progress, shares := r.progressWith(m.Name)
		if progress.source && progress.outstanding.newBackends {
			return false // it may have a backend that the other sources lack
		}
		// A peer has been asked once its list of backends has come (described), and no repair from
		// it is due or under way.
		asked := progress.described && progress.outstanding == repairNeeds{}
		askedAll = askedAll && (asked || !shares)
		askedSource = askedSource || asked && progress.source
	}
	return askedSource || askedAll
}

// awaitsSource reports whether the node is not ready, and some peer is a source or may turn out to
// be one. Asking the others would then only delay the snapshot.
func (r *readiness) awaitsSource() bool {
	if r.ready.Load() || r.synced.Load() {
		return false
	}
	return slices.ContainsFunc(r.activePeers(), func(m member.Member) bool {
		progress, shares := r.progressWith(m.Name)
		return shares && (progress.source || !progress.described)
	})
}

// progressWith returns how far the repairs from a member are: nowhere, if it has no link. shares is
// false if its block hashes are known to be incompatible.
func (r *readiness) progressWith(name string) (progress repairProgress, shares bool) {
	p := r.peers.get(name)
	if p == nil {
		return progress, true
	}
	l := p.connected()
	if l == nil || !r.shares(l) {
		return progress, l == nil
	}
	return p.repair.progress(), true
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// becomeSynced makes the node a source.
func (r *readiness) becomeSynced() {
	r.synced.Store(true)
	r.services.changed()
}

// activePeers returns the other live members that are not Waiting, or none while this node is. A
// member is Waiting if the cluster is full without it.
func (s *shared) activePeers() (list []member.Member) {
	for _, m := range s.members.Members() {
		switch {
		case m.Name == s.cfg.Node && m.Waiting:
			return nil
		case m.Name != s.cfg.Node && m.State.Live() && !m.Waiting:
			list = append(list, m)
		}
	}
	return list
}

func (r *readiness) becomeReady(why string) {
	r.ready.Store(true)
	r.services.changed()
	if len(r.activePeers()) == 0 {
		message := "serving without peers until another node joins"
		if slices.ContainsFunc(r.members.Members(), func(m member.Member) bool { return m.Name == r.cfg.Node && m.Waiting }) {
			message = "serving without peers: the cluster is full"
		}
		r.cfg.Logger.Info(message, "after", (r.cfg.Now() - r.started).Round(time.Millisecond))
		return
	}
	r.cfg.Logger.Info("in the cluster", "members", len(r.activePeers())+1, "locations", r.cfg.Map.Stats().Locations, "because", why, "after", (r.cfg.Now() - r.started).Round(time.Millisecond))
}
