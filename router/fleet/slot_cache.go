package fleet

import (
	"slices"
	"sort"
	"sync"

	"kvca/router/estimate"
	"kvca/state/average"
)

// SlotCache is what this node has put into the slots of one backend. Engines such as llama.cpp keep one whole prompt in each
// slot, and the slot's next request overwrites it.
type SlotCache struct {
	mu              sync.Mutex
	requests, bytes int64 // that are not over; bytes of CBR
	// Saved is how often an answer had cached what none of prompts held.
	Saved   average.Mean
	prompts slotPrompts
}

// OverwriteCause says why another prompt may have taken a conversation's slot.
type OverwriteCause uint8

const (
	notOverwritten OverwriteCause = iota
	// BySimilarPrompt: engines reuse the slot that shares most text, even beside an empty one.
	BySimilarPrompt
	ByLackOfSlots
	overwriteCauses
)

// Overwrite describes the part of a conversation that may be lost, in bytes of CBR.
type Overwrite struct {
	Cause    OverwriteCause
	From, To int64
}

// Learn counts an answer that had so many bytes of CBR cached. What survives depends on flags that engines do not tell.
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

// Occupy counts a request until Leave. It returns its slot, nil if all are busy, and the most blocks that a slot held of it.
func (c *SlotCache) Occupy(chain []uint64, bytes int64, slots int) (slot *SlotPrompt, blocks int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.requests++
	c.bytes += bytes
	blocks = c.prompts.match(chain).Blocks
	return c.prompts.take(chain, slots), blocks
}

// Enter gives a slot to a request that has waited for one.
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

// Find returns what the slots hold of a chain, and whether they hold any prompt.
func (c *SlotCache) Find(chain []uint64) (m SlotMatch, hasPrompts bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.prompts.match(chain), len(c.prompts) > 0
}

// FindIdle returns the most leading blocks of a chain that an idle slot holds, if the engine has so many idle slots. It reads
// the most recently used ones, since the requests of peers take the oldest.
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

// Running returns this node's requests and their bytes of CBR.
func (c *SlotCache) Running() (requests, bytes int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.requests, c.bytes
}

const (
	// minSlotSimilarity is the share of a prompt that an idle slot must hold for llama.cpp to prefer it to the oldest.
	minSlotSimilarity = 0.1
	// maxSlotPrompts bounds the prompts that are remembered of one backend.
	maxSlotPrompts = 256
)

// SlotPrompt is the chain of the prompt that a slot holds.
type SlotPrompt struct {
	chain []uint64
	busy  bool
}

// slotPrompts follows which prompts this node has put into a backend's slots, the least recently used first.
// It is not safe for concurrent use.
type slotPrompts []*SlotPrompt

// commonBlocks is the number of leading blocks that two chains share.
func commonBlocks(a, b []uint64) int {
	return sort.Search(min(len(a), len(b)), func(i int) bool { return a[i] != b[i] })
}

// take puts a copy of the chain into the slot that an engine with so many slots would choose. It returns nil if all are busy.
func (s *slotPrompts) take(chain []uint64, slots int) *SlotPrompt {
	slots = min(max(slots, 1), maxSlotPrompts)
	for len(*s) > slots { // the engine was set up anew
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

// mostSimilar returns the idle slot that holds most of the chain, or nil if none holds enough.
func (s slotPrompts) mostSimilar(chain []uint64) (best *SlotPrompt) {
	most := int(minSlotSimilarity * float64(len(chain)))
	for _, slot := range s {
		if blocks := commonBlocks(slot.chain, chain); !slot.busy && blocks > most {
			best, most = slot, blocks
		}
	}
	return best
}

// release makes a slot idle, and the most recently used.
func (s slotPrompts) release(slot *SlotPrompt) {
	slot.busy = false
	if i := slices.Index(s, slot); i >= 0 {
		copy(s[i:], s[i+1:])
		s[len(s)-1] = slot
	}
}

// SlotMatch is what a backend's slots hold of a chain.
type SlotMatch struct {
	// Blocks is the most that any slot holds, and IdleBlocks the most that an idle one does.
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
