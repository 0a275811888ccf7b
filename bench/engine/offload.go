package engine

import (
	"slices"
	"time"

	"github.com/hashicorp/golang-lru/v2/simplelru"
)

// offloadTier holds the names of the blocks in CPU memory, the least recently used evicted first.
type offloadTier = simplelru.LRU[uint64, struct{}]

// Offload gives the engine a CPU tier of so many blocks, at least one. Each block that is computed is copied there. A prompt loads
// from it what the GPU has evicted; see SetLoadRate. Call it before the first Submit.
func (e *Engine) Offload(blocks int) {
	e.offloaded, _ = simplelru.NewLRU(max(blocks, 1), func(hash uint64, _ struct{}) { // fails only for a size below one
		e.journal.offloadChange(OffloadRemoved, hash)
	})
}

// ShareOffload makes the engine use the tier of another engine, as with one KV store for a fleet. One goroutine must run both
// engines, and only the other one reports the tier's changes. Call it before the first Submit.
func (e *Engine) ShareOffload(other *Engine) { e.offloaded = other.offloaded }

// SetLoadRate sets the bytes a second at which a request loads from the CPU tier; at 0, the default, it takes no time. As in vLLM,
// the request waits for its blocks while the engine works on others.
func (e *Engine) SetLoadRate(bytesPerSecond float64) { e.loadRate = bytesPerSecond }

// loadTime is how long a request that arrives now waits for the CPU tier.
func (e *Engine) loadTime(r *Request) time.Duration {
	if e.offloaded == nil || e.loadRate <= 0 || r.Anew {
		return 0
	}
	bytes := 0
	for _, hash := range r.Blocks[e.pool.leading(r.Blocks):] {
		if !e.offloaded.Contains(hash) {
			break
		}
		bytes += e.p.BlockTokens * e.p.TokenBytes
	}
	return time.Duration(float64(bytes) / e.loadRate * float64(time.Second))
}

// touchOffloaded marks a prompt as used in the CPU tier, so that its end is evicted before its head.
func (e *Engine) touchOffloaded(chain []uint64) {
	if e.offloaded == nil {
		return
	}
	for _, hash := range slices.Backward(chain) {
		e.offloaded.Get(hash)
	}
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
	if e.slots != nil {
		clear(e.slots.idle)
		e.slots.saved = nil
	}
	if e.offloaded != nil {
		e.offloaded.Purge()
	}
}

func (j *journal) offloadChange(kind ChangeKind, hash uint64) {
	if j != nil {
		j.changes, j.last = append(j.changes, Change{Kind: kind, Hashes: []uint64{hash}}), nil
	}
}
