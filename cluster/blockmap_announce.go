package cluster

import (
	"math"
	"sync"
	"time"

	"kvca/cluster/wire"
	"kvca/state"
	"kvca/state/blockmap"
)

const (
	// maxAnnouncedBytes bounds this node's open announcements. Peers learn of further requests when
	// they are answered.
	maxAnnouncedBytes = 2 << 20
	// resendAfterWait is the time to the first output from which the whole chain is sent: peers may
	// have evicted the blocks before the announced ones meanwhile, or have let the announcement
	// expire.
	resendAfterWait = 5 * time.Second
)

// ownAnnouncements are this node's requests that were announced to peers and have no response yet.
type ownAnnouncements struct {
	mu    sync.Mutex
	open  map[chainOnBackend][]ownAnnouncement // copies of a prompt are interchangeable
	bytes int
}

type chainOnBackend struct {
	leaf, generation uint64
	backendNumber    state.BackendNumber
}

type ownAnnouncement struct {
	run wire.Run
	at  time.Duration
}

// take removes the oldest open announcement of a chain.
func (o *ownAnnouncements) take(s state.BackendNumber, generation uint64, chain []uint64) (a ownAnnouncement, ok bool) {
	if len(chain) == 0 {
		return a, false
	}
	key := chainOnBackend{chain[len(chain)-1], generation, s}
	o.mu.Lock()
	defer o.mu.Unlock()
	list := o.open[key]
	switch len(list) {
	case 0:
		return a, false
	case 1:
		delete(o.open, key)
	default:
		o.open[key] = list[1:]
	}
	o.bytes -= runBytes(&list[0].run)
	return list[0], true
}

// Announce notifies the peers that s is about to hold chain, whose first known blocks it holds
// already, so that they send a copy of the prompt there too. They count the blocks as tentative
// locations. If it returns true, one call of Confirm or Retract must follow.
//
// Say node A routes a prompt of 40 blocks to gpu-1, which has the first 30. The prefill will take 2
// s.
//
//  1. A sends announcement 7 at once, with the hashes of the last 10 blocks. Such a message is a
//     run.
//  2. Node B expects those blocks on gpu-1. It routes by them, but does not pass them on when nodes
//     compare their maps.
//  3. At the first output, A sends only "7 is confirmed", and B learns the blocks for good. If the
//     request fails, A retracts 7, and B drops them. If A says nothing more, the announcement
//     expires.
//
// A backend's generation grows each time that it loses its cache, and a request that was routed
// before that announces nothing.
func (l *Locations) Announce(s state.BackendNumber, generation uint64, chain []uint64, known int) bool {
	if l.Map.Generation(s) != generation {
		return false
	}
	run, ok := l.blocks.newRun(s, chain, min(known, len(chain)-1))
	if !ok {
		return false
	}
	o := &l.blocks.announced
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.bytes+runBytes(&run) > maxAnnouncedBytes {
		return false
	}
	run.Step = wire.Announced
	run.Announcement = l.blocks.queueRun(run)
	key := chainOnBackend{chain[len(chain)-1], generation, s}
	o.open[key] = append(o.open[key], ownAnnouncement{run, l.blocks.cfg.Now()})
	o.bytes += runBytes(&run)
	return true
}

// Confirm learns an announced chain, here and at all peers. Normally the peers get only the
// announcement's number.
func (l *Locations) Confirm(s state.BackendNumber, generation uint64, chain []uint64, now time.Duration) {
	a, ok := l.blocks.announced.take(s, generation, chain)
	if !ok {
		l.Learn(s, generation, chain, now)
		return
	}
	result := l.Map.Learn(s, generation, chain, now)
	// result.First is the first block that was new to the backend. The number is enough if the
	// announced run began no later than that.
	if now-a.at >= resendAfterWait {
		result.First = 0
	} else if result.OK && result.First >= len(chain)-len(a.run.Hashes) {
		a.run.Step = wire.Confirmed
		l.blocks.queueRun(a.run)
		return
	}
	// The announced blocks may not be enough for the peers: the response came late, or blocks
	// before them were evicted meanwhile. So the peers get a learned run instead, unless the
	// backend has lost its cache. The retraction only closes the announcement, and drops no learned
	// block.
	l.blocks.queueLearned(s, chain, result)
	l.blocks.queueRetraction(a.run)
}

// Retract ends an announcement whose request failed. Learned locations stay on every node.
func (l *Locations) Retract(s state.BackendNumber, generation uint64, chain []uint64) {
	a, ok := l.blocks.announced.take(s, generation, chain)
	if ok {
		l.blocks.queueRetraction(a.run)
	}
}

