package engine

import (
	"maps"
	"slices"
)

// Checkpoints describes a model's layers with linear attention or a sliding window. As in vLLM
// 0.36, these layers form cache groups ("checkpoint groups") that allocate from the same block pool
// as the full-attention layers. A checkpoint is their cached state at one position. It is saved at
// a prompt's last full block, and where the prompt diverges from a cached one. Linear layers also
// save one at the response's last full block. A hit ends at the last position that all groups have
// cached. Attention.InVLLM and Attention.InSGLang return the layouts of common models.
//
// A junction is the position where a prompt diverges from the cached full-attention blocks, if
// there is no checkpoint there yet. For example, the first two prompts that begin with the same
// document both compute all of it. The second one finds the junction at the document's end, and
// saves a checkpoint there. The third one hits that checkpoint. groupBlocks describes vLLM's rules,
// and slotPool SGLang's.
type Checkpoints struct {
	// Groups is the number of such groups, up to 255; 0 for full attention only.
	Groups int
	// Blocks is how many blocks each group needs to resume from a position: 1 for a linear state,
	// or the length of the window.
	Blocks int
	// StateSlots, if not 0, keeps linear states in a separate pool with that many slots, under the
	// rules of SGLang 1.0.1. Groups and Blocks must then be 1. A running request counts as five
	// slots, so there must be at least five.
	StateSlots int
	// PromptsOnly makes linear layers follow vLLM 0.32: they save no checkpoint in a response, and
	// old turns' states are evicted like any other block.
	PromptsOnly bool
}

// UseCheckpoints gives the model the layers that c describes. It implies KeepCopies, since blocks
// that lack a checkpoint are computed again. Call it before the first Submit, and not together with
// UseSlots.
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

// sharesPool reports whether there are checkpoint groups that allocate from the full-attention
// pool, as in vLLM.
func (c Checkpoints) sharesPool() bool { return c.Groups > 0 && c.StateSlots == 0 }

// inGroup returns the key under which a group caches a block. It is its own inverse: given that
// key, it returns the block's hash. Group 0 is full attention, whose keys are the plain hashes. The
// others are the checkpoint groups.
func inGroup(hash uint64, group uint8) uint64 { return hash ^ uint64(group)*0x9e3779b97f4a7c15 }

// statePool returns the pool that has the GPU's checkpoints.
func (e *Engine) statePool() *pool {
	if e.stateSlots != nil {
		return e.stateSlots.pool
	}
	return e.pool
}

// lastCheckpoint returns how many blocks of a chain a hit can cover, assuming that all of them are
// cached for full attention. It looks up the checkpoints in p.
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

// hit describes the cached prefix of a request that is about to run. All positions are in blocks
// from the prompt's start.
type hit struct {
	onGPU    int // where the hit on the GPU ends
	end      int // where the hit ends, including the CPU tier
	junction int // 0 for none
}

