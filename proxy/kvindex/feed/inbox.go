package feed

import (
	"context"
	"sync"

	"kvca/state"
)

// kind is what an item of the inbox is.
type kind uint8

const (
	liveBatch kind = iota
	replayBatch
	replayEnd
	replayFailed
	connectionUp
	connectionDown
	connectionFailed
	otherEngine
	malformed
	lossMark // live batches were dropped here
	voidMark
	resyncMark
)

// item is one input of the machine, as the sockets' goroutines leave it.
type item struct {
	kind  kind
	batch batch
	id    uint64 // of the replay
	err   error
}

// maxSpareItems is the capacity, in items, that is kept after a burst.
const maxSpareItems = 1024

func (i *item) size() int { return len(i.batch.payload) + batchOverheadBytes }

// inbox queues the sockets' input for the worker. Beyond max bytes, live batches are dropped and
// leave a lossMark, and a replay's reader blocks. A single item always fits, however long it is.
type inbox struct {
	max  int
	wake chan struct{} // holds one token if there is something to take

	mu      sync.Mutex
	room    chan struct{} // closed and renewed when items were taken
	items   []item
	spare   []item
	live    int // bytes of live batches in items
	replay  int
	dropped uint64
	lossy   bool // the last live batch was dropped
}

func newInbox(maxBytes int) *inbox {
	return &inbox{max: maxBytes, wake: make(chan struct{}, 1), room: make(chan struct{})}
}

// put adds a small item that must not be lost. It needs no bound: such items come no faster than
// sockets are opened.
func (b *inbox) put(i item) {
	b.mu.Lock()
	b.items = append(b.items, i)
	b.mu.Unlock()
	state.Wake(b.wake)
}

// putLive adds a live batch, or drops it. It never waits.
func (b *inbox) putLive(batch batch) {
	i := item{kind: liveBatch, batch: batch}
	b.mu.Lock()
	switch {
	case b.live > 0 && b.live+i.size() > b.max:
		b.dropped++
		if !b.lossy {
			b.lossy = true
			b.items = append(b.items, item{kind: lossMark})
		}
	default:
		b.lossy = false
		b.live += i.size()
		b.items = append(b.items, i)
	}
	b.mu.Unlock()
	state.Wake(b.wake)
}

// putMalformed reports a malformed message, unless the last item already does.
func (b *inbox) putMalformed(err error) {
	b.mu.Lock()
	if n := len(b.items); n == 0 || b.items[n-1].kind != malformed {
		b.items = append(b.items, item{kind: malformed, err: err})
	}
	b.mu.Unlock()
	state.Wake(b.wake)
}

// putReplay adds a batch of a replay, once there is space.
func (b *inbox) putReplay(ctx context.Context, i item) error {
	for {
		b.mu.Lock()
		if b.replay == 0 || b.replay+i.size() <= b.max {
			b.replay += i.size()
			b.items = append(b.items, i)
			b.mu.Unlock()
			state.Wake(b.wake)
			return nil
		}
		room := b.room
		b.mu.Unlock()
		select {
		case <-room:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// takeAll returns the queued items, valid until the next call, and the total of dropped batches.
func (b *inbox) takeAll() ([]item, uint64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	items := b.items
	clear(b.spare) // payloads of the last take
	if cap(b.spare) > maxSpareItems {
		b.spare = nil
	}
	b.items, b.spare = b.spare[:0], items
	if b.replay > 0 {
		close(b.room)
		b.room = make(chan struct{})
	}
	b.live, b.replay = 0, 0
	return items, b.dropped
}
