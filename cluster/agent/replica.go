package agent

import (
	"slices"
	"sync"
	"sync/atomic"

	"kvca/cluster/wire"
	"kvca/state/kvindex"
)

// maxTokens is the largest block whose tokens are kept.
const maxTokens = 1 << 14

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

// SetCheckpoint says whether a hit can end with a block, as kvindex.Source.SetCheckpoint does.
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