// hitOf returns the hit for a chain. found is the number of its leading full-attention blocks on
// the GPU.
func (e *Engine) hitOf(chain []uint64, found int) hit {
	h := hit{onGPU: e.checkpoints.lastCheckpoint(e.statePool(), chain[:found])}
	h.end = h.onGPU
	if found > h.onGPU {
		h.junction = found // even if the CPU tier has that checkpoint, which the GPU then caches again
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

// stopAtCheckpoint shortens a chunk of the prompt of s, so that it ends where a linear state is to
// be saved.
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

// groupBlocks are the blocks that a request holds in the checkpoint groups.
//
// Those are the layers with linear attention or sliding windows, which share the pool with full
// attention. Their rules come from vLLM 0.36 (v1/core/single_type_kv_cache_manager.py), and `make
// cache-fidelity` compares the two caches. A request takes blocks step by step, and frees the
// checkpoint groups' blocks once it has moved past them.
//
// For example, with linear attention and blocks of 512 tokens, a prompt of 1,300 tokens is computed
// in two steps. The first ends at 1,024, and its state is cached as a checkpoint. The second takes
// another block in each group for the live state, and the checkpoint becomes evictable. The
// response takes a new block at 1,536 and at 2,048, and holds on to the one before. If it ends at
// 2,100, the state at 2,048 is cached too.
//
// Sliding-window layers take a block for every block of a chunk, so a long prompt evicts several
// times its length. Only the windows before checkpoints are cached. The other blocks are freed once
// the window has moved past them.
type groupBlocks struct {
	positions []int   // block indices in the sequence (prompt and response), ascending
	blocks    []int32 // for each position, one block of each group
	// grownTo is the number of the request's tokens for which blocks have been allocated.
	grownTo int
	// lastSaved is where its last checkpoint ends, in blocks; 0 if it has saved none.
	lastSaved int
}

// end returns the position after the last held one.
func (g *groupBlocks) end() int {
	if len(g.positions) == 0 {
		return 0
	}
	return g.positions[len(g.positions)-1] + 1
}

// liveStates is how many states a request needs in each linear group: a step reads one, writes
// another, and may write a checkpoint on its way.
const liveStates = 3

// reservedBlocks returns the most blocks that a request of the given length holds in all checkpoint
// groups, with the given number of steps in flight.
func (c Checkpoints) reservedBlocks(p Profile, tokens, steps int) int {
	switch {
	case !c.sharesPool():
		return 0
	case c.isLinear():
		return c.Groups * liveStates
	}
	return c.Groups * (p.blocksFor(min(c.Blocks*p.BlockTokens-1+steps*p.MaxBatchedTokens, tokens)) + 1)
}

// firstLive returns the first position in the checkpoint groups that a request still needs after
// computing the given number of tokens.
func (e *Engine) firstLive(computed int) int {
	reach := 1
	if !e.checkpoints.isLinear() {
		reach = e.checkpoints.Blocks*e.p.BlockTokens - 1
	}
	return max(computed-reach, 0) / e.p.BlockTokens
}

// newPositions returns the range of positions to allocate for a step that ends at the given token
// count, if the positions before held are already allocated.
func (e *Engine) newPositions(held, tokens int) (from, to int) {
	to = e.p.blocksFor(tokens)
	if e.checkpoints.isLinear() {
		held = max(held, to-1)
	}
	return min(held, to), to
}

// statesToAdmit returns how many free blocks the checkpoint groups need for the first step of s.
// hit has the hashes of its GPU hit, and computed is the number of tokens before the step.
func (e *Engine) statesToAdmit(s *seq, hit []uint64, computed int) (free int) {
	if !e.checkpoints.sharesPool() {
		return 0
	}
	first, held := e.firstLive(computed), e.p.blocksFor(computed)
	for _, hash := range hit[min(first, len(hit)):] {
		for group := range uint8(e.checkpoints.Groups) {
			if i, _ := e.pool.byHash.Get(inGroup(hash, group+1)); e.pool.blocks[i].refs == 0 {
				free++
			}
		}
	}
	loaded := held - max(first, len(hit))
	from, to := e.newPositions(held, min(s.target, computed+e.p.MaxBatchedTokens))
	return free + e.checkpoints.Groups*(loaded+to-from)
}

// holdStates gives s the checkpoint from which it resumes. It pins the blocks that are on the GPU,
// and allocates blocks for the part that is loaded.
func (e *Engine) holdStates(s *seq, hit []uint64) {
	first := e.firstLive(s.computed)
	for position := first; position < len(hit); position++ {
		s.states.positions = append(s.states.positions, position)
		for group := range uint8(e.checkpoints.Groups) {
			i, _ := e.pool.byHash.Get(inGroup(hit[position], group+1))
			e.pool.pin(i)
			s.states.blocks = append(s.states.blocks, i)
		}
	}
	e.takeStates(s, max(first, len(hit)), e.p.blocksFor(s.computed))
}

// takeStates allocates one block per checkpoint group for each position in a range.
func (e *Engine) takeStates(s *seq, from, to int) {
	for position := from; position < to; position++ {
		s.states.positions = append(s.states.positions, position)
		for range e.checkpoints.Groups {
			s.states.blocks = append(s.states.blocks, e.pool.take())
		}
	}
}

// growGroups allocates blocks in all groups for a step that computes the tokens of s from `from` to
// `to`. It returns false, and allocates nothing, if too few are free. vLLM plans a step while the
// previous one still runs, so s keeps the blocks that the previous step reads. That step began at
// `settled`. If blocks are scarce, s keeps only those that the new step reads.
func (e *Engine) growGroups(s *seq, settled, from, to int) bool {
	if s.states.grownTo >= to {
		return true
	}
	first, end := e.newPositions(s.states.end(), to)
	needed := end - len(s.held) + e.checkpoints.Groups*(end-first)
	e.releasePassed(s, settled)
	if needed > e.pool.free() {
		e.releaseBefore(s, e.firstLive(from))
	}
	if needed > e.pool.free() {
		return false
	}
	e.takeStates(s, first, end)
	for len(s.held) < end {
		s.held = append(s.held, e.pool.take())
	}
	s.states.grownTo = to
	return true
}

// markGroups adds a mark for each step in which growGroups has work to do, while s decodes k
// tokens. index is the position of s in the batch. These are the first three steps of each block:
// the first allocates the block, and the next two may free a linear state.
func (e *Engine) markGroups(index int, s *seq, k int) {
	unit, from := e.p.BlockTokens, max(s.computed, s.states.grownTo)
	for start := from / unit * unit; start < s.computed+k; start += unit {
		for token := max(start, from); token < min(start+min(3, unit), s.computed+k); token++ {
			e.marks = append(e.marks, mark{int32(2 * (token - s.computed)), int32(index), int32(token)})
		}
	}
}

// releasePassed frees the checkpoint groups' blocks that s no longer needs after computing the
// given number of tokens.
func (e *Engine) releasePassed(s *seq, computed int) {
	first := e.firstLive(computed)
	if position, ok := e.answerCheckpoint(s, computed); ok {
		first = min(first, position)
	}
	if e.releaseBefore(s, first) && computed <= s.target { // decoding allocates as many blocks as it frees
		e.stuck = false
	}
}

// releaseBefore frees the checkpoint groups' blocks of s before a position, group by group and last
// block first. It reports whether it freed any.
func (e *Engine) releaseBefore(s *seq, position int) bool {
	n, _ := slices.BinarySearch(s.states.positions, position)
	g, groups := &s.states, e.checkpoints.Groups
	for group := range groups {
		for i := (n-1)*groups + group; i >= 0; i -= groups {
			e.pool.release(g.blocks[i : i+1])
		}
	}
	g.positions = slices.Delete(g.positions, 0, n)
	g.blocks = slices.Delete(g.blocks, 0, n*groups)
	return n > 0
}

// promptCheckpoints returns the block positions at which s saves checkpoints: its junction, where
// an identical prompt would resume, and where a longer prompt would resume. The last two differ
// only for a prompt that ends on a block boundary, because its last token must be computed again.
func (e *Engine) promptCheckpoints(s *seq) [3]int {
	return [3]int{s.hit.junction, (s.PromptTokens - 1) / e.p.BlockTokens, s.PromptTokens / e.p.BlockTokens}
}

// isInCheckpoint reports whether a block position of s belongs to one of its promptCheckpoints.
func (e *Engine) isInCheckpoint(s *seq, position int) bool {
	for _, end := range e.promptCheckpoints(s) {
		if end-e.checkpoints.Blocks <= position && position < end {
			return true
		}
	}
	return false
}

// answerCheckpoint returns the position of the last block that the response of s has filled after
// the given number of computed tokens. It returns false if there is none, and for sliding windows,
// which save no checkpoint there.
func (e *Engine) answerCheckpoint(s *seq, computed int) (position int, ok bool) {
	position = computed/e.p.BlockTokens - 1
	return position, e.checkpoints.isLinear() && !e.checkpoints.PromptsOnly && position >= s.PromptTokens/e.p.BlockTokens
}

func (e *Engine) saveAnswerState(s *seq) {
	if position, ok := e.answerCheckpoint(s, s.computed); ok {
		e.nameStates(s, position)
	}
}

// nameStates caches the checkpoint groups' blocks at a position of s, if s holds them.
func (e *Engine) nameStates(s *seq, position int) {
	promptBlocks, groups := s.PromptTokens/e.p.BlockTokens, e.checkpoints.Groups
	hash, hasName := s.hash(position, promptBlocks)
	n, isHeld := slices.BinarySearch(s.states.positions, position)
	if !hasName || !isHeld {
		return
	}
	for k, i := range s.states.blocks[n*groups : (n+1)*groups] {
		group := uint8(k + 1)
		if !e.pool.register(i, inGroup(hash, group)) {
			continue
		}
		e.pool.blocks[i].group = group
		s.states.lastSaved = position + 1
		e.journal.storedState(s, position, promptBlocks, group)
		if !e.p.TierAsVLLM || position < promptBlocks {
			e.offload(hash, group)
		}
	}
}

// turnEnd is what vLLM remembers of the last checkpoint of a finished request, to distinguish a
// conversation's old states from shared ones.
type turnEnd struct {
	isContinued bool   // one later request has resumed from it
	hasPrevious bool   // its request resumed from the end of another turn
	previous    uint64 // the block hash of that earlier turn's end
}

// demoteOldState runs when a request with linear attention has finished. If the request is the
// third turn of a conversation or later, the state from two turns ago is evicted before all other
// cached blocks. A junction, or a state from which two requests resumed, is spared.
func (e *Engine) demoteOldState(s *seq) {
	if e.checkpoints.PromptsOnly {
		return
	}
	nameAt := func(end int) uint64 {
		hash, _ := s.hash(end-1, s.PromptTokens/e.p.BlockTokens)
		return hash
	}
	if s.hit.junction > 0 {
		delete(e.turns, nameAt(s.hit.junction))
	}
	if s.states.lastSaved == 0 || s.states.lastSaved == s.hit.junction {
		return
	}
	var end turnEnd
	if s.hit.onGPU > 0 {
		end = e.continueTurn(nameAt(s.hit.onGPU))
	}
	e.turns[nameAt(s.states.lastSaved)] = end
	if len(e.turns) > e.pool.size {
		maps.DeleteFunc(e.turns, func(hash uint64, _ turnEnd) bool {
			_, isCached := e.pool.byHash.Get(inGroup(hash, 1))
			return !isCached
		})
	}
}

// continueTurn records that a request resumed from the checkpoint with that hash, and returns the
// record for the request's own last checkpoint.
func (e *Engine) continueTurn(hash uint64) turnEnd {
	last, ok := e.turns[hash]
	if !ok || last.isContinued {
		delete(e.turns, hash)
		return turnEnd{}
	}
	e.turns[hash] = turnEnd{isContinued: true}
	if old := e.turns[last.previous]; last.hasPrevious && old != (turnEnd{}) {
		delete(e.turns, last.previous)
		for group := range uint8(e.checkpoints.Groups) {
			e.pool.demote(inGroup(last.previous, group+1))
		}
	}
	return turnEnd{hasPrevious: true, previous: hash}
}

const (
	// runningSlots is the number of slots that a running request holds: its live state, and two
	// copies from which the last checkpoint is taken.
	runningSlots = 3
	// slotsPerRequest adds the checkpoints that a request hits and saves. SGLang limits its running
	// requests so that each can have this many slots.
	slotsPerRequest = runningSlots + 2
	// promptStateTokens is the interval, in tokens, at which SGLang can save a state within a
	// prompt.
	promptStateTokens = 64
	// answerStateTokens is the same interval within a response (--mamba-track-interval).
	answerStateTokens = 256
)

// slotPool is SGLang's pool of linear states.
//
// It follows SGLang 1.0.1, as read in srt/mem_cache/unified_cache/components/mamba.py. A request
// saves a checkpoint only at its junction and at its end, and its blocks of full attention are
// cached only together with a checkpoint.
//
// For example, a prompt of 1,300 tokens gets a response of 800. None of it can be hit while it
// runs. Afterwards the state at 2,048, the last multiple of 256, is cached. A next turn that
// repeats the response resumes from there. A next turn that omits the response's reasoning hits
// nothing, and saves a checkpoint at the junction. Each new checkpoint frees the older ones of its
// conversation, except where prompts diverge.
type slotPool struct {
	*pool
	isFork []bool // per slot: several prompts resume from its checkpoint
}

// heldSlots are the slots of a running request.
type heldSlots struct {
	running []int32
	// checkpoint holds the slot of the checkpoint that the request last hit or saved, if any.
	checkpoint []int32
	// cachedBlocks is how many of its leading blocks of full attention are cached.
	cachedBlocks int
}

// holdSlots allocates the slots of s. hit has the block hashes of its GPU hit.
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

// roundDown rounds tokens down to a multiple of step, and returns the result in whole blocks.
func (e *Engine) roundDown(tokens, step int) int { return tokens / step * step / e.p.BlockTokens }

// saveEndSlot saves the last state that s has copied: in its response, or else in its prompt. A
// request that is preempted saves none.
func (e *Engine) saveEndSlot(s *seq) {
	if !s.isOver() {
		return
	}
	inPrompt := e.roundDown(min(s.computed, s.target), promptStateTokens)
	e.saveSlot(s, max(inPrompt, e.roundDown(s.computed, answerStateTokens)))
}

// saveSlot caches the first end blocks of s, and its linear state at that position.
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

// shareBlock caches block i of s. If the cache has that content, s takes that block in place of its
// own.
func (e *Engine) shareBlock(s *seq, i int) {
	hash, ok := s.hash(i, s.PromptTokens/e.p.BlockTokens)
	if cached, isCached := e.pool.byHash.Get(hash); ok && isCached {
		e.pool.pin(cached)
		e.pool.release(s.held[i : i+1])
		s.held[i] = cached
	}
	e.cacheBlock(s, i)
	if ok && e.p.TierAsVLLM { // SGLang offloads responses too
		e.offload(hash, 0)
	}
}

// freeOlderSlots frees the checkpoints of s before the one at end, except for forks and for those
// that a request holds.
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
