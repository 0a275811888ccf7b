// Package session tracks conversations and agent runs across their requests.
//
// A session is one conversation or agent run, and a turn is one request of a session. Sizes are in bytes of CBR, the
// canonical byte representation of a prompt. A chain is the list of a prompt's block hashes, each of which covers the
// whole prefix up to its block. Times are durations since the node's epoch. A backend's generation increases whenever
// the backend loses its cache.
//
// # Session affinity
//
// The block map forgets a prompt after minutes, but an agent's session can last for hours, and an engine with spare
// memory keeps the prompt cached for just as long. Table bridges that gap: it stores the backend that served the last
// turn of each session. An entry is only a hint. A wrong entry can make a response slower, but never incorrect. Ranks
// does the same for the data-parallel ranks within a backend.
//
// # Session admission
//
// When sessions need more KV cache than the engines have, the router admits some sessions and queues the others.
// Package kvca/router/holding has the rules, and Places is the table behind them. It uses these terms:
//
//   - A place is a session's reservation of space in one cache.
//   - A resident is an admitted session: its turn is running, or it is paused between two turns and still has its
//     place. (The type Residents belongs to Table, and counts all recent sessions of a backend, admitted or not.)
//   - A waiter is a turn that is queued for a place.
//   - A question is a single request that is not expected to have a next turn.
//   - An opening is a first turn for which more turns are expected, because the client sent a session ID or tools.
//   - The refill time is the time that an engine needs to prefill as much as its cache holds.
//
// The tables start no goroutine and read no clock. Table, Places and Ranks are safe for concurrent use.
package session

import (
	"container/list"
	"hash/fnv"
	"math"
	"slices"
	"sync"
	"time"

	"kvca/state"
)

const (
	// MaxSessions limits the table to about 8 MiB. At the limit, the least recently used session is dropped.
	MaxSessions = 1 << 16
	// MaxIdle is how long the table remembers a session after its last turn.
	MaxIdle = 24 * time.Hour
	// FullBytes is the prompt length from which a session counts as one whole session. A shorter prompt, such as a
	// request for a chat's title, counts as a fraction, since it hardly occupies an engine.
	FullBytes = 16 << 10
	// maxBytes limits the recorded size of one prompt, whatever a peer reports.
	maxBytes = 1 << 30
)

// Key identifies a session of one tenant on one model. It is a keyed hash, and 0 means no session.
type Key uint64

// NameKey returns the key for a name that is not secret, such as a model's or a tenant's. All nodes compute the same
// key.
func NameKey(name string) Key {
	h := fnv.New64a()
	h.Write([]byte(name))
	return Key(h.Sum64())
}

// Turn describes the most recent request of a session.
type Turn struct {
	Key Key
	// Backend served the request. Generation is that backend's generation in the block map at the time.
	Backend    state.BackendNumber
	Generation uint64
	// Bytes is the prompt's length. It is capped at FullBytes until the response has begun.
	Bytes int64
	// At is the time of the request. It is negative if a peer served the request before this node started.
	At time.Duration
}

// Table stores the last turn of each session, with LRU eviction. The zero value is ready to use.
type Table struct {
	mu        sync.Mutex
	byKey     map[Key]*list.Element
	turns     list.List // of *Turn, most recently used first
	residents [len(fadeTimes)]residentSums
	// recent lists the latest turns of each backend, in the order in which they were recorded.
	recent map[state.BackendNumber][]*Turn

	adapters adapterTable
}

