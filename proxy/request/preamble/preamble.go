// Package preamble distinguishes conversations that have no id and begin with the same messages, as
// when an application puts worked examples or a greeting before each user's text.
//
// A conversation is identified by its first message. That needs no memory, so all nodes agree. But
// a node may see several conversations begin that are equal up to their last user message, and none
// of whose earlier messages has come as a request of its own. Those messages are then a shared
// preamble, and a conversation is identified by the message after it.
//
// The node informs the other nodes through [Notes], at the cost of a few entries for each
// application. The conversations from which it has learned are noted too, and keep the key that
// they had.
package preamble

import (
	"slices"
	"sync"
	"time"

	"github.com/dchest/siphash"
)

const (
	// minConversations is how many conversations make a preamble a shared one. A few may be one
	// user's edits.
	minConversations = 4
	// renewAfter is the age at which a note that is in use is written again, so that it stays and
	// new nodes get it.
	renewAfter = 30 * time.Second
)

// The kinds of note. Each is a salt for the hash of some leading messages, and nodes must agree on
// them.
const (
	// noteShared says that the messages are a shared preamble.
	noteShared uint64 = 0x7368617265640001
	// noteBegins says of a first message that a shared preamble begins with it.
	noteBegins uint64 = 0x626567696e730002
	// noteEarly says that the messages began a conversation before their preamble was known to be
	// shared.
	noteEarly uint64 = 0x6561726c79000003
)

// Notes is a set of keys that all nodes share. It may lose any.
type Notes interface {
	Put(key uint64)
	Find(key uint64) (age time.Duration, found bool)
}

// Conversation is the messages of a request after its system text.
type Conversation struct {
	// K0 and K1 are the key of the hash, which is secret and of one tenant and model.
	K0, K1 uint64
	// Messages are encoded, and Ends has the offsets at which the first of them end. It is not
	// empty.
	Messages []byte
	Ends     []int
	// LastUser is the index of the last message that the user has written, or -1. It may lie beyond
	// Ends.
	LastUser int
}

// next extends the hash of the messages before the one at index i.
func (c *Conversation) next(hash uint64, i int) uint64 {
	if i == 0 {
		return siphash.Hash(c.K0, c.K1, c.Messages[:c.Ends[0]])
	}
	return siphash.Hash(hash, c.K1, c.Messages[c.Ends[i-1]:c.Ends[i]])
}

// Key returns the hash that is the same in all turns of the conversation. It changes no note.
func Key(c *Conversation, notes Notes) uint64 {
	key, _ := findKey(c, readOnly{notes})
	return key
}

type readOnly struct{ Notes }

func (readOnly) Put(uint64) {}

// findKey hashes the conversation up to the message after its longest shared preamble, or else its
// first message. It also returns the hash of that first message.
func findKey(c *Conversation, notes Notes) (key, first uint64) {
	first = c.next(0, 0)
	if len(c.Ends) == 1 || !use(notes, first^noteBegins) {
		return first, first
	}
	key = first
	for i, before := 1, first; i < len(c.Ends); i++ {
		hash := c.next(before, i)
		if use(notes, before^noteShared) && !use(notes, hash^noteEarly) {
			key = hash
		}
		before = hash
	}
	return key, first
}

// use reports whether a key is noted, and renews the note.
func use(notes Notes, key uint64) bool {
	age, found := notes.Find(key)
	if found && age >= renewAfter {
		notes.Put(key)
	}
	return found
}

// Learner finds shared preambles in one node's requests. The zero value is ready, and takes up to
// 6 MiB. It is safe for concurrent use.
type Learner struct {
	mu sync.Mutex
	// starts has the hashes of the first request that this node has seen of each conversation, up
	// to its last user message.
	starts recent[struct{}]
	// early maps the messages before the last user message to the starts that followed them before
	// they were known to be shared.
	early recent[[]uint64]
}

// Key is the function Key for a request that is served. It learns from the request.
//
// Say each request has two worked examples, and then a user's question. The examples are the
// preamble, and the hash up to the question is the conversation's start. The first three such
// conversations keep the hash of the first message as their key, and are noted as early. The fourth
// shows that the preamble is shared, so it and all later ones are identified by their start.
func (l *Learner) Key(c *Conversation, notes Notes) uint64 {
	key, first := findKey(c, notes)
	preamble, start, isNew := l.findStart(c, first)
	if !isNew || c.LastUser == 0 {
		return key
	}
	_, shared := notes.Find(preamble ^ noteShared)
	early, shared := l.addStart(preamble, start, shared)
	for _, other := range early {
		notes.Put(other ^ noteEarly)
	}
	if shared && key != start {
		if _, isEarly := notes.Find(start ^ noteEarly); !isEarly {
			key = start
		}
		notes.Put(preamble ^ noteShared)
		notes.Put(first ^ noteBegins)
	}
	return key
}

// findStart reports whether this node has seen no earlier turn of the conversation. It then returns
// the hashes of the messages without and with the last user message, and remembers the latter.
func (l *Learner) findStart(c *Conversation, first uint64) (preamble, start uint64, isNew bool) {
	if c.LastUser < 0 || c.LastUser >= len(c.Ends) {
		return 0, 0, false
	}
	start = first
	for i := 1; !l.isStart(start, i > c.LastUser); i++ {
		if i > c.LastUser {
			return preamble, start, true
		}
		preamble, start = start, c.next(start, i)
	}
	return 0, 0, false
}

// isStart reports whether a conversation has begun with these messages. If not, add says that one
// does so now.
func (l *Learner) isStart(hash uint64, add bool) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	_, found := l.starts.get(hash)
	if found || add {
		l.starts.put(hash, struct{}{})
	}
	return found
}

// addStart counts a conversation after a preamble, and reports whether that is shared now. early
// are the starts to note as such. A lone one waits for a second, since most preambles never get a
// second.
func (l *Learner) addStart(preamble, start uint64, known bool) (early []uint64, shared bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	early, _ = l.early.get(preamble)
	if known || len(early) == minConversations-1 {
		l.early.put(preamble, nil)
		return early, true
	}
	early = append(slices.Clip(early), start)
	l.early.put(preamble, early)
	if len(early) == 1 {
		return nil, false
	}
	return early, false
}

// generationSize is how many further keys must be put before a key may be forgotten.
const generationSize = 1 << 14

// recent is a map that keeps the keys that were put last, up to twice generationSize. The zero
// value is ready.
type recent[V any] struct {
	newer, older map[uint64]V
}

func (r *recent[V]) get(key uint64) (V, bool) {
	if v, found := r.newer[key]; found {
		return v, true
	}
	v, found := r.older[key]
	return v, found
}

func (r *recent[V]) put(key uint64, v V) {
	if r.newer == nil || len(r.newer) == generationSize {
		r.older = r.newer
		r.newer = make(map[uint64]V)
	}
	r.newer[key] = v
}
