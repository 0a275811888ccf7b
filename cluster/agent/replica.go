package agent

import (
	"slices"
	"sync"
	"sync/atomic"

	"kvca/cluster/wire"
	"kvca/state/kvindex"
)

// Replica is the agent's copy of the cache of one backend's rank. It is safe for concurrent use.
type Replica struct {
	backend string
	id      wire.SourceID
	memory  *memory
	wake    func() // wakes the sender

	mu      sync.Mutex
	blocks  map[uint64]*block
	order   blockList
	words   map[string]string // adapters and salts, one copy of each
	live    bool
	problem string

	// The state of the stream to the node.
	streaming bool
	offered   bool // the node has the current offer
	part      wire.Part
	queue     blockList
	run       wire.Event // the event being built
	path      []*block   // scratch
}

// maxTokens is the largest block whose tokens are kept.
const maxTokens = 1 << 14

// memory is the memory budget that all replicas share.
type memory struct {
	used     atomic.Int64
	maxBytes int64
	onFull   func() // called for each block that does not fit
}

func (m *memory) reserve(n int64) bool {
	if m.used.Add(n) > m.maxBytes {
		m.used.Add(-n)
		m.onFull()
		return false
	}
	return true
}

func newReplica(backend string, id wire.SourceID, m *memory, wake func()) *Replica {
	return &Replica{
		backend: backend, id: id, memory: m, wake: wake, order: blockList{id: inOrder}, queue: blockList{id: inQueue},
		blocks: make(map[uint64]*block), words: make(map[string]string),
	}
}

// Store adds blocks. It returns kvindex.ErrOrphan if the parent is unknown, and kvindex.ErrFull if
// memory runs out; the remaining blocks are then skipped.
func (m *Replica) Store(e *kvindex.Stored) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	known := hasTokens(e)
	var up *block
	if e.HasParent {
		up = m.blocks[e.Parent]
		if up != nil && up.held() == 0 {
			up = nil // a ghost
		}
		if known && (up == nil || up.tokens == nil) {
			return kvindex.ErrOrphan
		}
	}
	for i, h := range e.Hashes {
		b := m.blocks[h]
		if b == nil {
			b = &block{hash: h, size: int32(min(max(e.BlockSize, 0), wire.MaxBlockSize))}
			if !m.add(b) {
				return kvindex.ErrFull
			}
		}
		if known && b.tokens == nil && !m.setTokens(b, up, e, i) {
			m.forgetIfIdle(b)
			return kvindex.ErrFull
		}
		m.count(b, min(e.Tier, kvindex.Remote), 1)
		up = b
	}
	return nil
}

// add adds a block without tokens. It returns false if memory is exhausted.
func (m *Replica) add(b *block) bool {
	if !m.memory.reserve(b.bytes()) {
		return false
	}
	m.blocks[b.hash] = b
	m.order.push(b)
	return true
}

// setTokens gives a hash-only block its parent and the tokens of the i-th block of e. It returns
// false if memory is exhausted.
func (m *Replica) setTokens(b, up *block, e *kvindex.Stored, i int) bool {
	tokens := slices.Clone(e.Tokens[i*e.BlockSize : (i+1)*e.BlockSize])
	if !m.memory.reserve(4 * int64(cap(tokens))) {
		return false
	}
	b.tokens, b.size, b.lora = tokens, int32(e.BlockSize), m.intern(e.LoRA)
	if b.parent = up; up == nil {
		b.salt = m.intern(e.Salt)
	} else {
		up.children++
		m.order.remove(b)
		m.order.push(b)
	}
	if b.extras = e.Extras != nil && i < len(e.Extras); b.extras {
		b.extra = e.Extras[i]
	}
	if b.sentTiers != 0 {
		b.resend = true
		m.queue.push(b)
	}
	return true
}

// hasTokens reports whether an event has tokens, within the limits of the wire format.
func hasTokens(e *kvindex.Stored) bool {
	return e.BlockSize > 0 && e.BlockSize <= maxTokens && len(e.Tokens) == len(e.Hashes)*e.BlockSize &&
		len(e.LoRA) <= wire.MaxWord && len(e.Salt) <= wire.MaxWord
}

// maxWords bounds the interned adapter names and salts. Further ones are stored with each block.
const maxWords = 1 << 14

func (m *Replica) intern(s string) string {
	if s == "" || len(m.words) >= maxWords {
		return s
	}
	if w, ok := m.words[s]; ok {
		return w
	}
	m.words[s] = s
	return s
}

// count notes that a block was stored in a tier, or removed from it.
func (m *Replica) count(b *block, t kvindex.Tier, by int) {
	before := b.held()
	b.counts[t] += uint32(by)
	if b.held() == 0 && b.hitEnd == kvindex.Checkpoint {
		b.hitEnd = kvindex.NoCheckpoint
	}
	if m.streaming && before != b.held() {
		m.queue.push(b)
		m.wake()
	}
	m.forgetIfIdle(b)
}

