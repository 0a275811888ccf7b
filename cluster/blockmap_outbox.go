package cluster

import (
	"slices"
	"sync"
	"time"

	"kvca/cluster/wire"
	"kvca/state"
)

const (
	// flushBytes is the size of the pending updates at which they are flushed early.
	flushBytes = 32 << 10
	// batchBytes bounds the pending runs. Further ones are lost, and all peers become dirty.
	batchBytes = 512 << 10
	// maxSessionFrames bounds the pending Sessions frames. Further ones are lost.
	maxSessionFrames = 256
	// runOverhead is the size of a run beyond its hashes, rounded up.
	runOverhead = 64
)

// batch is the updates of one flush.
type batch struct {
	// runs may exceed wire.MaxRun, and have their hashes at every step; see deltaForm.
	runs     []wire.Run
	sessions [][]byte
	since    time.Duration // when the first of the runs came
	bytes    int           // of the runs
	lost     bool          // a run had no room
	// lastAnnouncement is the highest number in this batch and all before it.
	lastAnnouncement uint64
	encoded          [deltaForms][]byte
}

// outbox gathers the updates for the next flush.
type outbox struct {
	mu   sync.Mutex
	next batch
	// unsent has the index in next.runs of each announcement there.
	unsent map[uint64]int
	full   chan struct{} // flushBytes are reached
}

// addRun queues a run and keeps its hashes. It numbers an announcement, and returns the number.
func (o *outbox) addRun(r wire.Run, now time.Duration) (announcement uint64) {
	o.mu.Lock()
	defer o.mu.Unlock()
	b := &o.next
	if r.Step == wire.Announced {
		b.lastAnnouncement++
		r.Announcement = b.lastAnnouncement
	} else if o.cancelUnsent(r.Announcement) {
		if r.Step == wire.Retracted {
			return 0
		}
		r.Step = wire.Learned
	}
	if b.bytes+runBytes(&r) > batchBytes {
		b.lost = true
		return r.Announcement
	}
	if len(b.runs) == 0 {
		b.since = now
	}
	if r.Step == wire.Announced {
		o.unsent[r.Announcement] = len(b.runs)
	}
	b.runs = append(b.runs, r)
	b.bytes += runBytes(&r)
	if b.bytes >= flushBytes {
		state.Wake(o.full)
	}
	return r.Announcement
}

// cancelUnsent removes an announcement that is still queued, and reports whether it was. The caller
// holds mu.
func (o *outbox) cancelUnsent(announcement uint64) bool {
	i, ok := o.unsent[announcement]
	if ok {
		delete(o.unsent, announcement)
		o.next.bytes -= 8 * len(o.next.runs[i].Hashes)
		o.next.runs[i] = wire.Run{}
	}
	return ok
}

func runBytes(r *wire.Run) int { return runOverhead + 8*len(r.Hashes) }

func (o *outbox) addSessions(frame []byte) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if len(o.next.sessions) < maxSessionFrames {
		o.next.sessions = append(o.next.sessions, frame)
	}
}

// take empties the outbox.
func (o *outbox) take() batch {
	o.mu.Lock()
	defer o.mu.Unlock()
	b := o.next
	o.next = batch{lastAnnouncement: b.lastAnnouncement}
	clear(o.unsent)
	return b
}

// deltaForm is the format in which a peer gets the steps of announcements.
type deltaForm int

const (
	// byNumber confirms an announcement by its number, so each hash travels once.
	byNumber deltaForm = iota
	// withHashes repeats the confirmed hashes, for a peer that may have missed the announcement.
	withHashes
	deltaForms
)

// encode returns the batch's runs as the body of a delta without its number.
func (b *batch) encode(form deltaForm) []byte {
	if b.encoded[form] == nil {
		b.eachRun(form, wire.MaxRun, func(r wire.Run) { b.encoded[form] = wire.AppendRun(b.encoded[form], &r) })
	}
	return b.encoded[form]
}

// eachRun emits the batch in a form, in runs of at most maxHashes.
func (b *batch) eachRun(form deltaForm, maxHashes int, emit func(wire.Run)) {
	for _, r := range b.runs {
		end := wire.Run{Key: r.Key, Generation: r.Generation, Step: r.Step, Announcement: r.Announcement}
		switch {
		case r.Step == wire.Confirmed && form == withHashes:
			r.Step = wire.Learned
			splitRun(r, maxHashes, emit)
			end.Step = wire.Retracted
			emit(end)
		case r.Step == wire.Confirmed, r.Step == wire.Retracted:
			emit(end)
		default:
			splitRun(r, maxHashes, emit)
		}
	}
}

func splitRun(r wire.Run, maxHashes int, emit func(wire.Run)) {
	for part := range slices.Chunk(r.Hashes, maxHashes) {
		r.Hashes = part
		emit(r)
		r.Parent = part[len(part)-1]
	}
}

// confirmsUpTo reports whether the batch confirms an announcement of that number or a lower one.
func (b *batch) confirmsUpTo(announcement uint64) bool {
	return slices.ContainsFunc(b.runs, func(r wire.Run) bool { return r.Step == wire.Confirmed && r.Announcement <= announcement })
}
