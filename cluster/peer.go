package cluster

import (
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"kvca/cluster/link"
	"kvca/cluster/wire"
	"kvca/state/ledger"
)

// lease is how long a node's load counts after its last frame, and how long its
// link may be silent.
const lease = 1500 * time.Millisecond

// peer is another node, by its name, over any number of links and runs of its
// process.
type peer struct {
	name   string
	holder ledger.Holder

	// link is the link now, nil while there is none.
	link atomic.Pointer[attached]
	// complained is whether a malformed frame of it was logged.
	complained atomic.Bool
	// ready is whether it says that it knows what its peers know.
	ready atomic.Bool

	calls    calls
	patience patience
	// resyncDue is set by a new link and by a change of members; see Hooks.Resync.
	resyncDue atomic.Bool
	changes   changes
	out       sending
	in        receiving
	pull      pull
	credits   credit

	// inbox takes what is applied in order, questions what is answered at
	// length, both off the link's reader.
	inbox, questions *Mailbox

	table *peers
	// These belong to services, and are fixed once the peer is in the table.
	serviceState []any
	mailboxes    []*Mailbox

	mu     sync.Mutex // guards what follows
	boot   uint64
	leased bool          // its holds and subtotals count
	last   time.Duration // when it was last heard
	// heldDue is when the full set of holds is told next; told whether the last
	// one was not empty.
	heldDue time.Duration
	told    bool
	// held gathers the parts of a set that it tells.
	held []ledger.Held
	// roster is its last whole list of backends, gathering the parts of the next.
	roster, gathering []Backend
	heard             bool // a list has come
	settings          map[string]string
	version           string
	subtotals         bool // all subtotals must be told: a frame of them was lost

	// rosterTold is the link that the last roster went over; it belongs to tend.
	rosterTold peerLink

	// What follows is the scratch of the link's reader.
	run   wire.Run
	order ledger.Order
	keys  []*entry
	reply []byte
}

// Name returns the node's name.
func (p *peer) Name() string { return p.name }

// Holder returns the number under which this node books what the peer holds.
func (p *peer) Holder() ledger.Holder { return p.holder }

// Linked reports whether the link is up.
func (p *peer) Linked() bool { return p.link.Load() != nil }

// Malformed counts a frame that can't be read in whole or in part. It logs the first of each peer.
func (p *peer) Malformed(kind byte) {
	p.table.metrics.malformed.WithLabelValues("malformed").Inc()
	if !p.complained.Swap(true) {
		p.table.log.Warn("a peer's frame can't be read and is skipped; further ones are only counted", "peer", p.name, "kind", kind)
	}
}

// attached is a link in an atomic pointer.
type attached struct{ peerLink }

// connected is the link, if it is up.
func (p *peer) connected() peerLink {
	if at := p.link.Load(); at != nil {
		return at.peerLink
	}
	return nil
}

// detach ends a link if it is the one now.
func (p *peer) detach(l peerLink) bool {
	at := p.link.Load()
	return at != nil && at.peerLink == l && p.link.CompareAndSwap(at, nil)
}

// send queues a frame on the link, if there is one; false where it was not taken.
func (p *peer) send(lane link.Lane, kind byte, parts ...[]byte) bool {
	l := p.connected()
	return l != nil && l.Send(lane, kind, parts...)
}

// peers are the nodes met so far. A holder's number is used again when its node
// is neither a member nor leased.
type peers struct {
	log      *slog.Logger
	metrics  *metrics
	newState []func(*Peer) any // see PeerState

	mu     sync.RWMutex
	byName map[string]*peer
	sorted []*peer
	used   [ledger.MaxHolders]bool
}

// get returns the peer of that name, nil where it is unknown.
func (s *peers) get(name string) *peer {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.byName[name]
}

// meet returns the peer of that name, made if need be; nil where all numbers
// for holders are taken.
func (s *peers) meet(name string) *peer {
	s.mu.Lock()
	defer s.mu.Unlock()
	if p := s.byName[name]; p != nil {
		return p
	}
	for h := ledger.Self + 1; h < ledger.MaxHolders; h++ {
		if !s.used[h] {
			s.used[h] = true
			p := &peer{name: name, holder: h, table: s}
			p.inbox, p.questions = newMailbox(inboxBytes, s.metrics.dropped), newMailbox(questionBytes, s.metrics.dropped)
			for _, create := range s.newState {
				p.serviceState = append(p.serviceState, create(p))
			}
			p.credits.moved = make(chan struct{}, 1)
			if s.byName == nil {
				s.byName = make(map[string]*peer)
			}
			s.byName[name] = p
			s.sort()
			return p
		}
	}
	return nil
}

// forget drops a peer that is gone for good.
func (s *peers) forget(p *peer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.byName[p.name] == p {
		delete(s.byName, p.name)
		s.sort()
		s.used[p.holder] = false
	}
}

// all lists the peers by name. The list is shared and must not be changed.
func (s *peers) all() []*peer {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.sorted
}

// sort replaces the sorted list after a change. The caller holds mu.
func (s *peers) sort() {
	s.sorted = slices.SortedFunc(maps.Values(s.byName), func(a, b *peer) int { return strings.Compare(a.name, b.name) })
}

// leaseOver is whether the lease has just run out; it says so once.
func (p *peer) leaseOver(now time.Duration) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.leased {
		return false
	}
	if l := p.connected(); l != nil {
		p.last = now - l.Silence()
	}
	if now-p.last < lease {
		return false
	}
	p.leased = false
	return true
}

// changes are what became of reservations at an owner and was not told yet.
type changes struct {
	mu  sync.Mutex
	buf []byte
}

const (
	// changesFull is how many bytes of changes are told at once.
	changesFull = 4 << 10
	// changesBound is how many may wait for a link: what is beyond is healed by
	// the next held set.
	changesBound = 256 << 10
)

// add appends a change and says whether there is enough to be told now.
func (s *changes) add(op wire.Op, h *wire.Hold) (full bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.buf) < changesBound {
		s.buf = wire.AppendChange(s.buf, op, h)
	}
	return len(s.buf) >= changesFull
}

// tell sends what has gathered.
func (s *changes) tell(p *peer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.buf) > 0 {
		p.send(link.Urgent, wire.Changes, s.buf)
		s.buf = s.buf[:0]
	}
}
