package engine

import (
	"maps"
	"slices"
)

// Checkpoints describes the layers of a model that have linear attention or a sliding window. As in
// vLLM 0.36, they form groups that take their blocks from the same pool as the layers of full
// attention. A checkpoint is saved at a prompt's last whole block, and where the prompt parts from
// a cached one. Linear layers also save one at the answer's last whole block. A hit ends at the
// last place that all groups hold. Attention.InVLLM and Attention.InSGLang return the layouts of
// common models.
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

// inGroup returns the name under which a group caches a block. It is its own inverse: given that
// name, it returns the block's hash. Group 0 is for full attention, whose names are the hashes. The
// others are the "further groups".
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

// groupBlocks are the blocks that a request holds in the further groups.
//
// Those are the layers with linear attention or sliding windows, which share the pool with full
// attention. Their rules come from vLLM 0.36 (v1/core/single_type_kv_cache_manager.py), and
// `make cache-fidelity` compares the two caches. A request takes blocks step by step, and gives up
// the blocks of the further groups that it has passed.
//
// For example, with linear attention and blocks of 512 tokens, a prompt of 1,300 tokens is computed in two steps. The first ends
// at 1,024, and its state is cached as a checkpoint. The second takes another block in each group for the live state, and the
// checkpoint becomes evictable. The answer takes a new block at 1,536 and at 2,048, and holds on to the one before. If it ends at
// 2,100, the state at 2,048 is cached too.
//
// A window's layers take a block for every block of a chunk, so a long prompt evicts several times its length. Only the windows
// before checkpoints are cached. The other blocks are free memory once they are passed.
type groupBlocks struct {
	positions []int   // in prompt and answer, counted in blocks and ascending
	blocks    []int32 // for each place, one block of each group
	// grownTo is the number of the request's tokens for which it has had blocks.
	grownTo int
	// lastSaved is where its last checkpoint ends, in blocks; 0 if it has saved none.
	lastSaved int
}

// end returns the place behind the last one.
func (g *groupBlocks) end() int {
	if len(g.positions) == 0 {
		return 0
	}
	return g.positions[len(g.positions)-1] + 1
}

// liveStates is how many states a request needs in each linear group: a step reads one, writes another, and may write a checkpoint on its way.
const liveStates = 3

// reservedBlocks is the most that a request of so many tokens holds in all further groups, with so many steps under way.
func (c Checkpoints) reservedBlocks(p Profile, tokens, steps int) int {
	switch {
	case !c.sharesPool():
		return 0
	case c.isLinear():
		return c.Groups * liveStates
	}
	return c.Groups * (p.blocksFor(min(c.Blocks*p.BlockTokens-1+steps*p.MaxBatchedTokens, tokens)) + 1)
}

// firstLive returns the first place of the further groups that a request needs after so many tokens.
func (e *Engine) firstLive(computed int) int {
	reach := 1
	if !e.checkpoints.isLinear() {
		reach = e.checkpoints.Blocks*e.p.BlockTokens - 1
	}
	return max(computed-reach, 0) / e.p.BlockTokens
}

// newPositions returns the range of places that a step up to so many tokens adds, if those before held are there.
func (e *Engine) newPositions(held, tokens int) (from, to int) {
	to = e.p.blocksFor(tokens)
	if e.checkpoints.isLinear() {
		held = max(held, to-1)
	}
	return min(held, to), to
}

// statesToAdmit is how many free blocks the further groups need for the first step of s. hit names the blocks of its hit on the GPU,
// and the step begins behind so many computed tokens.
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

// holdStates gives s the checkpoint behind which it begins: it pins what the GPU has of it, and takes blocks for what is loaded.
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

// takeStates takes a block of each further group for a range of places.
func (e *Engine) takeStates(s *seq, from, to int) {
	for position := from; position < to; position++ {
		s.states.positions = append(s.states.positions, position)
		for range e.checkpoints.Groups {
			s.states.blocks = append(s.states.blocks, e.pool.take())
		}
	}
}

// growGroups gives s the blocks of all groups for a step that computes its tokens from `from` to `to`. It returns false, and takes
// nothing, if too few are free. vLLM plans a step while the one before still runs, so s keeps what that step reads, which began at
// `settled`. If blocks are short, it keeps only what this step reads.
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

// markGroups lists the steps in which growGroups has work, while s, at that index in the batch, decodes k tokens. They are the first
// three of a block: one takes the block, and the next two may give up a linear state.
func (e *Engine) markGroups(index int, s *seq, k int) {
	unit, from := e.p.BlockTokens, max(s.computed, s.states.grownTo)
	for start := from / unit * unit; start < s.computed+k; start += unit {
		for token := max(start, from); token < min(start+min(3, unit), s.computed+k); token++ {
			e.marks = append(e.marks, mark{int32(2 * (token - s.computed)), int32(index), int32(token)})
		}
	}
}

// releasePassed gives up the blocks of the further groups that s does not need after so many tokens.
func (e *Engine) releasePassed(s *seq, computed int) {
	first := e.firstLive(computed)
	if position, ok := e.answerCheckpoint(s, computed); ok {
		first = min(first, position)
	}
	if e.releaseBefore(s, first) && computed <= s.target { // an answer takes as many blocks as it gives up
		e.stuck = false
	}
}

// releaseBefore gives up the blocks of s before a place, group by group, and in each group the last one first. It reports whether
// there were any.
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

// promptCheckpoints returns where s saves checkpoints, in blocks: at its junction, where the same prompt would go on, and where a
// longer one would. The last two differ only for a prompt of whole blocks, whose last token must be computed again.
func (e *Engine) promptCheckpoints(s *seq) [3]int {
	return [3]int{s.hit.junction, (s.PromptTokens - 1) / e.p.BlockTokens, s.PromptTokens / e.p.BlockTokens}
}

// isInCheckpoint reports whether a place of s belongs to one of its promptCheckpoints.
func (e *Engine) isInCheckpoint(s *seq, position int) bool {
	for _, end := range e.promptCheckpoints(s) {
		if end-e.checkpoints.Blocks <= position && position < end {
			return true
		}
	}
	return false
}

// answerCheckpoint returns the place of the last block that the answer of s has completed after so many tokens. It returns false if
// there is none, and for windows, which save no checkpoint there.
func (e *Engine) answerCheckpoint(s *seq, computed int) (position int, ok bool) {
	position = computed/e.p.BlockTokens - 1
	return position, e.checkpoints.isLinear() && !e.checkpoints.PromptsOnly && position >= s.PromptTokens/e.p.BlockTokens
}

func (e *Engine) saveAnswerState(s *seq) {
	if position, ok := e.answerCheckpoint(s, s.computed); ok {
		e.nameStates(s, position)
	}
}

// nameStates caches the blocks of the further groups at a place of s, if it holds them.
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

// turnEnd is what vLLM remembers of the last checkpoint of a finished request, to tell a conversation's old states from shared ones.
type turnEnd struct {
	isContinued bool   // one later request has gone on from it
	hasPrevious bool   // its request went on from another turn's end
	previous    uint64 // the name of that
}

// demoteOldState is for a request with linear attention that has finished. If it is the third turn of a conversation or later, the
// state from two turns ago is evicted before all other cached blocks. A junction, or a state from which two requests went on, is spared.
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

// continueTurn notes that a request went on from the checkpoint of that name, and returns what to remember of the request's own end.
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
