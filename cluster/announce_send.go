package cluster

import (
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
	// have evicted the blocks before the announced ones meanwhile, or have let the announcement expire.
	resendAfterWait = 5 * time.Second
)

// ownAnnouncements are this node's requests that peers were told of and that have no answer yet.
type ownAnnouncements struct {
	mu    sync.Mutex
	open  map[chainOnSlot][]ownAnnouncement // copies of a prompt are interchangeable
	bytes int
}

type chainOnSlot struct {
	leaf, generation uint64
	slot             state.Slot
}

type ownAnnouncement struct {
	run wire.Run
	at  time.Duration
}

// take removes the oldest open announcement of a chain.
func (o *ownAnnouncements) take(s state.Slot, generation uint64, chain []uint64) (a ownAnnouncement, ok bool) {
	if len(chain) == 0 {
		return a, false
	}
	key := chainOnSlot{chain[len(chain)-1], generation, s}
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

// Announce tells the peers that s is about to hold chain, whose first known blocks it holds already.
// They count the blocks as tentative locations. If it returns true, one call of Confirm or Retract
// must follow.
func (l *Locations) Announce(s state.Slot, generation uint64, chain []uint64, known int) bool {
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
	key := chainOnSlot{chain[len(chain)-1], generation, s}
	o.open[key] = append(o.open[key], ownAnnouncement{run, l.blocks.cfg.Now()})
	o.bytes += runBytes(&run)
	return true
}

// Confirm learns an announced chain, here and at all peers.
func (l *Locations) Confirm(s state.Slot, generation uint64, chain []uint64, now time.Duration) {
	a, ok := l.blocks.announced.take(s, generation, chain)
	if !ok {
		l.Learn(s, generation, chain, now)
		return
	}
	result := l.Map.Learn(s, generation, chain, now)
	if now-a.at >= resendAfterWait {
		result.First = 0
	} else if result.OK && result.First >= len(chain)-len(a.run.Hashes) {
		a.run.Step = wire.Confirmed
		l.blocks.queueRun(a.run)
		return
	}
	l.blocks.queueLearned(s, chain, result)
	l.blocks.queueRetraction(a.run, 0)
}

// Retract ends an announcement whose request failed. Learned locations stay on every node.
func (l *Locations) Retract(s state.Slot, generation uint64, chain []uint64, _ int) {
	a, ok := l.blocks.announced.take(s, generation, chain)
	if !ok {
		return
	}
	var w blockmap.Walk
	l.Map.Walk(chain, l.blocks.cfg.Now(), &w)
	l.blocks.queueRetraction(a.run, len(chain)-w.Matched(s))
}

// queueRetraction ends an announcement. Peers that have learned it (see withoutSteps) drop its last
// unconfirmed blocks.
func (bs *blockSync) queueRetraction(run wire.Run, unconfirmed int) {
	run.Step = wire.Retracted
	run.Hashes = run.Hashes[max(len(run.Hashes)-unconfirmed, 0):]
	bs.queueRun(run)
}
