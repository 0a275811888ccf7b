package cluster

import (
	"sync"
	"sync/atomic"
	"time"

	"kvca/cluster/link"
	"kvca/cluster/wire"
	"kvca/state"
	"kvca/state/ledger"
)

// lease is how long a node's load counts after its last frame, and how long its
// link may be silent.
const lease = link.Lease

// Peer is another node, identified by its name across links and restarts.
type Peer struct {
	name   string
	holder ledger.Holder

	// link is the link now, nil while there is none.
	link atomic.Pointer[attached]
	// loggedMalformed is whether a malformed frame of it was logged.
	loggedMalformed atomic.Bool
	// ready is the peer's own report of its readiness.
	ready atomic.Bool
	// fleet is the set of backends in its roster.
	fleet atomic.Pointer[peerFleet]
	// needsSubtotals makes the next flush send all subtotals.
	needsSubtotals atomic.Bool

	calls  calls
	claims claimCalls
	health OwnerHealth
	// resyncDue is set by a new link and by a change of members; see Hooks.Resync.
	resyncDue atomic.Bool
	changes   changeBuffer
	out       deltaSender
	in        deltaReceiver
	announced peerAnnouncements
	repair    repairState
	window    pageWindow
	fallback  fallbackState

	// inbox queues updates and digests queues repair requests, each for its own worker.
	inbox, digests *Mailbox

	table *peerTable
	// These belong to services, and are fixed once the peer is in the table.
	serviceState []any
	mailboxes    []*Mailbox

	mu       sync.Mutex // guards the fields below
	boot     uint64
	leased   bool          // its holds and subtotals count
	lastSeen time.Duration // when it was last heard
	// heldDue is when the next held set is due. sentHolds means that the owner may still have holds
	// of this node, so even an empty set must be sent.
	heldDue   time.Duration
	sentHolds bool
	// held collects the parts of an incoming held set.
	held []ledger.Held
	// roster is its last complete list of backends; partialRoster collects the next.
	roster, partialRoster  []Backend
	hasRoster              bool // a list has come
	syncing                bool // see rosterFrame.Syncing
	sources                []state.SourceSummary
	settings, moreSettings map[string]string
	version                string
	loadsVia               string // the node over whose link its last complete subtotals came

	// rosterLink is the link over which the last list was sent. It belongs to fleetSync.
	rosterLink peerLink

	// Scratch of the link's reader.
	run   wire.Run
	order ledger.Order
	keys  []*backendState
	reply []byte
}

// Name returns the node's name.
func (p *Peer) Name() string { return p.name }

// Holder returns the number under which this node books what the peer holds.
func (p *Peer) Holder() ledger.Holder { return p.holder }

// Linked reports whether the link is up.
func (p *Peer) Linked() bool { return p.link.Load() != nil }

// Malformed counts a frame that can't be read in whole or in part. It logs the first of each peer.
func (p *Peer) Malformed(kind byte) {
	p.table.metrics.malformed.WithLabelValues("malformed").Inc()
	if !p.loggedMalformed.Swap(true) {
		p.table.log.Warn("skipped an unreadable frame from a peer; further ones are counted, not logged", "peer", p.name, "kind", kind)
	}
}

// attached is a link in an atomic pointer.
type attached struct{ peerLink }

// connected returns the link, if it is up.
func (p *Peer) connected() peerLink {
	if at := p.link.Load(); at != nil {
		return at.peerLink
	}
	return nil
}

// supports reports whether the peer is linked and has a feature.
func (p *Peer) supports(feature link.Features) bool {
	l := p.connected()
	return l != nil && l.Hello().Features&feature != 0
}

// detach removes l if it is the current link, and reports whether it was.
func (p *Peer) detach(l peerLink) bool {
	at := p.link.Load()
	return at != nil && at.peerLink == l && p.link.CompareAndSwap(at, nil)
}

// Send queues a frame without blocking. It returns false if the link is down or the lane is full.
func (p *Peer) Send(lane link.Lane, kind byte, parts ...[]byte) bool {
	l := p.connected()
	return l != nil && l.Send(lane, kind, parts...)
}

// expireLease returns true once, when the lease has run out.
func (p *Peer) expireLease(now time.Duration) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.leased {
		return false
	}
	if l := p.connected(); l != nil {
		p.lastSeen = now - l.Silence()
	}
	if now-p.lastSeen < lease {
		return false
	}
	p.leased = false
	return true
}