// forgetIfIdle forgets an idle block, and the ancestors that only it needed.
func (m *Replica) forgetIfIdle(b *block) {
	for b != nil && b.idle() {
		up := b.parent
		delete(m.blocks, b.hash)
		m.order.remove(b)
		m.queue.remove(b)
		m.memory.used.Add(-b.bytes())
		if b.parent = nil; up != nil {
			up.children--
		}
		b = up
	}
}

// Remove removes blocks from a tier, and returns how many were unknown.
func (m *Replica) Remove(hashes []uint64, t kvindex.Tier) (unknown int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, h := range hashes {
		b := m.blocks[h]
		if b == nil || b.counts[min(t, kvindex.Remote)] == 0 {
			unknown++
			continue
		}
		m.count(b, min(t, kvindex.Remote), -1)
	}
	return unknown
}

// SetCheckpoint says whether a block is a checkpoint, as kvindex.Source.SetCheckpoint does. In a
// model with linear attention or a sliding window, a cache hit can end only with such a block.
func (m *Replica) SetCheckpoint(hash uint64, on bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	b := m.blocks[hash]
	if b == nil || b.held() == 0 {
		return
	}
	b.hitEnd = kvindex.HitEndOf(on)
	if m.streaming {
		m.queue.push(b)
		m.wake()
	}
}

// Reset forgets all blocks, because the engine's cache is empty or unknown.
func (m *Replica) Reset() {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, b := range m.blocks {
		m.memory.used.Add(-b.bytes())
	}
	clear(m.words)
	m.blocks, m.order, m.queue = make(map[uint64]*block), blockList{id: inOrder}, blockList{id: inQueue}
	if m.streaming {
		m.part.Reset = true
		m.wake()
	}
}

// SetLive sets whether the replica reflects the engine's current cache.
func (m *Replica) SetLive(on bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.live != on {
		m.live, m.offered = on, false
		m.wake()
	}
}

// SetProblem records why the feed does not work, or "" if it does.
func (m *Replica) SetProblem(problem string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.problem != problem {
		m.problem, m.offered = problem, false
		m.wake()
	}
}

// partBytes is the target size of a part.
const partBytes = 16 << 10

// offer returns the current offer, and whether it still has to be sent.
func (m *Replica) offer() (o wire.SourceOffer, due bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	due, m.offered = !m.offered, true
	return wire.SourceOffer{ID: m.id, Live: m.live, Problem: m.problem}, due
}

// startStream starts a stream by queueing all blocks.
func (m *Replica) startStream(epoch uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.endStream()
	m.streaming = true
	m.part = wire.Part{ID: m.id, Epoch: epoch, Begin: true, Ack: true}
	for b := m.order.first; b != nil; b = b.links[inOrder].next {
		if b.held() != 0 {
			m.queue.push(b)
		}
	}
}

// detach ends the stream.
func (m *Replica) detach() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.endStream()
}

// forgetLink ends the stream and makes the offer due again, for a new link.
func (m *Replica) forgetLink() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.endStream()
	m.offered = false
}

func (m *Replica) endStream() {
	m.streaming = false
	for b := m.queue.first; b != nil; b = m.queue.first {
		m.queue.remove(b)
	}
	for b := m.order.first; b != nil; {
		after := b.links[inOrder].next
		b.sentTiers, b.resend = 0, false
		b.sentHitEnd = kvindex.EndsAnywhere
		m.forgetIfIdle(b) // and parents, which come before it
		b = after
	}
}

// nextPart returns the header and events of the next part, or false if nothing has changed.
func (m *Replica) nextPart(events []byte) (part wire.Part, out []byte, ok bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.streaming || m.queue.first == nil && !m.part.Begin && !m.part.Reset && m.part.Last {
		return wire.Part{}, events, false
	}
	base := len(events)
	for b := m.queue.first; b != nil && len(events)-base < partBytes; b = m.queue.first {
		events = m.appendBlock(events, b)
	}
	events = m.flush(events)
	m.part.Seq++
	part = m.part
	// Only the first part that empties the queue is marked Last.
	last := m.queue.first == nil
	part.Last = last && !m.part.Last
	m.part.Last = m.part.Last || last
	m.part.Begin, m.part.Reset = false, false
	return part, events, true
}

