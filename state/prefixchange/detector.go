// Package prefixchange finds conversations whose tools or system text change between two turns. An
// engine must then compute everything after the change again, wherever the request goes: a time
// stamp in the system text costs more than routing can win.
//
// The block map can't distinguish such a turn from a new conversation. So the detector finds the
// last turn by the conversation's first message, and keeps recent tools and system texts in memory
// to report where they differ. It keeps only hashes of messages.
//
// A single question has no last turn. Its system text is compared with the last one that ended
// alike.
package prefixchange

import (
	"bytes"
	"hash/maphash"
	"sync"

	"kvca/state/cbr"
)

const (
	// maxConversations bounds the remembered turns, to 1 MiB. Conversations whose keys
	// share a slot displace each other.
	maxConversations = 1 << 13
	// tailBytes is how much of the end of a turn's messages identifies them.
	tailBytes = 256
	// maxEndings bounds the remembered ends of system texts, to 128 KiB.
	maxEndings = 1 << 12
	// minRepeatedBytes is how much two conversations must have in common after a difference, for
	// that to be a change.
	minRepeatedBytes = 1 << 10
	// maxPeeks bounds how often Peek compares with one turn. Each result reveals how far a guess
	// matches a stored text, so unlimited comparisons would leak that text.
	maxPeeks = 8
)

// Change says where a turn diverges from the one before. The zero value is no change.
type Change struct {
	// Where is the place in words, as [cbr.Part.Locate] gives it.
	Where string
	// LostBytes is how much of the last turn's encoded prompt is repeated behind that place, media
	// aside.
	LostBytes int
	// ReplacedBytes is how much of the system text behind that place is new, such as other
	// documents.
	ReplacedBytes int
}

// turn is what is remembered of a request.
type turn struct {
	shape
	key    uint64
	change Change // from the turn before it
	peeks  int
}

// shape identifies a request within its conversation.
type shape struct {
	head     head
	messages int    // their length in bytes
	tail     uint64 // hash of their end
}

// head has the hashes of the three parts before the conversation, as in cbr.Outline: the tools, the
// system text and the leading system messages.
type head [3]uint64

// ending is the latest head that has ended in a certain way.
type ending struct {
	key  uint64 // of the scope and the last bytes
	head head
}

// Detector compares each turn with the one before. It is safe for concurrent use.
type Detector struct {
	seed    maphash.Seed
	mu      sync.Mutex
	turns   [maxConversations]turn
	endings [maxEndings]ending
	texts   textRing
}

// New returns an empty detector. It grows to 5 MiB.
func New() *Detector { return &Detector{seed: maphash.MakeSeed()} }

// Observe compares a request with its conversation's last turn and remembers it as the
// last one. A request that is sent again is no change.
func (d *Detector) Observe(key uint64, o *cbr.Outline) Change {
	change, _ := d.ObserveInScope(key, key, o)
	return change
}

// ObserveInScope is Observe, but compares a request without a known last turn with the other
// conversations of a scope, such as a tenant's. isNew says that no remembered request had its tools
// or its system text.
func (d *Detector) ObserveInScope(scope, key uint64, o *cbr.Outline) (change Change, isNew bool) {
	s := d.shapeOf(o)
	d.mu.Lock()
	defer d.mu.Unlock()
	last := &d.turns[key%maxConversations]
	if last.key == key && last.shape == s {
		return Change{}, false
	}
	*last = turn{shape: s, key: key, change: d.compare(last, key, &s, o)}
	isNew = d.isNew(&s.head, o)
	if isNew {
		d.compareByEnding(last, scope, o)
	}
	for i, part := range o.Head {
		d.texts.put(s.head[i], compared(part))
	}
	return last.change, isNew
}

// Peek returns what Observe would find, or has found for this very request.
func (d *Detector) Peek(key uint64, o *cbr.Outline) Change {
	s := d.shapeOf(o)
	d.mu.Lock()
	defer d.mu.Unlock()
	last := &d.turns[key%maxConversations]
	if last.key == key && last.shape == s {
		return last.change
	}
	if last.peeks++; last.peeks > maxPeeks {
		return Change{}
	}
	return d.compare(last, key, &s, o)
}

func (d *Detector) shapeOf(o *cbr.Outline) shape {
	s := shape{messages: len(o.Messages), tail: d.tailOf(o.Messages)}
	for i, part := range o.Head {
		s.head[i] = maphash.Bytes(d.seed, compared(part))
	}
	return s
}

func (d *Detector) tailOf(messages []byte) uint64 {
	return maphash.Bytes(d.seed, messages[max(len(messages)-tailBytes, 0):])
}

// compared is as much of a part as is looked at.
func compared(p cbr.Part) []byte { return p.Encoded[:min(len(p.Encoded), maxTextBytes)] }

func (d *Detector) compare(last *turn, key uint64, s *shape, o *cbr.Outline) Change {
	if last.key != key || last.messages >= s.messages || last.tail != d.tailOf(o.Messages[:last.messages]) {
		return Change{} // not the next turn of that conversation
	}
	return d.compareHeads(&last.head, &s.head, o, last.messages, 0)
}

