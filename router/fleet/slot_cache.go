package fleet

import (
	"slices"
	"sort"
	"sync"

	"kvca/router/estimate"
	"kvca/state/average"
)

// SlotCache tracks the prompts that this node has sent to the slots of one backend. Engines such as llama.cpp keep one
// whole prompt in each slot, and the slot's next request overwrites it.
type SlotCache struct {
	mu              sync.Mutex
	requests, bytes int64 // this node's unfinished requests, and the total length of their prompts
	// Saved is the probability of a cache hit on text that was in none of the tracked slots. A high value shows that
	// the engine saves overwritten prompts.
	Saved   average.Mean
	prompts slotPrompts
}

// OverwriteCause is the reason why another prompt may have overwritten a conversation's slot.
type OverwriteCause uint8

const (
	notOverwritten OverwriteCause = iota
	// BySimilarPrompt means that a similar prompt took the slot. Engines reuse the slot with the longest common prefix,
	// even if another slot is empty.
	BySimilarPrompt
	// ByLackOfSlots means that other conversations or requests were enough to take all slots.
	ByLackOfSlots
	overwriteCauses
)

// Overwrite describes the byte range of a conversation that may have been overwritten.
type Overwrite struct {
	Cause    OverwriteCause
	From, To int64
}

// Learn adds to survival whether the range was still cached. cached is the length of the response's cache hit in bytes.
// Survival must be measured, because it depends on flags that engines do not report.
func (o Overwrite) Learn(survival *average.Mean, cached int64) {
	if o.Cause == notOverwritten || o.To-o.From < 2*estimate.MinPromptBytes {
		return
	}
	found := 0.0
	if cached > (o.From+o.To)/2 {
		found = 1
	}
	survival.Add(estimate.Share, found)
}

// Occupy counts a request until Leave. It returns the request's slot, or nil if all slots are busy, and the longest
// prefix of the chain that any slot had, in blocks.
func (c *SlotCache) Occupy(chain []uint64, bytes int64, slots int) (slot *SlotPrompt, blocks int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.requests++
	c.bytes += bytes
	blocks = c.prompts.match(chain).Blocks
	return c.prompts.take(chain, slots), blocks
}

// Enter assigns a slot to a request that had to wait for one. It returns nil if all slots are still busy.
func (c *SlotCache) Enter(chain []uint64, slots int) *SlotPrompt {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.prompts.take(chain, slots)
}

// Leave undoes Occupy. slot may be nil.
func (c *SlotCache) Leave(slot *SlotPrompt, bytes int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.requests--
	c.bytes -= bytes
	if slot != nil {
		c.prompts.release(slot)
	}
}

// Find returns the longest prefixes of a chain that the slots have, and whether any slot has a prompt.
func (c *SlotCache) Find(chain []uint64) (m SlotMatch, hasPrompts bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.prompts.match(chain), len(c.prompts) > 0
}

// FindIdle returns the longest prefix of a chain that an idle slot has, in blocks. idle is the engine's number of idle
// slots. Only that many of the most recently used idle slots count, because requests from peers take the oldest ones.
func (c *SlotCache) FindIdle(chain []uint64, idle int) (blocks int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, slot := range slices.Backward(c.prompts) {
		if !slot.busy && idle > 0 {
			blocks = max(blocks, commonBlocks(slot.chain, chain))
			idle--
		}
	}
	return blocks
}

// Running returns the number of this node's unfinished requests, and the total length of their prompts in bytes.
func (c *SlotCache) Running() (requests, bytes int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.requests, c.bytes
}

const (
	// minSlotSimilarity is the fraction of a prompt that an idle slot must have for llama.cpp to prefer it to the least
	// recently used slot.
	minSlotSimilarity = 0.1
	// maxSlotPrompts limits the number of prompts that are tracked for one backend.
	maxSlotPrompts = 256
)

// SlotPrompt is the chain of the prompt that a slot holds.
type SlotPrompt struct {
	chain []uint64
	busy  bool
}

// slotPrompts simulates how an engine assigns this node's prompts to its slots. The least recently used slot is first.
// It is not safe for concurrent use.
type slotPrompts []*SlotPrompt

// commonBlocks returns the number of leading blocks that two chains share. Binary search works because each hash covers
// all preceding blocks.
func commonBlocks(a, b []uint64) int {
	return sort.Search(min(len(a), len(b)), func(i int) bool { return a[i] != b[i] })
}

// take copies the chain into the slot that an engine with the given number of slots would choose. It returns nil if all
// slots are busy.
func (s *slotPrompts) take(chain []uint64, slots int) *SlotPrompt {
	slots = min(max(slots, 1), maxSlotPrompts)
	for len(*s) > slots { // the engine was reconfigured with fewer slots
		*s = slices.Delete(*s, 0, 1)
	}
	slot := s.mostSimilar(chain)
	if slot == nil && len(*s) < slots {
		slot = new(SlotPrompt)
		*s = append(*s, slot)
	}
	if slot == nil {
		oldest := slices.IndexFunc(*s, func(p *SlotPrompt) bool { return !p.busy })
		if oldest < 0 {
			return nil
		}
		slot = (*s)[oldest]
	}
	slot.chain = append(slot.chain[:0], chain...)
	slot.busy = true
	return slot
}

// mostSimilar returns the idle slot with the longest prefix of the chain, or nil if none exceeds minSlotSimilarity.
func (s slotPrompts) mostSimilar(chain []uint64) (best *SlotPrompt) {
	most := int(minSlotSimilarity * float64(len(chain)))
	for _, slot := range s {
		if blocks := commonBlocks(slot.chain, chain); !slot.busy && blocks > most {
			best, most = slot, blocks
		}
	}
	return best
}

// release marks a slot as idle and as the most recently used.
func (s slotPrompts) release(slot *SlotPrompt) {
	slot.busy = false
	if i := slices.Index(s, slot); i >= 0 {
		copy(s[i:], s[i+1:])
		s[len(s)-1] = slot
	}
}

// SlotMatch has the longest prefixes of a chain in a backend's slots.
type SlotMatch struct {
	// Blocks is the longest prefix in any slot, and IdleBlocks is the longest prefix in an idle slot.
	Blocks, IdleBlocks int
}

func (s slotPrompts) match(chain []uint64) (m SlotMatch) {
	for _, slot := range s {
		blocks := commonBlocks(slot.chain, chain)
		m.Blocks = max(m.Blocks, blocks)
		if !slot.busy {
			m.IdleBlocks = max(m.IdleBlocks, blocks)
		}
	}
	return m
}
