// Package session remembers which backend served each session's last turn, and how much
// recent work lives on each backend.
//
// The block map forgets a prompt after minutes, but an agent's session lasts for hours and
// an engine with room keeps its cache as long. One small entry a session bridges that gap.
// An entry is a hint: a wrong one costs a slower answer, never a wrong one.
//
// A turn is one request of a session. In the Table, a backend's residents are the sessions whose last turn ran there, and its
// generation counts the losses of its cache. Sizes are in bytes of CBR, the canonical byte representation of a prompt.
//
// Places is a second table, for overload. It has the sessions that take room in the caches at this moment, and those that wait
// for it. Here a resident is a session that has its place: its turn runs, or it has paused and keeps the place. A question is a
// single request that is not expected to go on.
//
// The tables start no goroutine and read no clock. All methods are safe for concurrent use.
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
	// Backend has served it, and Generation is that backend's generation in the block map at that time.
	Backend    state.BackendNumber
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
	recent map[state.BackendNumber][]*Turn

	adapters adapterTable
}

// Record stores a turn, unless a later one of its session is known. Recording the same
// turns again or in another order gives the same result, while their times differ.
func (t *Table) Record(turn Turn) {
	turn.Bytes = min(max(turn.Bytes, 0), maxBytes)
	// A Turn of no bytes with a LoRA adapter's key says that the backend has used that adapter. Such keys have a tag in their top 24 bits,
	// those of adapterMask.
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

// A Table also holds notes: keys that say something by being there, on all nodes. A note is recorded and sent to peers
// as a Turn of no bytes. It ages and is dropped like a session, but takes no room and no slot of its backend.

// noteTag is what the keys of notes have in the bits of adapterMask. Nodes must agree on it.
const noteTag Key = 0x4e6f74 << 40

// NoteKey returns the key of a note. It keeps the lower 40 bits of hash.
func NoteKey(hash uint64) Key { return noteTag | Key(hash)&^adapterMask }

func (t *Turn) isNote() bool { return t.Bytes == 0 && t.Key&adapterMask == noteTag }

// maxRecent is how many sessions of one backend CountSince tells apart.
const maxRecent = 32

// addRecent lists a turn among the latest of its backend, in place of the oldest if need be.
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

// CountSince returns how many other sessions had their last turn at since.At or later, on the same
// backend and in the same generation. It counts up to 32.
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

// fadeTimes are the idle times after which a session counts 37 % towards Residents. The table keeps a sum for each,
// since a rollout's turns are seconds apart and a person's are minutes.
var fadeTimes = [...]time.Duration{2400 * time.Millisecond, 9400 * time.Millisecond, 37500 * time.Millisecond, 150 * time.Second, 10 * time.Minute}

// Residents sums up the sessions of one backend. Each counts less the longer it is idle.
type Residents struct {
	Sessions float64
	Bytes    float64 // of CBR
	// Generation is the backend's generation that the sums belong to.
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

// residentSums are the residents of all backends for one of fadeTimes. All sums are as of the time base, so that
// reading thousands of them takes one exponential.
type residentSums struct {
	byBackend []Residents // indexed by Turn.Backend
	base      time.Duration
}

// count adds a turn to its backend's residents, or with the sign -1 takes it away.
func (t *Table) count(turn *Turn, sign float64) {
	for i, fadeTime := range fadeTimes {
		sums := &t.residents[i]
		if missing := int(turn.Backend) + 1 - len(sums.byBackend); missing > 0 {
			sums.byBackend = append(sums.byBackend, make([]Residents, missing)...)
		}
		if turn.At-sums.base > fadeTime { // before new weights would grow beyond a float's precision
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

// ResidentsWithin returns the residents of all backends by Turn.Backend, in the memory of scratch. Backends beyond the result's
// end have none. The session except is left out. A session counts 37 % once it has been idle for about fadeTime: within a factor
// of two, from 2.4 seconds to ten minutes.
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
