package cluster

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"kvca/state"
	"kvca/state/ledger"
	"kvca/state/ring"
)

// backendState is one backend as this node knows it.
type backendState struct {
	id     string
	key    uint64
	number state.BackendNumber
	// generation is the cluster's count of the times its cache was lost.
	generation atomic.Uint64
	// adopted is when the generation last came from a peer, 0 never.
	adopted atomic.Int64
	// age is how long the oldest location in its full mirror has been idle, as
	// the owner says, in milliseconds plus one; 0 if it is not full.
	age atomic.Uint64
	// requested is whether every peer is due to be asked for the backend's locations; fetched,
	// whether one has sent them all, or all have been asked.
	requested, fetched atomic.Bool
	// newUntil is the time, by Config.Now, before which this node gives away none of its slots as
	// the owner.
	newUntil atomic.Int64

	// ownership.mu guards the fields below.
	role ledger.Role
	// until is when learning ends, or when a former owner stops answering.
	until time.Duration
}

// backendTable finds entries by backend number and by key. It is read for every frame and
// written when the fleet changes.
type backendTable struct {
	mu       sync.RWMutex
	byNumber []*backendState
	byKey    map[uint64]*backendState
}

// open adds a backend. It returns nil if another one has the same key.
func (b *backendTable) open(s state.BackendNumber, id string) *backendState {
	b.mu.Lock()
	defer b.mu.Unlock()
	e := &backendState{id: id, key: ring.Key(id), number: s}
	if b.byKey[e.key] != nil {
		return nil
	}
	for int(s) >= len(b.byNumber) {
		b.byNumber = append(b.byNumber, nil)
	}
	b.byKey[e.key], b.byNumber[s] = e, e
	return e
}

func (b *backendTable) close(s state.BackendNumber) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if int(s) < len(b.byNumber) && b.byNumber[s] != nil {
		delete(b.byKey, b.byNumber[s].key)
		b.byNumber[s] = nil
	}
}

// withNumber returns backend s, nil for none.
func (b *backendTable) withNumber(s state.BackendNumber) *backendState {
	b.mu.RLock()
	defer b.mu.RUnlock()
	if int(s) < len(b.byNumber) {
		return b.byNumber[s]
	}
	return nil
}

// keyAt returns the key of backend s, or 0 and false.
func (b *backendTable) keyAt(s state.BackendNumber) (key uint64, ok bool) {
	if e := b.withNumber(s); e != nil {
		return e.key, true
	}
	return 0, false
}

// withKey returns the backend of that key, nil for one that this node does not know.
func (b *backendTable) withKey(key uint64) *backendState {
	b.mu.RLock()
	defer b.mu.RUnlock()
	return b.byKey[key]
}

func (b *backendTable) count() int {
	b.mu.RLock()
	defer b.mu.RUnlock()
	return len(b.byKey)
}

// all lists the backends in the order of their numbers.
func (b *backendTable) all() []*backendState {
	b.mu.RLock()
	defer b.mu.RUnlock()
	return slices.DeleteFunc(slices.Clone(b.byNumber), func(e *backendState) bool { return e == nil })
}

// sameRestart is how long after a peer this node may notice the same restart: the
// metrics of an idle backend are read every 16 s, give or take a tenth.
const sameRestart = 20 * time.Second
