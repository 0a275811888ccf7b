package agent

import "kvca/state/kvindex"

// block is one block of an engine's cache.
type block struct {
	hash uint64
	// parent is its parent, nil for a block that begins a prompt; children counts the
	// blocks whose parent it is.
	parent   *block
	children int32
	size     int32 // of the block in tokens, as the event said
	tokens   []uint32
	extra    uint64
	extras   bool
	lora     string
	salt     string
	// counts is how often it was stored in each tier and not removed.
	counts [kvindex.Tiers]uint32
	// sentTiers has the tiers that were sent to the node. resend means that the node has only its hash,
	// but its tokens are now known.
	sentTiers uint8
	resend    bool
	// hitEnd says whether it is a checkpoint, and sentHitEnd what the node knows of that.
	hitEnd, sentHitEnd kvindex.HitEnd

	links [2]links // by listID
}

// blockBytes is a block's memory without its tokens, including its map entry and allocator
// rounding.
const blockBytes = 232

func (b *block) bytes() int64 { return blockBytes + 4*int64(cap(b.tokens)) }

// held has a bit for each tier that the engine holds it in.
func (b *block) held() (tiers uint8) {
	for t, n := range b.counts {
		if n > 0 {
			tiers |= 1 << t
		}
	}
	return tiers
}

// idle reports whether the block can be forgotten: the engine, the node and its children no longer
// need it.
func (b *block) idle() bool { return b.sentTiers == 0 && b.children == 0 && b.held() == 0 }

// listID names one of the lists that a block can be in.
type listID uint8

const (
	inOrder listID = iota // all blocks, each after its parent
	inQueue               // the blocks with unsent changes
)

// links are a block's neighbours in one list.
type links struct{ prev, next *block }

// blockList is a list that is linked through its blocks.
type blockList struct {
	id          listID
	first, last *block
}

func (l *blockList) has(b *block) bool { return l.first == b || b.links[l.id].prev != nil }

// push appends b, unless it is in the list.
func (l *blockList) push(b *block) {
	if l.has(b) {
		return
	}
	if b.links[l.id].prev = l.last; l.last == nil {
		l.first = b
	} else {
		l.last.links[l.id].next = b
	}
	l.last = b
}

// remove takes b out, if it is in the list.
func (l *blockList) remove(b *block) {
	if !l.has(b) {
		return
	}
	at := b.links[l.id]
	if at.prev == nil {
		l.first = at.next
	} else {
		at.prev.links[l.id].next = at.next
	}
	if at.next == nil {
		l.last = at.prev
	} else {
		at.next.links[l.id].prev = at.prev
	}
	b.links[l.id] = links{}
}
