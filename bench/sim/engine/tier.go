package engine

import (
	"slices"
	"time"
)

// tier is the offloaded KV cache in CPU memory, with LRU eviction. It stores its entries as idle
// blocks of a pool.
type tier struct {
	*pool
	// onEvict gets the hash and the group of each block that is dropped.
	onEvict func(hash uint64, group uint8)
}

// touch marks a block as used, and reports whether the tier has it.
func (t *tier) touch(hash uint64) bool {
	i, ok := t.lookup(hash)
	if ok {
		t.unlink(i)
		t.append(i)
	}
	return ok
}

// add inserts a block of a group. The block must not be in the tier yet.
func (t *tier) add(hash uint64, group uint8) {
	if t.lru == t.size {
		t.reportEvicted(t.oldest)
	}
	i := t.pick()
	t.blocks[i].cached = false
	t.blocks[i].group = group
	t.register(i, inGroup(hash, group))
	t.append(i)
}

func (t *tier) reportEvicted(i int32) {
	b := &t.blocks[i]
	t.onEvict(inGroup(b.hash, b.group), b.group)
}

func (t *tier) purge() {
	for i := t.oldest; i != none; i = t.blocks[i].next {
		t.reportEvicted(i)
	}
	t.clear()
}

// Offload gives the engine a CPU tier of the given number of blocks, at least one. Each block that
// is cached is copied there, including the blocks of checkpoints. A prompt loads from it what the
// GPU has evicted; see SetLoadRate and Profile.TierAsVLLM. Call it before the first Submit.
func (e *Engine) Offload(blocks int) {
	e.offloaded = &tier{newPool(max(blocks, 1)), func(hash uint64, group uint8) { e.journal.offloadChange(OffloadRemoved, hash, group) }}
}

// ShareOffload makes the engine use the tier of another engine, as with one KV store for a fleet.
// One goroutine must run both engines, and only the other one reports the tier's changes. Call it
// before the first Submit.
func (e *Engine) ShareOffload(other *Engine) { e.offloaded = other.offloaded }

// SetLoadRate sets the bytes a second at which a request loads from the CPU tier; at 0, the
// default, it takes no time. As in vLLM, the request waits for its blocks while the engine works on
// others.
func (e *Engine) SetLoadRate(bytesPerSecond float64) { e.loadRate = bytesPerSecond }

// CachedInTier is how many blocks at the head of a chain the CPU tier has, up to a checkpoint if
// the model needs one; 0 without a tier. A prompt loads those that follow its Cached blocks.
func (e *Engine) CachedInTier(chain []uint64) int {
	if e.offloaded == nil {
		return 0
	}
	return e.checkpoints.lastCheckpoint(e.offloaded.pool, chain[:e.offloaded.leading(chain)])
}

// LoadTime returns the time to load the given number of tokens from the CPU tier to the GPU.
func (e *Engine) LoadTime(tokens int) time.Duration {
	if e.loadRate <= 0 {
		return 0
	}
	return time.Duration(float64(tokens*e.p.TokenBytes) / e.loadRate * float64(time.Second))
}

// loadOnArrival returns how long a request that arrives now waits for the CPU tier, before it joins
// the queue.
func (e *Engine) loadOnArrival(r *Request) time.Duration {
	if e.offloaded == nil || e.p.TierAsVLLM || r.Anew {
		return 0
	}
	e.catchUp()
	return e.LoadTime(e.CachedInTier(r.Blocks[e.Cached(r.Blocks):]) * e.p.BlockTokens)
}

// beginLoad charges the step for the tokens that the newly admitted s loads from the CPU tier. It
// reports whether s has to wait for them.
func (e *Engine) beginLoad(b *batch, s *seq) (waits bool) {
	b.prompts += time.Duration(s.loaded) * e.p.PerLoadedToken
	took := e.LoadTime(s.loaded)
	if !e.p.TierAsVLLM || took == 0 {
		return false
	}
	e.linkFree = max(e.linkFree, b.start) + took
	s.ready = e.linkFree
	b.loading++
	return true
}

// touchOffloaded marks the prompt of s as used in the CPU tier, so that its end is evicted before
// its head.
func (e *Engine) touchOffloaded(s *seq) {
	if e.offloaded == nil {
		return
	}
	for position, hash := range slices.Backward(s.Blocks) {
		e.touchOffloadedStates(s, position)
		e.offloaded.touch(hash)
	}
}

// touchOffloadedStates marks the checkpoint groups' blocks at a prompt position as recently used in
// the CPU tier, if s has loaded or saved a checkpoint there. As in vLLM, a hit on the GPU does not
// refresh a checkpoint in the tier.
func (e *Engine) touchOffloadedStates(s *seq, position int) {
	if e.checkpoints.Groups == 0 || position < s.hit.onGPU {
		return
	}
	isLoaded := s.hit.end-e.checkpoints.Blocks <= position && position < s.hit.end
	if !isLoaded && !e.isInCheckpoint(s, position) {
		return
	}
	for group := range uint8(e.checkpoints.Groups) {
		e.offloaded.touch(inGroup(s.Blocks[position], group+1))
	}
}

// offloadPrompt copies the prompt of s and its sliding-window checkpoints to the CPU tier,
// including blocks that were hit on the GPU.
func (e *Engine) offloadPrompt(s *seq) {
	if e.offloaded == nil {
		return
	}
	for position, hash := range slices.Backward(s.Blocks) {
		e.offload(hash, 0)
		e.touchOffloadedStates(s, position)
		if e.checkpoints.Blocks > 1 && e.isInCheckpoint(s, position) {
			for group := range uint8(e.checkpoints.Groups) {
				e.offload(hash, group+1)
			}
		}
	}
}

// offload copies a block of a group to the CPU tier, if there is one.
func (e *Engine) offload(hash uint64, group uint8) {
	if e.offloaded != nil && !e.offloaded.touch(inGroup(hash, group)) {
		e.offloaded.add(hash, group)
		e.journal.offloadChange(OffloadStored, hash, group)
	}
}

func (j *journal) offloadChange(kind ChangeKind, hash uint64, group uint8) {
	if j != nil {
		j.changes, j.last = append(j.changes, Change{Kind: kind, Group: int(group), Hashes: []uint64{hash}}), nil
	}
}
