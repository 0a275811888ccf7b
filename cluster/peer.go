package cluster

import (
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"kvca/cluster/link"
	"kvca/cluster/wire"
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
	// factsLink is the last link over which all facts were sent.
	factsLink atomic.Pointer[attached]
	// loadsLink is the last link over which all its subtotals came, and nil once its lease has
	// ended.
	loadsLink atomic.Pointer[attached]
	// loggedMalformed is whether a malformed frame of it was logged.
	loggedMalformed atomic.Bool
	// outdatedBoot is the boot of a process under this name that was refused for its release, or 0.
	outdatedBoot atomic.Uint64
	// ready is the peer's own report of its readiness.
	ready atomic.Bool
	// fleet is the set of backends in its Description.
	fleet atomic.Pointer[peerFleet]
	// needsSubtotals makes the next flush send all subtotals.
	needsSubtotals atomic.Bool

	// calls are the reservations that await this peer's answer. claims do too: they ask whether
	// another request is placing the same new prompt.
	calls  calls
	claims claimCalls
	health OwnerHealth
	// resyncDue is set by a new link and by a change of members; see Hooks.Resync.
	resyncDue atomic.Bool
	// changes are the unsent changes of this node's holds there. The fields from out to window
	// replicate the block map, which says where prompts are cached. fallback is the traffic by
	// gossip while the link is down.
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
	lastSeen time.Duration // when it last sent a frame
	// heldDue is when the next held set is due. sentHolds means that the owner may still have holds
	// of this node, so even an empty set must be sent.
	heldDue   time.Duration
	sentHolds bool
	// held collects the parts of an incoming held set.
	held []ledger.Held
	// unlistedLoads are its reports of the backends that this node does not list, by key.
	unlistedLoads map[uint64]peerSubtotal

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

// LinkID stands for one link. The zero value is none.
type LinkID struct{ link peerLink }

// Link returns the present link, and whether all facts have been sent over it.
func (p *Peer) Link() (id LinkID, hasFacts bool) {
	l, at := p.connected(), p.factsLink.Load()
	return LinkID{l}, l != nil && at != nil && at.peerLink == l
}

// Boot identifies the run of the peer's process that was linked last.
func (p *Peer) Boot() uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.boot
}