// appendBlock appends the events for a block and for the ancestors that the node lacks. If the
// ancestors fill the part, the block stays queued.
func (m *Replica) appendBlock(events []byte, b *block) []byte {
	base := len(events)
	if add := b.held() &^ b.sentTiers; add != 0 || b.resend {
		m.path = m.path[:0]
		for up := b.parent; up != nil && (up.sentTiers == 0 || up.resend); up = up.parent {
			m.path = append(m.path, up)
		}
		for i := len(m.path) - 1; i >= 0; i-- {
			if len(events)-base >= partBytes {
				return events
			}
			up := m.path[i]
			events = m.appendRetraction(events, up)
			events = m.appendStored(events, up, anyTier(up.held()))
		}
		events = m.appendRetraction(events, b)
		for t := range kvindex.Tier(kvindex.Tiers) {
			if b.held()&^b.sentTiers&(1<<t) != 0 {
				events = m.appendStored(events, b, t)
			}
		}
	}
	m.queue.remove(b)
	for t := range kvindex.Tier(kvindex.Tiers) {
		if b.sentTiers&^b.held()&(1<<t) != 0 {
			events = m.appendRemoved(events, b, t)
		}
	}
	events = m.appendHitEnd(events, b)
	m.forgetIfIdle(b)
	return events
}

// appendHitEnd appends whether a block is a checkpoint, if the node has the block and does not know
// that.
func (m *Replica) appendHitEnd(events []byte, b *block) []byte {
	if b.sentTiers == 0 || b.hitEnd == b.sentHitEnd {
		return events
	}
	b.sentHitEnd = b.hitEnd
	return wire.AppendEvent(m.flush(events), &wire.Event{HitEnd: b.hitEnd, Stored: kvindex.Stored{Parent: b.hash, HasParent: true}})
}

// appendRetraction removes a block that the node knows only by hash, so that it can be sent with
// its tokens.
func (m *Replica) appendRetraction(events []byte, b *block) []byte {
	if !b.resend {
		return events
	}
	b.resend = false
	for t := range kvindex.Tier(kvindex.Tiers) {
		if b.sentTiers&(1<<t) != 0 {
			events = m.appendRemoved(events, b, t)
		}
	}
	return events
}

// anyTier returns the fastest of the tiers, or GPU for a ghost.
func anyTier(tiers uint8) kvindex.Tier {
	for t := range kvindex.Tier(kvindex.Tiers) {
		if tiers&(1<<t) != 0 {
			return t
		}
	}
	return kvindex.GPU
}

// appendStored appends that a block is in a tier. If the node's view still differs, as for a ghost,
// the block is queued again.
func (m *Replica) appendStored(events []byte, b *block, t kvindex.Tier) []byte {
	s := &m.run.Stored
	if m.run.Removed || !m.continues(b, t) {
		events = m.flush(events)
		m.run.Removed = false
		*s = kvindex.Stored{Hashes: s.Hashes, Tokens: s.Tokens, Tier: t, LoRA: b.lora, Salt: b.salt}
		if b.parent != nil {
			s.HasParent, s.Parent = true, b.parent.hash
		}
		s.BlockSize = int(b.size)
		if b.extras {
			s.Extras = make([]uint64, 0, 8)
		}
	}
	s.Hashes = append(s.Hashes, b.hash)
	s.Tokens = append(s.Tokens, b.tokens...)
	if b.extras {
		s.Extras = append(s.Extras, b.extra)
	}
	if b.sentTiers |= 1 << t; b.sentTiers != b.held() || b.hitEnd != b.sentHitEnd {
		m.queue.push(b)
	}
	return events
}

// continues reports whether a block can extend the event being built.
func (m *Replica) continues(b *block, t kvindex.Tier) bool {
	s := &m.run.Stored
	n := len(s.Hashes)
	if b.tokens == nil { // hash-only blocks have no order
		return n > 0 && n < maxRun && s.Tier == t && s.BlockSize == int(b.size) && len(s.Tokens) == 0
	}
	return n > 0 && b.parent != nil && b.parent.hash == s.Hashes[n-1] && s.Tier == t && s.BlockSize == int(b.size) &&
		s.LoRA == b.lora && (s.Extras != nil) == b.extras && len(s.Tokens) > 0 &&
		n < maxRun && len(s.Tokens) < runTokens
}

// maxRun is how many blocks one event has at most, and runTokens after how many
// tokens it takes no more.
const (
	maxRun    = 512
	runTokens = 4096
)

func (m *Replica) appendRemoved(events []byte, b *block, t kvindex.Tier) []byte {
	s := &m.run.Stored
	if !m.run.Removed || s.Tier != t || len(s.Hashes) >= maxRun {
		events = m.flush(events)
		m.run.Removed = true
		*s = kvindex.Stored{Hashes: s.Hashes, Tokens: s.Tokens, Tier: t}
	}
	s.Hashes = append(s.Hashes, b.hash)
	b.sentTiers &^= 1 << t
	if b.sentTiers == 0 {
		b.sentHitEnd = kvindex.EndsAnywhere // the node drops a checkpoint with its block
	}
	return events
}

// flush appends the event being built.
func (m *Replica) flush(events []byte) []byte {
	s := &m.run.Stored
	if len(s.Hashes) > 0 {
		events = wire.AppendEvent(events, &m.run)
	}
	s.Hashes, s.Tokens = s.Hashes[:0], s.Tokens[:0]
	return events
}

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
	// sentTiers has the tiers that were sent to the node. resend means that the node has only its
	// hash, but its tokens are now known.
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
