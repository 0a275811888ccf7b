package engine

const (
	// runningSlots is what a running request holds: its live state, and two copies from which the last checkpoint is taken.
	runningSlots = 3
	// slotsPerRequest adds the checkpoints that it hits and saves. SGLang runs no more requests than have so many.
	slotsPerRequest = runningSlots + 2
	// promptStateTokens is the step in which SGLang can save a state within a prompt.
	promptStateTokens = 64
	// answerStateTokens is that step within an answer, --mamba-track-interval.
	answerStateTokens = 256
)

// slotPool is SGLang's pool of linear states.
//
// It follows SGLang 1.0.1, as read in srt/mem_cache/unified_cache/components/mamba.py. A request saves a checkpoint only at its
// junction and at its end, and its blocks of full attention are cached only together with a checkpoint.
//
// For example, a prompt of 1,300 tokens gets an answer of 800. Nothing of it can be hit while it runs. Then the state at 2,048 is
// cached, the last multiple of 256. A next turn that repeats the answer goes on from there. One that drops the answer's reasoning
// hits nothing, and saves a checkpoint at the junction. Each new checkpoint frees the older ones of its conversation, unless
// prompts part there.
type slotPool struct {
	*pool
	isFork []bool // by slot: several prompts go on from its checkpoint
}

// heldSlots are the slots of a running request.
type heldSlots struct {
	running []int32
	// checkpoint has the one that it has hit or saved last, if there is one.
	checkpoint []int32
	// cachedBlocks is how many of its leading blocks of full attention are cached.
	cachedBlocks int
}

// holdSlots gives s its slots. hit names the blocks of its hit on the GPU.
func (e *Engine) holdSlots(s *seq, hit []uint64) {
	p := e.stateSlots
	s.slots = heldSlots{cachedBlocks: len(hit)}
	s.hit.junction = e.roundDown(s.hit.junction*e.p.BlockTokens, promptStateTokens)
	if len(hit) > 0 {
		i, _ := p.byHash.Get(inGroup(hit[len(hit)-1], 1))
		p.isFork[i] = p.isFork[i] || p.blocks[i].refs > 0
		p.pin(i)
		s.slots.checkpoint = []int32{i}
	}
	for range runningSlots {
		s.slots.running = append(s.slots.running, p.take())
	}
}

// roundDown returns the whole blocks in the last multiple of step within so many tokens.
func (e *Engine) roundDown(tokens, step int) int { return tokens / step * step / e.p.BlockTokens }

// saveEndSlot saves the last state that s has copied: in its answer, or else in its prompt. A request that is preempted saves none.
func (e *Engine) saveEndSlot(s *seq) {
	if !s.isOver() {
		return
	}
	inPrompt := e.roundDown(min(s.computed, s.target), promptStateTokens)
	e.saveSlot(s, max(inPrompt, e.roundDown(s.computed, answerStateTokens)))
}

// saveSlot caches so many leading blocks of s, and its state behind them.
func (e *Engine) saveSlot(s *seq, end int) {
	if end <= s.slots.cachedBlocks {
		return
	}
	for ; s.slots.cachedBlocks < end; s.slots.cachedBlocks++ {
		e.shareBlock(s, s.slots.cachedBlocks)
	}
	hash, ok := s.hash(end-1, s.PromptTokens/e.p.BlockTokens)
	if !ok {
		return
	}
	p := e.stateSlots
	i, isCached := p.byHash.Get(inGroup(hash, 1))
	if isCached {
		p.pin(i)
	} else {
		i = p.take()
		p.register(i, inGroup(hash, 1))
		p.isFork[i] = false
	}
	p.isFork[i] = p.isFork[i] || end == s.hit.junction && end > s.hit.end
	e.offload(hash, 1)
	e.freeOlderSlots(s, end)
	p.release(s.slots.checkpoint)
	s.slots.checkpoint = append(s.slots.checkpoint[:0], i)
}

// shareBlock caches block i of s. If the cache has that content, s takes that block in place of its own.
func (e *Engine) shareBlock(s *seq, i int) {
	hash, ok := s.hash(i, s.PromptTokens/e.p.BlockTokens)
	if cached, isCached := e.pool.byHash.Get(hash); ok && isCached {
		e.pool.pin(cached)
		e.pool.release(s.held[i : i+1])
		s.held[i] = cached
	}
	e.cacheBlock(s, i)
	if ok && e.p.TierAsVLLM { // SGLang's tier has answers too
		e.offload(hash, 0)
	}
}

// freeOlderSlots frees the checkpoints of s before the one at end, except for forks and for those that a request holds.
func (e *Engine) freeOlderSlots(s *seq, end int) {
	p := e.stateSlots
	for position := range end - 1 {
		hash, _ := s.hash(position, s.PromptTokens/e.p.BlockTokens)
		if i, ok := p.byHash.Get(inGroup(hash, 1)); ok && !p.isFork[i] && p.blocks[i].refs == 0 {
			p.drop(i)
		}
	}
}

func (e *Engine) releaseSlots(s *seq) {
	e.stateSlots.release(s.slots.running)
	e.stateSlots.release(s.slots.checkpoint)
	s.slots = heldSlots{}
}