// hasLoadsOver reports whether all its subtotals have come over a link, and still count.
func (p *Peer) hasLoadsOver(l peerLink) bool {
	at := p.loadsLink.Load()
	return at != nil && at.peerLink == l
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

// sendHoldFrame sends this node's reservations to an owner. A frame that is dropped may have ended
// one, so the next held set is sent even if it is empty. The caller does not hold p.mu.
func (p *Peer) sendHoldFrame(kind byte, body []byte) {
	if !p.Send(link.Urgent, kind, body) {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.sentHolds = true
	}
}

// Silence returns for how long the peer has sent nothing.
func (p *Peer) Silence(now time.Duration) time.Duration {
	if l := p.connected(); l != nil {
		return l.Silence()
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return now - p.lastSeen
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
	p.loadsLink.Store(nil)
	p.unlistedLoads = nil
	return true
}

// peerTable holds all peers. A holder number is reused once its node has neither membership nor
// lease.
type peerTable struct {
	log      *slog.Logger
	metrics  *metrics
	newState []func(*Peer) any // see PeerState

	mu     sync.RWMutex
	byName map[string]*Peer
	sorted []*Peer
	used   [ledger.MaxHolders]bool
}

// get returns the peer of that name, nil if it is unknown.
func (s *peerTable) get(name string) *Peer {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.byName[name]
}

// getOrCreate returns the peer of that name, creating it if needed; nil if all numbers
// for holders are taken.
func (s *peerTable) getOrCreate(name string) *Peer {
	s.mu.Lock()
	defer s.mu.Unlock()
	if p := s.byName[name]; p != nil {
		return p
	}
	for h := ledger.Self + 1; h < ledger.MaxHolders; h++ {
		if !s.used[h] {
			s.used[h] = true
			p := &Peer{name: name, holder: h, table: s}
			p.inbox, p.digests = newMailbox(inboxBytes, s.metrics.dropped), newMailbox(digestQueueBytes, s.metrics.dropped)
			for _, create := range s.newState {
				p.serviceState = append(p.serviceState, create(p))
			}
			p.window.advanced = make(chan struct{}, 1)
			p.fallback.limiter = rate.NewLimiter(fallbackPackets, fallbackBurst)
			p.fallback.loads = make(map[uint64]gossipedLoad)
			s.byName[name] = p
			s.sort()
			return p
		}
	}
	return nil
}

// remove drops a peer that has left permanently.
func (s *peerTable) remove(p *Peer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.byName[p.name] == p {
		delete(s.byName, p.name)
		s.sort()
		s.used[p.holder] = false
	}
}

// all lists the peers by name. The list is shared and must not be changed.
func (s *peerTable) all() []*Peer {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.sorted
}

// broadcast sends a frame to all linked peers whose lane has room.
func (s *peerTable) broadcast(lane link.Lane, kind byte, body []byte) {
	for _, p := range s.all() {
		p.Send(lane, kind, body)
	}
}

// sort replaces the sorted list after a change. The caller holds mu.
func (s *peerTable) sort() {
	s.sorted = slices.SortedFunc(maps.Values(s.byName), func(a, b *Peer) int { return strings.Compare(a.name, b.name) })
}

// An owner is hung after hungAfter consecutive timeouts. It is then skipped for hungPause, and
// again after each further timeout. Overlapping calls count as one, since a single scheduling delay
// can make many of them late.
const (
	hungPause = 250 * time.Millisecond
	hungAfter = 3
)

// HealthyFactor multiplies the budget for an owner with fewer than hungAfter timeouts in a row. Its
// delay is then probably a short burst, and its answer is worth the wait.
const HealthyFactor = 8

// maxRTTWait is the longest round trip at which an owner is still asked.
const maxRTTWait = 250 * time.Millisecond

// MinWait returns the minimum timeout for a call: two round trips, up to maxRTTWait. Without it,
// nodes that are further apart than the budget could never ask each other. An owner that is tooFar
// is not asked.
func (p *Peer) MinWait() (wait time.Duration, tooFar bool) {
	l := p.connected()
	if l == nil {
		return 0, false
	}
	rtt := l.RTT()
	return min(2*rtt, maxRTTWait), rtt > maxRTTWait
}

// OwnerHealth tracks the timeouts of one owner. The zero value is healthy. It is safe for
// concurrent use.
type OwnerHealth struct {
	mu     sync.Mutex
	misses int
	last   time.Duration // when the last one was counted
	until  time.Duration // when it is asked again
}

// Hung reports whether the owner is being skipped.
func (t *OwnerHealth) Hung(now time.Duration) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return now < t.until
}

// Timeout returns how long to wait for an answer. budget is Config.OwnerBudget, after which a node
// decides without a hung owner.
func (t *OwnerHealth) Timeout(budget time.Duration) time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.misses < hungAfter {
		return HealthyFactor * budget
	}
	return budget
}

// RecordMiss records the timeout of a call that was sent at asked.
func (t *OwnerHealth) RecordMiss(asked, now time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.misses > 0 && asked < t.last {
		return
	}
	t.last = now
	if t.misses++; t.misses >= hungAfter {
		t.until = now + hungPause
	}
}

// RecordAnswer records an answer, even a late one.
func (t *OwnerHealth) RecordAnswer() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.misses = 0
}

// peerLink is one link, as link.Peer describes it.
type peerLink interface {
	Name() string
	Boot() uint64
	Hello() link.Hello
	Send(lane link.Lane, kind byte, parts ...[]byte) bool
	Queued(lane link.Lane) int
	Hold()
	Flush()
	Silence() time.Duration
	RTT() time.Duration
	Ping()
	Lag() time.Duration
	Close(reason error)
}
