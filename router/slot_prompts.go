package router

import (
	"slices"
	"sort"
)

const (
	// minSlotSimilarity is the share of a prompt that an idle slot must hold for llama.cpp to prefer it to the oldest.
	minSlotSimilarity = 0.1
	// maxSlotPrompts bounds the prompts that are remembered of one backend.
	maxSlotPrompts = 256
)

// slotPrompt is the chain of the prompt that a slot holds.
type slotPrompt struct {
	chain []uint64
	busy  bool
}

// slotPrompts follows which prompts this node has put into a backend's slots, the least recently used first.
// It is not safe for concurrent use.
type slotPrompts []*slotPrompt

// commonBlocks is the number of leading blocks that two chains share.
func commonBlocks(a, b []uint64) int {
	return sort.Search(min(len(a), len(b)), func(i int) bool { return a[i] != b[i] })
}

// take puts a copy of the chain into the slot that an engine with so many slots would choose. It returns nil if all are busy.
func (s *slotPrompts) take(chain []uint64, slots int) *slotPrompt {
	slots = min(max(slots, 1), maxSlotPrompts)
	for len(*s) > slots { // the engine was set up anew
		*s = slices.Delete(*s, 0, 1)
	}
	slot := s.mostSimilar(chain)
	if slot == nil && len(*s) < slots {
		slot = new(slotPrompt)
		*s = append(*s, slot)
	}
	if slot == nil {
		oldest := slices.IndexFunc(*s, func(p *slotPrompt) bool { return !p.busy })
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
func (s slotPrompts) mostSimilar(chain []uint64) (best *slotPrompt) {
	most := int(minSlotSimilarity * float64(len(chain)))
	for _, slot := range s {
		if blocks := commonBlocks(slot.chain, chain); !slot.busy && blocks > most {
			best, most = slot, blocks
		}
	}
	return best
}

// release makes a slot idle, and the most recently used.
func (s slotPrompts) release(slot *slotPrompt) {
	slot.busy = false
	if i := slices.Index(s, slot); i >= 0 {
		copy(s[i:], s[i+1:])
		s[len(s)-1] = slot
	}
}

// slotMatch is what a backend's slots hold of a chain.
type slotMatch struct {
	// blocks is the most that any slot holds, and idleBlocks the most that an idle one does.
	blocks, idleBlocks int
}

func (s slotPrompts) match(chain []uint64) (m slotMatch) {
	for _, slot := range s {
		blocks := commonBlocks(slot.chain, chain)
		m.blocks = max(m.blocks, blocks)
		if !slot.busy {
			m.idleBlocks = max(m.idleBlocks, blocks)
		}
	}
	return m
}
