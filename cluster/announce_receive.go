package cluster

import (
	"math"
	"sync"
	"time"

	"kvca/cluster/wire"
	"kvca/state"
	"kvca/state/blockmap"
)

// peerAnnouncements are one peer's requests that have no answer yet. Their blocks are tentative
// locations here, so neither repair nor a retraction can mix them up with learned ones.
type peerAnnouncements struct {
	mu    sync.Mutex
	open  map[uint64][]announcedPart // by number; a long chain comes in several parts
	bytes int                        // at most twice the sender's own bound
}

// announcedPart is one run of an announcement.
type announcedPart struct {
	run     wire.Run
	path    []uint64 // the run's parent, if it has one, and its hashes
	slot    state.Slot
	expires time.Duration
	// The last hash is also expected as a chain of its own, since the router looks the mark at the end
	// of a request up that way.
	pathExpected, markExpected bool
}

func (a *announcedPart) mark() []uint64 { return a.path[len(a.path)-1:] }

func (a *announcedPart) unexpect(m *blockmap.Map) {
	if a.pathExpected {
		m.UnexpectSuffix(a.slot, a.path)
	}
	if a.markExpected {
		m.Unexpect(a.slot, a.mark())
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

// add keeps a run and expects its blocks on e, and reports whether it had room. If e is nil, the run
// is only kept: this node may have the backend by the time of the answer. The caller holds mu.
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
		a.slot = e.slot
		a.pathExpected = m.ExpectSuffix(a.slot, a.path)
		a.markExpected = len(a.path) > 1 && m.Expect(a.slot, a.mark())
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

// unexpectAll removes the tentative locations of all announcements, because their ends may have been
// lost. A confirmation that still comes finds its hashes.
func (o *peerAnnouncements) unexpectAll(m *blockmap.Map) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, parts := range o.open {
		for i := range parts {
			parts[i].unexpect(m)
		}
	}
}