// isNew reports whether a part of a head is in no remembered request.
func (d *Detector) isNew(h *head, o *cbr.Outline) bool {
	for i, part := range o.Head {
		if len(part.Encoded) > 0 && d.texts.get(h[i]) == nil {
			return true
		}
	}
	return false
}

// compareByEnding compares a turn that has a new head with the scope's last head that ended alike,
// unless its change is known already. It remembers the new one in its place.
func (d *Detector) compareByEnding(t *turn, scope uint64, o *cbr.Outline) {
	key := scope
	for _, part := range o.Head {
		if len(part.Encoded) >= tailBytes {
			key = scope ^ d.tailOf(part.Encoded)
		}
	}
	if key == scope {
		return
	}
	last := &d.endings[key%maxEndings]
	if last.key == key && t.change.Where == "" {
		t.change = d.compareHeads(&last.head, &t.head, o, 0, minRepeatedBytes)
	}
	*last = ending{key, t.head}
}

// compareHeads returns how the head of o differs from an earlier one, with which it shares messages
// of the given size in bytes. It returns no change if fewer than least bytes are repeated.
func (d *Detector) compareHeads(last, next *head, o *cbr.Outline, messages, least int) Change {
	c, first, position := Change{LostBytes: messages}, -1, 0
	for i, part := range o.Head {
		if last[i] == next[i] {
			if first >= 0 {
				c.LostBytes += len(part.Encoded)
			}
			continue
		}
		before, after := d.texts.get(last[i]), compared(part)
		same := commonStart(before, after)
		behind := len(part.Encoded)
		if first < 0 {
			// A text that was seen before belongs to another conversation that opens alike.
			if len(before) == 0 || len(after) == 0 || d.texts.get(next[i]) != nil {
				return Change{}
			}
			first = i
			position = same
			behind -= same
		}
		replaced := 0
		if !part.Tools { // they mostly change their order
			replaced = replacedBytes(before[same:], after[same:])
		}
		c.ReplacedBytes += replaced
		c.LostBytes += behind - replaced
	}
	if first < 0 || c.LostBytes < least {
		return Change{}
	}
	c.Where = o.Head[first].Locate(position)
	return c
}

// compareStep is how many bytes are compared at once.
const compareStep = 64

func commonStart(a, b []byte) (n int) {
	most := min(len(a), len(b))
	for n+compareStep <= most && bytes.Equal(a[n:n+compareStep], b[n:n+compareStep]) {
		n += compareStep
	}
	for n < most && a[n] == b[n] {
		n++
	}
	return n
}

func commonEnd(a, b []byte) (n int) {
	most := min(len(a), len(b))
	for n+compareStep <= most && bytes.Equal(a[len(a)-n-compareStep:len(a)-n], b[len(b)-n-compareStep:len(b)-n]) {
		n += compareStep
	}
	for n < most && a[len(a)-n-1] == b[len(b)-n-1] {
		n++
	}
	return n
}

const (
	// probes is at how many places replacedBytes looks for old text.
	probes = 8
	// probeReach is how far that text may have moved, in bytes.
	probeReach = 256
)

// replacedBytes estimates how much of after is not in before. Their common end is in both. So is
// the text between two time stamps, which is found near its old place.
func replacedBytes(before, after []byte) (replaced int) {
	middle := len(after) - commonEnd(before, after)
	if middle < probes*compareStep {
		return middle
	}
	for i := range probes {
		at := middle*i/probes + (middle/probes-compareStep)/2
		near := before[min(max(at-probeReach, 0), len(before)):min(at+compareStep+probeReach, len(before))]
		if !bytes.Contains(near, after[at:at+compareStep]) {
			replaced += middle / probes
		}
	}
	return replaced
}

const (
	// ringBytes bounds all stored texts, maxTextBytes one of them, and maxTexts their number.
	ringBytes    = 4 << 20
	maxTextBytes = 128 << 10
	maxTexts     = 1 << 12
)

// textRing stores texts by their hash. New ones overwrite the oldest, so a stream of
// distinct prompts allocates nothing. It is not safe for concurrent use.
type textRing struct {
	ring    []byte
	written int64 // bytes so far, over all rounds
	index   [maxTexts]storedText
}

type storedText struct {
	hash       uint64
	start, end int64 // as counted by written
}

// get returns the text of that hash, or nil. It is valid until the next put.
func (r *textRing) get(hash uint64) []byte {
	t := r.index[hash%maxTexts]
	if t.hash != hash || t.end == 0 || r.written-t.start > ringBytes {
		return nil
	}
	return r.ring[t.start%ringBytes:][:t.end-t.start]
}

// put stores a text of at most maxTextBytes, unless it is in the newer half of the ring.
func (r *textRing) put(hash uint64, text []byte) {
	t := &r.index[hash%maxTexts]
	if len(text) == 0 || t.hash == hash && r.written-t.start < ringBytes/2 {
		return
	}
	if r.ring == nil {
		r.ring = make([]byte, ringBytes)
	}
	if rest := ringBytes - r.written%ringBytes; rest < int64(len(text)) {
		r.written += rest // a text never wraps
	}
	*t = storedText{hash: hash, start: r.written, end: r.written + int64(len(text))}
	copy(r.ring[t.start%ringBytes:], text)
	r.written = t.end
}
