package sessionsync

import (
	"slices"
	"sync/atomic"
	"time"

	"kvca/cluster"
	"kvca/cluster/link"
	"kvca/cluster/tablesync"
	"kvca/cluster/wire"
	"kvca/state/session"
)

// placesPerFrame keeps a frame below 16 KiB. A frame with fewer places ends a list of them.
const placesPerFrame = 32

// Places is a table of places that shares what it records. Register it with the cluster before its
// first use.
//
// A node sends each change with the next flush. It is the authority on the places that wait or run
// there: it sends them all every two seconds, and they go with its link. Paused places expire by
// themselves.
//
// A place is the room that one session has in a backend's cache, or waits for. It is open while the
// session's turn waits or runs, and paused between turns. Its landmarks are hashes of some blocks
// of its prompt, which show what it shares with other sessions.
type Places struct {
	session.Places
	// DiffersIn reports whether a peer has another value for a setting. Without it no peer has. Set
	// it before the first use.
	DiffersIn func(p *cluster.Peer, setting string) bool

	host   *cluster.Host
	peer   func(*cluster.Peer) *placesPeer
	sender *tablesync.Sender[session.Place]
}

// placesPeer is what is known of one peer.
type placesPeer struct {
	// sentOpen says that it may believe that this node has open places.
	sentOpen atomic.Bool
	// isListing says that the list of all its open places has begun, and not ended.
	isListing atomic.Bool
}

// NewPlaces returns an empty table.
func NewPlaces() *Places { return new(Places) }

// Register implements [cluster.Service].
func (s *Places) Register(host *cluster.Host) cluster.Hooks {
	s.host = host
	s.sender = tablesync.NewSender(host, tablesync.Config[session.Place]{Append: s.appendPlace, EntriesPerFrame: placesPerFrame, MaxPending: maxPending})
	s.peer = cluster.PeerState(host, func(*cluster.Peer) *placesPeer { return new(placesPeer) })
	return cluster.Hooks{
		Kinds: []byte{wire.Places}, Handle: s.handle, Flush: s.flush, Resync: s.resync,
		LinkDown: func(p *cluster.Peer) { s.DropOpen(p.Name(), host.Now()) },
	}
}

// AllTakePlaces reports whether all linked peers follow this node's --session-wait auto. Any other
// peer's turns would fill the caches unseen, and evict the sessions that have waited for them.
func (s *Places) AllTakePlaces() bool {
	return !slices.ContainsFunc(s.host.Peers(), func(p *cluster.Peer) bool {
		differs := s.DiffersIn != nil && s.DiffersIn(p, "session-wait")
		return p.Linked() && (differs || !s.host.SharesLocations(p))
	})
}

// Record stores a place here and at all peers.
func (s *Places) Record(p session.Place) {
	s.Places.Record(p)
	s.sender.Queue(p)
}

func (s *Places) flush() func(*cluster.Peer) {
	frames := s.sender.TakeFrames()
	if len(frames) == 0 {
		return nil
	}
	return func(to *cluster.Peer) {
		s.peer(to).sentOpen.Store(true)
		s.send(to, 0, frames)
	}
}

// resync replaces what a peer knows of this node's open places.
func (s *Places) resync(to *cluster.Peer, _ bool, _ time.Duration) {
	open := s.Open()
	hadOpen := s.peer(to).sentOpen.Swap(len(open) > 0)
	switch {
	case len(open) > 0:
		s.send(to, wire.ReplacesOpen, s.sender.Frames(open[:min(len(open), maxPending)]))
	case hadOpen:
		s.send(to, wire.ReplacesOpen, [][]byte{nil}) // one frame with an empty list
	}
}

func (s *Places) appendPlace(frame []byte, p session.Place, now time.Duration) []byte {
	p.At = now - p.At
	p.Since = now - p.Since
	backend, _ := s.host.BackendKey(p.Backend) // peers find no backend for 0
	frame = wire.AppendPlace(frame, &wire.Place{Place: p, Backend: backend})
	return wire.AppendLandmarks(frame, p.Landmarks)
}

// send gives the first frame the flags. It uses the lane of the queue's messages, which must not
// overtake.
func (s *Places) send(to *cluster.Peer, flags byte, frames [][]byte) {
	if !to.Linked() {
		return
	}
	for _, frame := range frames {
		to.Send(link.Urgent, wire.Places, []byte{flags}, frame)
		flags &^= wire.ReplacesOpen
	}
}

func (s *Places) handle(from *cluster.Peer, kind byte, body []byte) {
	now, r := s.host.Now(), wire.NewReader(body)
	flags, peer := r.U8(), s.peer(from)
	if flags&wire.ReplacesOpen != 0 {
		if peer.isListing.Swap(true) { // the last list ended with a full frame
			s.DropStale(from.Name(), now)
		}
		s.MarkStale(from.Name())
	}
	places := 0
	for ; r.Rest() > 0; places++ {
		p := r.Place()
		p.Landmarks = r.Landmarks()
		if !r.Bad() {
			s.RecordFrom(from.Name(), s.localPlace(&p, now))
		}
	}
	if places < placesPerFrame && peer.isListing.Swap(false) {
		s.DropStale(from.Name(), now)
	}
	if r.Bad() {
		from.Malformed(kind)
	}
}

// localPlace translates a peer's place. A session on a backend that this node lacks takes no room
// here.
func (s *Places) localPlace(received *wire.Place, now time.Duration) session.Place {
	p := received.Place
	p.At = now - p.At
	p.Since = now - p.Since
	var known bool
	_, p.Backend, known = s.host.Backend(received.Backend)
	p.Generation = s.host.Generation(p.Backend)
	if !known && p.Stage != session.Waiting {
		p.Stage = session.Ended
	}
	return p
}