// queueRetraction ends an announcement. Peers find the announcement by its number, so the run needs
// no hashes.
func (bs *blockSync) queueRetraction(run wire.Run) {
	run.Step = wire.Retracted
	run.Hashes = nil
	bs.queueRun(run)
}

// peerAnnouncements are one peer's requests that have no response yet. Their blocks are tentative
// locations here, so neither repair nor a retraction can mix them up with learned ones.
type peerAnnouncements struct {
	mu    sync.Mutex
	open  map[uint64][]announcedPart // by number; a long chain comes in several parts
	bytes int                        // at most twice the sender's own bound
}

// announcedPart is one run of an announcement.
type announcedPart struct {
	run           wire.Run
	path          []uint64 // the run's parent, if it has one, and its hashes
	backendNumber state.BackendNumber
	expires       time.Duration
	// The last hash is also expected as a chain of its own, since it may be a mark: the hash of a
	// whole request, which the router looks up that way.
	pathExpected, markExpected bool
}

func (a *announcedPart) mark() []uint64 { return a.path[len(a.path)-1:] }

func (a *announcedPart) unexpect(m *blockmap.Map) {
	if a.pathExpected {
		m.UnexpectSuffix(a.backendNumber, a.path)
	}
	if a.markExpected {
		m.Unexpect(a.backendNumber, a.mark())
	}
	a.pathExpected, a.markExpected = false, false
}

// applyStep applies one run of a peer's updates. An announcement ends after lifetime at the latest.
// It returns false for the confirmation of an announcement that this node does not have.
func (bs *blockSync) applyStep(p *Peer, run *wire.Run, now, lifetime time.Duration) (complete bool) {
	if run.Step == wire.Learned {
		bs.applyRun(p, run, true, now)
		return true
	}
	o := &p.announced
	o.mu.Lock()
	defer o.mu.Unlock()
	if run.Step == wire.Announced {
		e, _ := bs.backendOfRun(p, run)
		if len(run.Hashes) > 0 && !o.add(bs.cfg.Map, e, run, now+lifetime) {
			bs.metrics.dropped.Inc()
		}
		return true
	}
	parts := o.open[run.Announcement]
	if run.Step == wire.Confirmed {
		for _, part := range parts {
			bs.applyRun(p, &part.run, true, now)
		}
	}
	o.remove(bs.cfg.Map, run.Announcement)
	return run.Step != wire.Confirmed || len(parts) > 0
}

// add keeps a run and expects its blocks on e, and reports whether it had room. If e is nil, the
// run is only kept: this node may have the backend by the time of the response. The caller holds
// mu.
func (o *peerAnnouncements) add(m *blockmap.Map, e *backendState, run *wire.Run, expires time.Duration) bool {
	if o.bytes+runBytes(run) > 2*maxAnnouncedBytes {
		return false
	}
	a := announcedPart{run: *run, expires: expires, path: make([]uint64, 0, 1+len(run.Hashes))}
	if run.Parent != 0 {
		a.path = append(a.path, run.Parent)
	}
	a.path = append(a.path, run.Hashes...)
	a.run.Hashes = a.path[len(a.path)-len(run.Hashes):]
	if e != nil {
		a.backendNumber = e.number
		a.pathExpected = m.ExpectSuffix(a.backendNumber, a.path)
		a.markExpected = len(a.path) > 1 && m.Expect(a.backendNumber, a.mark())
	}
	if o.open == nil {
		o.open = make(map[uint64][]announcedPart)
	}
	o.open[run.Announcement] = append(o.open[run.Announcement], a)
	o.bytes += runBytes(run)
	return true
}

// remove ends an announcement, if it is open. The caller holds mu.
func (o *peerAnnouncements) remove(m *blockmap.Map, number uint64) {
	for _, part := range o.open[number] {
		part.unexpect(m)
		o.bytes -= runBytes(&part.run)
	}
	delete(o.open, number)
}

// removeExpired ends the announcements whose lifetime is over at now.
func (o *peerAnnouncements) removeExpired(m *blockmap.Map, now time.Duration) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for number, parts := range o.open {
		if now >= parts[0].expires {
			o.remove(m, number)
		}
	}
}

// removeAll ends all announcements.
func (o *peerAnnouncements) removeAll(m *blockmap.Map) { o.removeExpired(m, math.MaxInt64) }

// unexpectAll removes the tentative locations of all announcements, because their ends may have
// been lost. A confirmation that still comes finds its hashes.
func (o *peerAnnouncements) unexpectAll(m *blockmap.Map) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, parts := range o.open {
		for i := range parts {
			parts[i].unexpect(m)
		}
	}
}