// Record stores a turn, unless the table has a later turn of the same session. Recording is idempotent, and the order
// of calls does not matter as long as the turns have different times.
func (t *Table) Record(turn Turn) {
	turn.Bytes = min(max(turn.Bytes, 0), maxBytes)
	// A Turn with 0 bytes and a LoRA adapter's key is not a session. It reports that the backend has used the adapter.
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

// Last returns a session's last turn. It returns false if the session is unknown or has been idle for more than
// MaxIdle.
func (t *Table) Last(key Key, now time.Duration) (Turn, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if e := t.byKey[key]; e != nil && now-e.Value.(*Turn).At <= MaxIdle {
		return *e.Value.(*Turn), true
	}
	return Turn{}, false
}

// Recent returns up to n entries: the last turns of the most recently used sessions, oldest first, followed by the
// latest uses of LoRA adapters. The adapter uses take at most half of n.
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

// noteTag marks the keys of notes, in the bits of adapterMask. It is part of the peer protocol.
const noteTag Key = 0x4e6f74 << 40

// NoteKey returns the key of a note, which keeps the lower 40 bits of hash.
//
// A note is a flag that all nodes share: the flag is set if its key is in the Table. It is recorded and sent to peers
// as a Turn with 0 bytes. It expires and is evicted like a session, but does not count toward the load of its backend.
func NoteKey(hash uint64) Key { return noteTag | Key(hash)&^adapterMask }

func (t *Turn) isNote() bool { return t.Bytes == 0 && t.Key&adapterMask == noteTag }

// maxRecent is the number of turns that Table.recent keeps for each backend.
const maxRecent = 32

// addRecent adds a turn to the latest turns of its backend. It drops the oldest turn if the list is full.
func (t *Table) addRecent(turn *Turn) {
	if t.recent == nil {
		t.recent = make(map[state.BackendNumber][]*Turn)
	}
	turns := t.recent[turn.Backend]
	if len(turns) == maxRecent {
		turns = slices.Delete(turns, 0, 1)
	}
	t.recent[turn.Backend] = append(turns, turn)
}

func (t *Table) removeRecent(turn *Turn) {
	turns := t.recent[turn.Backend]
	if i := slices.Index(turns, turn); i >= 0 {
		t.recent[turn.Backend] = slices.Delete(turns, i, i+1)
	}
}

// CountSince returns how many other sessions had their last turn at since.At or later, on the same backend and in the
// same generation. The count stops at 32.
func (t *Table) CountSince(since Turn) int {
	t.mu.Lock()
	defer t.mu.Unlock()
	n := 0
	for _, turn := range t.recent[since.Backend] {
		if turn.Key != since.Key && turn.Generation == since.Generation && turn.At >= since.At {
			n++
		}
	}
	return n
}

// fadeTimes are the time constants of the exponential decay in Residents: a session that has been idle for that long
// has a weight of 37 %. The table keeps a sum for each constant, because the turns of an RL rollout are seconds apart
// and a person's turns are minutes apart.
var fadeTimes = [...]time.Duration{2400 * time.Millisecond, 9400 * time.Millisecond, 37500 * time.Millisecond, 150 * time.Second, 10 * time.Minute}

// Residents is the sum of the sessions whose last turn ran on one backend. A session's weight decays exponentially
// while the session is idle.
type Residents struct {
	Sessions float64
	Bytes    float64
	// Generation is the backend generation that the sums belong to. A newer generation resets them.
	Generation uint64
}

func (r *Residents) add(turn *Turn, weight float64) {
	if turn.Generation > r.Generation {
		*r = Residents{Generation: turn.Generation}
	}
	if turn.Generation == r.Generation {
		r.Sessions = max(r.Sessions+weight*min(float64(turn.Bytes)/FullBytes, 1), 0)
		r.Bytes = max(r.Bytes+weight*float64(turn.Bytes), 0)
	}
}

// residentSums has the Residents of all backends for one of fadeTimes. All sums are decayed to the same time, base, so
// that reading thousands of backends takes only one call of math.Exp.
type residentSums struct {
	byBackend []Residents // indexed by Turn.Backend
	base      time.Duration
}

// count adds a turn to the sums of its backend if sign is 1, and subtracts it if sign is -1. The caller holds t.mu.
func (t *Table) count(turn *Turn, sign float64) {
	for i, fadeTime := range fadeTimes {
		sums := &t.residents[i]
		if missing := int(turn.Backend) + 1 - len(sums.byBackend); missing > 0 {
			sums.byBackend = append(sums.byBackend, make([]Residents, missing)...)
		}
		if turn.At-sums.base > fadeTime { // rebase before new weights outgrow a float's precision
			scale(sums.byBackend, fade(turn.At-sums.base, fadeTime))
			sums.base = turn.At
		}
		sums.byBackend[turn.Backend].add(turn, sign*fade(sums.base-turn.At, fadeTime))
	}
}

func fade(idle, fadeTime time.Duration) float64 { return math.Exp(-float64(idle) / float64(fadeTime)) }

func scale(residents []Residents, factor float64) {
	for i := range residents {
		residents[i].Sessions *= factor
		residents[i].Bytes *= factor
	}
}

// ResidentsWithin returns the Residents of all backends, indexed by Turn.Backend, and reuses the memory of scratch.
// Backends beyond the end of the result have no sessions. The session with the key except is not counted.
//
// fadeTime is the wanted time constant of the decay. The nearest of the table's constants is used, which is within a
// factor of 2 for values from 2.4 seconds to 10 minutes.
func (t *Table) ResidentsWithin(scratch []Residents, except Key, fadeTime, now time.Duration) []Residents {
	i := 0
	for i < len(fadeTimes)-1 && fadeTime > 2*fadeTimes[i] {
		i++
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	sums := &t.residents[i]
	scratch = append(scratch[:0], sums.byBackend...)
	if e := t.byKey[except]; e != nil {
		turn := e.Value.(*Turn)
		scratch[turn.Backend].add(turn, -fade(sums.base-turn.At, fadeTimes[i]))
	}
	scale(scratch, fade(now-sums.base, fadeTimes[i]))
	return scratch
}
