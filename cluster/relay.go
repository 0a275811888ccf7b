package cluster

import (
	"slices"
	"sync"
	"time"

	"kvca/cluster/link"
	"kvca/cluster/wire"
	"kvca/state"
)

// If each node sends its updates to all others, the writes and wake-ups grow with the square of the
// nodes. So in a large cluster one node, the relay, takes the updates of all and passes them on
// with its own flush. It keeps offering that while it reaches every member. A node without a
// current offer sends to all peers itself, so none depends on the relay.
const (
	// minRelayNodes is the size of cluster from which the second hop pays.
	minRelayNodes = 6
	// relayKey is the key whose owner is the relay.
	relayKey = 0
	// An offer is sent every offerEvery and is valid for offerTTL, which bounds how long a hanging
	// relay delays updates.
	offerEvery = 200 * time.Millisecond
	offerTTL   = 500 * time.Millisecond
	// The relay pauses between flushes for relayPausePerNode times the nodes, at most maxRelayPause.
	// That is less than an engine takes to answer, so peers know a turn before the next one comes.
	relayPausePerNode = time.Millisecond
	maxRelayPause     = 20 * time.Millisecond
)

// relayRoute is the way that this node's updates take.
type relayRoute struct {
	mu          sync.Mutex
	offeredBy   *Peer
	members     uint64 // View.Sum of the offer
	expires     time.Duration
	bypassUntil time.Duration // see Host.BypassRelay
	used        *Peer         // by the last flush; nil for none
	// recent are the updates that went to the relay since its last offer, and older those between
	// its last two. They are sent again if it fails.
	older, recent updateQueue
}

// choose returns the relay for a flush, or nil to send to all peers. If that has changed, it also
// returns the updates that the former relay may have lost.
func (r *relayRoute) choose(v *View, now time.Duration) (relay *Peer, changed bool, resend []update) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if relay = r.usable(v, now); relay == r.used {
		return relay, false, nil
	}
	r.used = relay
	resend = slices.Concat(r.older.take(), r.recent.take())
	// After a long pause of this node they would renew locations that are old.
	return relay, true, slices.DeleteFunc(resend, func(u update) bool { return now-u.since > lease })
}

// usable returns the relay whose offer holds, or nil. The caller holds mu.
func (r *relayRoute) usable(v *View, now time.Duration) *Peer {
	if now >= r.expires || now < r.bypassUntil || r.members != v.Sum || !r.offeredBy.Linked() {
		return nil
	}
	return r.offeredBy
}

// failed reports whether the relay of the last flush can't be used any more.
func (r *relayRoute) failed(v *View, now time.Duration) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.used != nil && r.used != r.usable(v, now)
}

// recordSent remembers an update for the relay. If the link has refused it, the offer ends.
func (r *relayRoute) recordSent(u update, accepted bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.recent.add(u) || !accepted {
		r.expires = 0
	}
}

// isRelay reports whether this node is the relay of its cluster.
func (v *View) isRelay() bool { return v.Size() >= minRelayNodes && v.ring.Index(relayKey) == v.self }

// offerRelay sends an offer to all members, if this node is the relay and shares locations with all
// of them. Versions that know no relay hash prompts otherwise, so they never get its frames.
func (c *Cluster) offerRelay(wantsLoads bool) {
	v := c.owners.view.Load()
	if !v.isRelay() {
		return
	}
	offer := wire.RelayTerms{Members: v.Sum, WantsLoads: wantsLoads}
	peers := slices.Delete(slices.Clone(v.peers), v.self, v.self+1)
	for _, p := range peers {
		if p == nil || !c.sharesWith(p) {
			return
		}
		offer.Lag = max(offer.Lag, time.Duration(p.out.lag.Load()))
	}
	for _, p := range peers {
		p.Send(link.Urgent, wire.RelayOffer, wire.AppendRelayTerms(nil, offer))
	}
}

// handleRelayOffer accepts an offer from the peer that this node too takes for the relay.
func (c *Cluster) handleRelayOffer(from *Peer, r *wire.Reader) {
	offer := r.RelayTerms()
	if r.Bad() {
		from.Malformed(wire.RelayOffer)
		return
	}
	if relay, _ := c.owners.view.Load().OwnerOf(relayKey); relay != from {
		return
	}
	if offer.WantsLoads {
		c.loads.resendLoads(from)
	}
	route := &c.relay
	route.mu.Lock()
	defer route.mu.Unlock()
	route.offeredBy, route.members, route.expires = from, offer.Members, c.cfg.Now()+offerTTL
	if route.used != from {
		return
	}
	route.older, route.recent = route.recent, updateQueue{}
	for _, p := range c.peers.all() {
		if p != from { // it acknowledges to the relay only
			p.out.lag.Store(from.out.lag.Load() + int64(offer.Lag))
		}
	}
}

// handleRelay applies the frame inside a Relay frame, and queues it for the other peers.
func (c *Cluster) handleRelay(from *Peer, l peerLink, body []byte) {
	r := wire.NewReader(body)
	u := update{from: from, kind: r.U8(), since: c.cfg.Now()}
	switch u.kind {
	case wire.Delta:
		r.Delta() // it gets a number of this node's
	case wire.Subtotals:
		u.kind, u.body = wire.RelayedSubtotals, wire.AppendOrigin(nil, from.name, l.Boot())
	case wire.Sessions:
	default:
		from.Malformed(wire.Relay)
		return
	}
	c.handleFrame(l, body[0], body[1:])
	if !r.Bad() && c.shares(l) {
		u.body = append(u.body, body[len(body)-r.Rest():]...)
		c.blocks.outbox.addUpdate(u)
		state.Wake(c.flushDue)
	}
}

// handleRelayedLoads applies the loads of a third node. They count only while that is linked, so
// that they end with its lease.
func (c *Cluster) handleRelayedLoads(relay *Peer, r *wire.Reader) {
	name, boot := r.Origin()
	if r.Bad() {
		relay.Malformed(wire.RelayedSubtotals)
	} else if p := c.peers.get(name); p != nil {
		if l := p.connected(); l != nil && l.Boot() == boot {
			c.loads.handlePeerLoads(p, relay, r)
		}
	}
}
