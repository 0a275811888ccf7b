package engine

// Checkpoints describes the layers of a model that have linear attention or a sliding window. As in vLLM 0.36, they form groups that
// take their blocks from the same pool as the layers of full attention. A checkpoint is saved at a prompt's last whole block, and where
// the prompt parts from a cached one. Linear layers also save one at the answer's last whole block. A hit ends at the last place that
// all groups hold. Attention.InVLLM and Attention.InSGLang return those of common models.
//
// A junction is the place where a prompt parts from the cached blocks of full attention, if there is no checkpoint yet. For example,
// the first two prompts behind one document compute all of it. The second one finds the junction at the document's end, and saves a
// checkpoint there. The third one hits that. groupBlocks and slotPool have the rules of vLLM and SGLang.
type Checkpoints struct {
	// Groups is the number of such groups, up to 255; 0 for full attention only.
	Groups int
	// Blocks is how many blocks each of them needs to go on: 1 for a linear state, or the length of the window.
	Blocks int
	// StateSlots, unless it is 0, gives linear states a pool of so many slots, and the rules of SGLang 1.0.1. It needs one group
	// of one block. A running request counts as five slots, so there must be at least five.
	StateSlots int
	// PromptsOnly gives vLLM's linear layers the rules of 0.32: they save no checkpoint in an answer, and old turns' states are evicted
	// like any other block.
	PromptsOnly bool
}

// UseCheckpoints gives the model such layers. It implies KeepCopies, since blocks that lack a checkpoint are computed again.
// Call it before the first Submit, and not together with UseSlots.
func (e *Engine) UseCheckpoints(c Checkpoints) {
	e.checkpoints = c
	if c.Groups == 0 {
		return
	}
	e.KeepCopies()
	e.turns = make(map[uint64]turnEnd)
	if c.StateSlots > 0 {
		e.stateSlots = &slotPool{pool: newPool(c.StateSlots), isFork: make([]bool, c.StateSlots)}
		e.p.MaxSeqs = min(e.p.MaxSeqs, c.StateSlots/slotsPerRequest)
	}
}

func (c Checkpoints) isLinear() bool { return c.Blocks == 1 }

// sharesPool reports whether there are further groups that take blocks from the pool of full attention, as in vLLM.
func (c Checkpoints) sharesPool() bool { return c.Groups > 0 && c.StateSlots == 0 }

// inGroup returns the name under which a group caches a block. It is its own inverse: given that name, it returns the block's hash. Group 0
// is that of full attention, whose names are the hashes. The others are the "further groups".
func inGroup(hash uint64, group uint8) uint64 { return hash ^ uint64(group)*0x9e3779b97f4a7c15 }

// statePool returns the pool that has the GPU's checkpoints.
func (e *Engine) statePool() *pool {
	if e.stateSlots != nil {
		return e.stateSlots.pool
	}
	return e.pool
}

// lastCheckpoint returns how many blocks of a chain a hit can cover, given that full attention has them all. The checkpoints are in p.
func (c Checkpoints) lastCheckpoint(p *pool, cached []uint64) int {
	end := len(cached)
	for at := end - 1; at >= max(end-c.Blocks, 0); at-- {
		for group := range uint8(c.Groups) {
			if _, ok := p.byHash.Get(inGroup(cached[at], group+1)); !ok {
				end = at
				break
			}
		}
	}
	return end
}

// hit is what the caches have of a request that is about to run. All places count blocks from the prompt's start.
type hit struct {
	onGPU    int // where the hit on the GPU ends
	end      int // where it ends with the CPU tier
	junction int // 0 for none
}

// hitOf returns the hit of a chain, of which the GPU has so many leading blocks of full attention.
func (e *Engine) hitOf(chain []uint64, found int) hit {
	h := hit{onGPU: e.checkpoints.lastCheckpoint(e.statePool(), chain[:found])}
	h.end = h.onGPU
	if found > h.onGPU {
		h.junction = found // also if the tier has its checkpoint, which the GPU then caches again
	}
	if e.offloaded == nil {
		return h
	}
	rest := chain[h.onGPU:]
	inTier := e.offloaded.leading(rest)
	h.end += e.checkpoints.lastCheckpoint(e.offloaded.pool, rest[:inTier])
	if h.onGPU+inTier > h.end {
		h.junction = max(h.junction, h.onGPU+inTier)
	}
	return h
}

// stopAtCheckpoint shortens a chunk of the prompt of s, so that it ends where a linear state is to be saved.
func (e *Engine) stopAtCheckpoint(s *seq, chunk int) int {
	if !e.checkpoints.isLinear() {
		return chunk
	}
	positions := [3]int{s.hit.junction}
	if e.checkpoints.sharesPool() {
		positions = e.promptCheckpoints(s)
	}
	for _, position := range positions {
		if tokens := position*e.p.BlockTokens - s.computed; tokens > 0 {
			chunk = min(chunk, tokens)
		}
	}
	return chunk
}

// saveLastState saves the linear state of a request that is about to leave the batch.
func (e *Engine) saveLastState(s *seq) {
	switch {
	case e.stateSlots != nil:
		e.saveEndSlot(s)
	case e.checkpoints.isLinear():
		e.saveAnswerState(s)
	}
}
