// Package session remembers which backend served each session's last turn, and how much
// recent work lives on each backend.
//
// The block map forgets a prompt after minutes, but an agent's session lasts for hours and
// an engine with room keeps its cache as long. One small entry a session bridges that gap.
// An entry is a hint: a wrong one costs a slower answer, never a wrong one.
//
// Places is a second table, for overload. It has the sessions that take room in the caches at this
// moment, and those that wait for it.
//
// The tables start no goroutine and read no clock. All methods are safe for concurrent use.
package session

import (
	"container/list"
	"hash/fnv"
	"sync"
	"time"

	"kvca/state"
)

const (
	// MaxSessions bounds the table, to about 8 MiB. Beyond it the least recently used
	// session is dropped.
	MaxSessions = 1 << 16
	// MaxIdle is how long a session is remembered without a turn.
	MaxIdle = 24 * time.Hour
	// FullBytes is the length of CBR from which a session counts as a whole one. A request for a
	// title occupies no engine.
	FullBytes = 16 << 10
	// maxBytes bounds the size of one prompt, whatever a peer reports.
	maxBytes = 1 << 30
)

// Key names a session of one tenant on one model. It is a keyed hash; 0 means no session.
type Key uint64

// NameKey returns the key of a model or a tenant, whose name is no secret. All nodes compute the same.
func NameKey(name string) Key {
	h := fnv.New64a()
	h.Write([]byte(name))
	return Key(h.Sum64())
}

// Turn is the last request of a session.
type Turn struct {
	Key Key
	// Slot is the backend, and Generation its generation in the block map at that time.
	Slot       state.Slot
	Generation uint64
	// Bytes is the prompt's length in bytes of CBR; at most FullBytes until an answer has begun.
	Bytes int64
	// At is the time since the node's epoch. It is negative for a turn that a peer
	// served before this node started.
	At time.Duration
}

// Table holds the last turn of each session. The zero value is ready.
type Table struct {
	mu        sync.Mutex
	byKey     map[Key]*list.Element
	turns     list.List // of *Turn, the most recently used first
	residents [len(fadeTimes)]residentSums
	// recent has the latest turns of each backend, in the order in which they were recorded.
	recent map[state.Slot][]*Turn

	adapters adapterTable
}

// Record stores a turn, unless a later one of its session is known. Recording the same
// turns again or in another order gives the same result, while their times differ.
func (t *Table) Record(turn Turn) {
	turn.Bytes = min(max(turn.Bytes, 0), maxBytes)
	if turn.isAdapterUse() {
		t.adapters.record(turn)
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	e := t.byKey[turn.Key]
	switch {
	case e != nil && e.Value.(*Turn).At > turn.At:
		return
	case e == nil && len(t.byKey) < MaxSessions:
		e = t.turns.PushFront(new(Turn))
	case e == nil:
		e = t.turns.Back()
		t.remove(e.Value.(*Turn))
	default:
		t.remove(e.Value.(*Turn))
	}
	if t.byKey == nil {
		t.byKey = make(map[Key]*list.Element)
	}
	*e.Value.(*Turn), t.byKey[turn.Key] = turn, e
	t.turns.MoveToFront(e)
	t.count(&turn, 1)
	if !turn.isNote() {
		t.addRecent(e.Value.(*Turn))
	}
}

func (t *Table) remove(turn *Turn) {
	t.count(turn, -1)
	t.removeRecent(turn)
	delete(t.byKey, turn.Key)
}

// Last returns a session's last turn; false if it is unknown or idle for more than MaxIdle.
func (t *Table) Last(key Key, now time.Duration) (Turn, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if e := t.byKey[key]; e != nil && now-e.Value.(*Turn).At <= MaxIdle {
		return *e.Value.(*Turn), true
	}
	return Turn{}, false
}

// Recent returns the last turns of the n most recently used sessions, the oldest first. Uses of
// adapters follow them, and take up to half of n.
func (t *Table) Recent(n int) []Turn {
	uses := t.adapters.recent(n / 2)
	t.mu.Lock()
	defer t.mu.Unlock()
	turns := make([]Turn, min(n-len(uses), len(t.byKey)))
	for i, e := len(turns)-1, t.turns.Front(); i >= 0; i, e = i-1, e.Next() {
		turns[i] = *e.Value.(*Turn)
	}
	return append(turns, uses...)
}
