package cluster

import (
	"cmp"
	"maps"
	"math"
	"slices"
	"time"
)

const (
	// A node notes every checkpointEvery how far it has heard each peer. Beats count that interval, so
	// the checkpoint before the last one stays on the near side of a pause of this process.
	checkpointEvery = 500 * time.Millisecond
	// checkpointMargin allows for the time that updates and digests are under way.
	checkpointMargin = 500 * time.Millisecond
	// maxDeparted bounds the departed peers whose repair history is kept. At the bound, the one that
	// was heard longest ago is forgotten, and is compared in whole if it returns.
	maxDeparted = 256
	// beginningOfTime is before every use of a location, also before the node's epoch.
	beginningOfTime time.Duration = math.MinInt64 / 2
)

// repairNeeds are the reasons for which a node may lack locations that one peer has.
type repairNeeds struct {
	firstLink   bool // the two processes have never compared their maps
	whole       bool // a limited repair has found that much is missing
	newBackends bool // there may be backends whose locations this node has never fetched
	// missed says that updates were lost from missedSince on.
	missed      bool
	missedSince time.Duration
}

// missedSince returns the need for the locations that were used at t or later.
func missedSince(t time.Duration) repairNeeds { return repairNeeds{missed: true, missedSince: t} }

// add makes n the union of both.
func (n *repairNeeds) add(other repairNeeds) {
	n.firstLink = n.firstLink || other.firstLink
	n.whole = n.whole || other.whole
	n.newBackends = n.newBackends || other.newBackends
	if other.missed && (!n.missed || other.missedSince < n.missedSince) {
		n.missed, n.missedSince = true, other.missedSince
	}
}

// remove clears what a repair is about to cover.
func (n *repairNeeds) remove(covered repairNeeds) {
	n.firstLink = n.firstLink && !covered.firstLink
	n.whole = n.whole && !covered.whole
	n.newBackends = n.newBackends && !covered.newBackends
	if covered.missed {
		n.missed, n.missedSince = false, 0
	}
}

// repairHistory is what a node keeps about one peer's process from one link to the next, so that
// the next repair is only about the time between them.
type repairHistory struct {
	boot   uint64
	linked bool // there has been a link; false for the zero history
	needs  repairNeeds
	// heard has the last two checkpoints, the older one first.
	heard [2]time.Duration
}

// markMissed records that updates have just been found missing.
func (h *repairHistory) markMissed() { h.needs.add(missedSince(h.heard[0] - checkpointMargin)) }

// beginLink records a new link to the process with that boot number.
func (h *repairHistory) beginLink(boot uint64, now time.Duration) {
	if h.linked && h.boot == boot {
		h.markMissed()
	} else {
		h.needs = repairNeeds{firstLink: true}
	}
	h.boot, h.linked = boot, true
	h.heard = [2]time.Duration{now, now}
}

// checkpoint records when a linked peer was last heard.
func (u *repairState) checkpoint(heard time.Duration) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.heard = [2]time.Duration{u.heard[1], heard}
}

// departedPeers has the repair histories of removed peers, by name. A node that is paused for some
// seconds counts as dead, and then returns with its map. admission.mu guards it.
type departedPeers map[string]repairHistory

// keep stores the history of a peer that is being removed.
func (d departedPeers) keep(p *Peer) {
	u := &p.repair
	u.mu.Lock()
	defer u.mu.Unlock()
	if !u.linked {
		return
	}
	if len(d) >= maxDeparted {
		delete(d, slices.MinFunc(slices.Sorted(maps.Keys(d)), func(a, b string) int { return cmp.Compare(d[a].heard[1], d[b].heard[1]) }))
	}
	u.abandonRound()
	d[p.name] = u.repairHistory
}

// restore gives a peer that has returned its history back.
func (d departedPeers) restore(p *Peer) {
	if h, ok := d[p.name]; ok {
		delete(d, p.name)
		p.repair.mu.Lock()
		defer p.repair.mu.Unlock()
		p.repair.repairHistory = h
	}
}
