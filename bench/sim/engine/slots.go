package engine

import (
	"slices"
)

// slotCache is a cache of whole prompts, as llama.cpp and Ollama have. A prompt is the hashes of
// its blocks. The prompts of running requests are in neither list.
type slotCache struct {
	idle        [][]uint64 // one for each idle slot, the least recently used first
	saved       [][]uint64 // in host memory, the oldest first
	savedBlocks int        // bounds saved
}

// llama.cpp's defaults for choosing a slot.
const (
	minSimilarity = 0.1 // the fraction of a new prompt that a slot must hold to be chosen for it
	minKeptShare  = 0.5 // if a smaller fraction of a slot's prompt would be kept, the prompt is saved first
)

// bestMatch returns the first of the prompts that share most leading blocks with chain, and how
// many.
func bestMatch(prompts [][]uint64, chain []uint64) (index, blocks int) {
	for i, prompt := range prompts {
		n := 0
		for n < min(len(prompt), len(chain)) && prompt[n] == chain[n] {
			n++
		}
		if n > blocks {
			index, blocks = i, n
		}
	}
	return index, blocks
}

// choose returns the idle slot for a prompt, and the number of blocks that the prompt hits there.
// swaps means that the slot's old prompt is saved, and that the saved prompts are searched for a
// better match.
func (c *slotCache) choose(chain []uint64) (slot, hits int, swaps bool) {
	slot, hits = bestMatch(c.idle, chain)
	if float64(hits) > minSimilarity*float64(len(chain)) {
		return slot, hits, float64(hits) < minKeptShare*float64(len(c.idle[slot]))
	}
	_, hits = bestMatch(c.idle[:min(len(c.idle), 1)], chain)
	return 0, hits, true
}

// leading returns how many leading blocks of a prompt would be cached if it came now.
func (c *slotCache) leading(chain []uint64) int {
	_, hits, swaps := c.choose(chain)
	if _, saved := bestMatch(c.saved, chain); swaps {
		return max(hits, saved)
	}
	return hits
}

// take occupies a slot, of which one must be idle, and returns the prompt's cached blocks.
func (c *slotCache) take(chain []uint64) int {
	slot, hits, swaps := c.choose(chain)
	overwritten := c.idle[slot]
	c.idle = slices.Delete(c.idle, slot, slot+1)
	if !swaps {
		return hits
	}
	if i, saved := bestMatch(c.saved, chain); saved > hits {
		hits = saved
		c.saved = slices.Delete(c.saved, i, i+1)
	}
	c.save(overwritten)
	return hits
}

func (c *slotCache) save(prompt []uint64) {
	if len(prompt) == 0 {
		return
	}
	c.saved = append(c.saved, prompt)
	blocks := 0
	for i, saved := range slices.Backward(c.saved) {
		blocks += len(saved)
		if blocks > c.savedBlocks {
			c.saved = slices.Delete(c.saved, 0, i+1)
			return
		}
	}
}

// release makes the slot of a request idle, with what it has computed. unit is a block's tokens.
func (c *slotCache) release(s *seq, unit int) {
	prompt := slices.Concat(s.Blocks, s.OutputBlocks)
	c.idle = append(c.idle, prompt[:min(len(prompt), s.computed/unit)])
}
