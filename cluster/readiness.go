package cluster

import (
	"context"
	"sync/atomic"
	"time"

	"kvca/cluster/member"
	"kvca/state"
)

// readyAfter bounds how long a new node waits for its initial sync.
const readyAfter = 5 * time.Second

// readiness decides when a new node has enough of its peers' state to serve.
type readiness struct {
	*shared
	started       time.Duration
	ready         atomic.Bool
	hasBackends   atomic.Bool   // a peer's backends have been learned
	lacksBackends atomic.Bool   // see Cluster.SetLacksBackends
	progress      chan struct{} // wakes awaitSync
}

// awaitSync marks the node ready once it has synced with one peer, has no peers, or readyAfter has
// passed.
func (r *readiness) awaitSync(ctx context.Context) {
	limit := time.NewTimer(readyAfter)
	defer limit.Stop()
	joined := r.members.Joined()
	for {
		select {
		case <-ctx.Done():
			return
		case <-limit.C:
			r.becomeReady("the initial sync timed out")
			return
		case <-joined:
			joined = nil
		case <-r.progress:
		}
		if joined == nil && r.isSynced() {
			r.becomeReady("the initial sync is complete")
			return
		}
	}
}

func (r *readiness) isSynced() bool {
	live := r.activePeers() // the view may lag behind membership
	if len(live) == 0 {
		return true
	}
	if r.cfg.LearnBackends && !r.hasBackends.Load() {
		return false
	}
	strangers := 0 // peers with incompatible block hashes
	for _, m := range live {
		p := r.peers.get(m.Name)
		if p == nil {
			continue
		}
		if l := p.connected(); l != nil && !r.shares(l) {
			strangers++
		} else if p.repair.complete() {
			return true
		}
	}
	return strangers == len(live)
}

// activePeers returns the other active members, or none while this node is waiting.
func (r *readiness) activePeers() (list []member.Member) {
	for _, m := range r.members.Members() {
		switch {
		case m.Name == r.cfg.Node && m.Waiting:
			return nil
		case m.Name != r.cfg.Node && m.State.Live() && !m.Waiting:
			list = append(list, m)
		}
	}
	return list
}

func (r *readiness) becomeReady(why string) {
	r.ready.Store(true)
	state.Wake(r.fleetChanged)
	if len(r.activePeers()) == 0 {
		r.cfg.Logger.Info("serving without peers: no peer is known, or the cluster is full", "after", (r.cfg.Now() - r.started).Round(time.Millisecond))
		return
	}
	r.cfg.Logger.Info("in the cluster", "members", len(r.activePeers())+1, "locations", r.cfg.Map.Stats().Locations, "because", why, "after", (r.cfg.Now() - r.started).Round(time.Millisecond))
}

// Ready reports whether the initial sync has finished or timed out.
func (c *Cluster) Ready() bool { return c.readiness.ready.Load() }
