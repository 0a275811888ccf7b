package engine

import "github.com/hashicorp/golang-lru/v2/simplelru"

// offloadTier holds the names of the blocks in CPU memory, the least recently used evicted first.
type offloadTier = simplelru.LRU[uint64, struct{}]

// Offload gives the engine a CPU tier of so many blocks, at least one. Each block that is computed is copied there. A prompt loads
// from it what the GPU has evicted; loading takes no time. Call it before the first Submit.
func (e *Engine) Offload(blocks int) {
	e.offloaded, _ = simplelru.NewLRU(max(blocks, 1), func(hash uint64, _ struct{}) { // fails only for a size below one
		e.journal.offloadChange(OffloadRemoved, hash)
	})
}

// offload copies a block to the CPU tier, if there is one.
func (e *Engine) offload(hash uint64) {
	if e.offloaded == nil {
		return
	}
	if _, there := e.offloaded.Get(hash); !there {
		e.offloaded.Add(hash, struct{}{})
		e.journal.offloadChange(OffloadStored, hash)
	}
}

// loadOffloaded continues a hit of so many blocks from the CPU tier, up to limit blocks, and returns its new length.
func (e *Engine) loadOffloaded(s *seq, hits, limit int) int {
	for ; e.offloaded != nil && hits < limit; hits++ {
		if hash, ok := s.hash(hits, s.PromptTokens/e.p.BlockTokens); !ok || !e.offloaded.Contains(hash) {
			break
		}
		e.name(s, hits)
	}
	return hits
}

// clearCache drops the content of all tiers.
func (e *Engine) clearCache() {
	e.pool.clear()
	if e.offloaded != nil {
		e.offloaded.Purge()
	}
}

func (j *journal) offloadChange(kind ChangeKind, hash uint64) {
	if j != nil {
		j.changes, j.last = append(j.changes, Change{Kind: kind, Hashes: []uint64{hash}}), nil
	}
}
