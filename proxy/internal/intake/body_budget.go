package intake

import (
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"kvca/proxy/internal/apierror"
)

// maxCopyWait bounds a wait for other requests' working copies. Those last milliseconds, or up to 2 s
// while the model lists are read for an unknown name.
const maxCopyWait = 5 * time.Second

// bodyBudget bounds the bytes that bodies and their copies take together.
//
// A body is held until its answer begins, so one that does not fit is refused. A working copy lasts
// only while a body is parsed or edited, so whatever lacks room because of one waits for it. The
// working copies of one request at a time may exceed the limit: otherwise a budget that is full of
// bodies could parse none of them.
type bodyBudget struct {
	limit int64
	used  atomic.Int64 // written under mu

	mu      sync.Mutex
	working int64         // the part of used that working copies take
	freed   chan struct{} // closed when working copies are released; nil while nothing waits
}

// budgetClaim asks for room in a bodyBudget.
type budgetClaim struct {
	bytes   int64
	working bool // for working copies
	// headroom is the part of the limit that must stay free, unless the budget holds nothing but the
	// request's own bytes. So a body of any permitted size can pass.
	headroom float64
	own      int64
}

// reserve books bytes of a body, and reports whether there was room. Negative ones are freed.
func (b *bodyBudget) reserve(want budgetClaim) bool { return want.bytes == 0 || b.awaitRoom(want) }

// release frees what reserve has booked.
func (b *bodyBudget) release(n int64) { b.reserve(budgetClaim{bytes: -n}) }

// reserveCopies books n bytes of working copies, and reports whether there was room within maxCopyWait.
func (b *bodyBudget) reserveCopies(n int64) bool {
	return b.awaitRoom(budgetClaim{bytes: n, working: true})
}

// releaseCopies frees what reserveCopies has booked.
func (b *bodyBudget) releaseCopies(n int64) {
	if n == 0 {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.used.Add(-n)
	b.working -= n
	if b.freed != nil {
		close(b.freed)
		b.freed = nil
	}
}

func (b *bodyBudget) awaitRoom(want budgetClaim) bool {
	booked, freed := b.tryReserve(want)
	if freed == nil {
		return booked
	}
	for timeout := time.After(maxCopyWait); freed != nil; booked, freed = b.tryReserve(want) {
		select {
		case <-freed:
		case <-timeout:
			return false
		}
	}
	return booked
}

// tryReserve makes a booking. If only working copies are in the way, it returns a channel to wait on.
func (b *bodyBudget) tryReserve(want budgetClaim) (booked bool, freed <-chan struct{}) {
	b.mu.Lock()
	defer b.mu.Unlock()
	n, working := want.bytes, want.working
	excess := b.used.Load() + n - b.limit
	if b.used.Load() > want.own {
		excess += int64(want.headroom * float64(b.limit))
	}
	switch {
	case excess <= 0, n < 0, working && b.working == 0:
		b.used.Add(n)
		if working {
			b.working += n
		}
		return true, nil
	case !working && excess > b.working:
		return false, nil
	case b.freed == nil:
		b.freed = make(chan struct{})
	}
	return false, b.freed
}

// exhausted is the client's error when there is no room.
func (b *bodyBudget) exhausted() error {
	return apierror.Unavailable("gateway_busy", fmt.Sprintf("The gateway already holds %d bytes of request bodies, and has no room for this one. Try again shortly.", b.used.Load()))
}
