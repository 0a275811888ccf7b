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
	// batchBytes bounds this node's pending runs, and queueBytes a queue of updates. Further ones
	// are lost, and all peers become dirty.
	batchBytes = 512 << 10
	queueBytes = 4 << 20
	// updateOverhead is the memory of an update beyond its body, rounded up.
	updateOverhead = 64
)

// update is a frame for all peers that share locations. The body of a delta lacks its number.
type update struct {
	from  *Peer // nil for this node's own
	kind  byte
	body  []byte
	since time.Duration // when it began to wait
}

// updateQueue is a list of at most queueBytes.
type updateQueue struct {
	list  []update
	bytes int
}

// add appends u and reports whether it had room.
func (q *updateQueue) add(u update) bool {
	bytes := q.bytes + len(u.body) + updateOverhead
	if bytes <= queueBytes {
		q.list, q.bytes = append(q.list, u), bytes
	}
	return bytes <= queueBytes
}

// take empties the queue and returns what it held.
func (q *updateQueue) take() (list []update) {
	list, *q = q.list, updateQueue{}
	return list
}

// outbox gathers the updates for the next flush. Each is encoded once for all peers.
type outbox struct {
	mu      sync.Mutex
	updates updateQueue
	runs    []byte        // this node's next delta
	since   time.Duration // when the first of the runs came
	lost    bool
	full    chan struct{} // flushBytes are reached
}

func (o *outbox) addRun(r *wire.Run, now time.Duration) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if len(o.runs) == 0 {
		o.since = now
	}
	if len(o.runs)+8*len(r.Hashes)+64 > batchBytes {
		o.lost = true
	} else if o.runs = wire.AppendRun(o.runs, r); len(o.runs) >= flushBytes {
		state.Wake(o.full)
	}
}

func (o *outbox) addUpdate(u update) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if !o.updates.add(u) {
		o.lost = true
	} else if o.updates.bytes >= flushBytes {
		state.Wake(o.full)
	}
}

// take empties the outbox, and reports whether anything was lost since the last call.
func (o *outbox) take() (updates []update, lost bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	updates, lost = o.updates.take(), o.lost
	if len(o.runs) > 0 {
		updates = append(updates, update{kind: wire.Delta, body: slices.Clone(o.runs), since: o.since})
	}
	o.runs, o.lost = o.runs[:0], false
	return updates, lost
}
