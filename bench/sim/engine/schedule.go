package engine

import (
	"cmp"
	"slices"
	"sort"
	"time"
)

// batch accumulates the totals of the step that is being planned.
type batch struct {
	start    time.Duration
	budget   int // tokens left
	decoding int // sequences that decode
	checked  int // their tokens, with drafts
	context  int // tokens they attend to
	prompts  time.Duration
	chunks   int
	loading  int // sequences that wait for the CPU tier
}

// decode adds s to the step, which verifies `checked` tokens and generates `accepted` of them.
func (b *batch) decode(s *seq, checked, accepted int) {
	s.chunk = accepted
	b.budget -= checked
	b.checked += checked
	b.decoding++
	b.context += s.computed + 1
}

func (b *batch) cost(p Profile) time.Duration {
	experts := p.ExpertsCost(p.MaxBatchedTokens - b.budget)
	if b.decoding == 0 {
		return p.PrefillStep + experts + b.prompts
	}
	return p.decodeCost(b.checked, b.context) + experts + b.prompts
}

// prefill gives s its next chunk. The blocks it fills can be hit from now on, also by others in the
// same step, as in vLLM. It returns false if too few blocks are free. That can happen only with
// vLLM's checkpoints, since otherwise s already holds all blocks of its prompt.
func (e *Engine) prefill(b *batch, s *seq) bool {
	chunk := e.stopAtCheckpoint(s, min(s.target-s.computed, b.budget, cmp.Or(e.p.MaxChunkTokens, b.budget)))
	if !e.grow(s, chunk) {
		return false
	}
	s.chunk = chunk
	b.budget -= s.chunk
	b.chunks++
	cost := e.p.promptCost(s.chunk, s.computed)
	b.prompts += cost
	s.account.PrefillTime += cost
	unit := e.p.BlockTokens
	for i := s.computed / unit; i < (s.computed+s.chunk)/unit; i++ {
		e.name(s, i)
	}
	if e.p.TierAsVLLM && s.computed+s.chunk == s.target {
		e.offloadPrompt(s)
	}
	return true
}

// decode gives s its next token and its drafts. It returns false if too few blocks are free.
func (e *Engine) decode(b *batch, s *seq) bool {
	checked := min(1+e.p.Drafts, b.budget)
	accepted := s.acceptedOf(checked)
	if !e.grow(s, accepted) {
		return false
	}
	b.decode(s, checked, accepted)
	return true
}

// schedule gives a running request its part of the step. It returns false if too few blocks are
// free.
func (e *Engine) schedule(b *batch, s *seq) bool {
	if s.decoding() {
		return e.decode(b, s)
	}
	return e.prefill(b, s)
}

// idleStep is how often an engine polls its queue while all its requests wait for the CPU tier.
const idleStep = time.Millisecond

// plan schedules the step that begins at t: first the running requests, in order, and then queued
// requests while the token budget and the free blocks last.
func (e *Engine) plan(t time.Duration) {
	e.arrive(t)
	b := batch{start: t, budget: e.p.MaxBatchedTokens}
	preempted := e.continueRunning(&b)
	if !preempted {
		e.admit(&b)
	}
	if b.decoding == 0 && b.chunks == 0 {
		e.run = run{}
		if b.loading > 0 {
			e.run = run{start: t, steps: 1, first: max(b.prompts, idleStep)}
		}
		return
	}
	e.run = run{start: t, steps: 1, first: b.cost(e.p)}
	if b.chunks == 0 && b.decoding == len(e.running) && !preempted && e.p.Drafts == 0 {
		e.extend(b)
	}
}

func (e *Engine) arrive(t time.Duration) {
	n := 0
	for n < len(e.pending) && e.pending[n].ready <= t {
		n++
	}
	e.waiting = append(e.waiting, e.pending[:n]...)
	e.pending = slices.Delete(e.pending, 0, n)
}

// continueRunning schedules each running request's tokens. A request that needs a block when none
// is free preempts the most recently admitted request, which must then recompute everything.
func (e *Engine) continueRunning(b *batch) (preempted bool) {
	for i := 0; i < len(e.running); i++ {
		s := e.running[i]
		s.chunk = 0
		switch {
		case s.ready > b.start:
			b.loading++
		case b.budget == 0:
		default:
			for !e.schedule(b, s) {
				if e.sharesContext {
					e.overflow(b)
					return false
				}
				preempted = true
				e.preemptLast()
				if len(e.running) <= i {
					return true
				}
			}
		}
	}
	return preempted
}

// grow allocates blocks for the given number of additional tokens of s. It returns false if too few
// are free.
func (e *Engine) grow(s *seq, tokens int) bool {
	if e.checkpoints.sharesPool() {
		return e.growGroups(s, s.computed-s.lastChunk, s.computed, s.computed+tokens)
	}
	for len(s.held)*e.p.BlockTokens < s.computed+tokens {
		if e.pool.free() == 0 {
			return false
		}
		s.held = append(s.held, e.pool.take())
	}
	return true
}

func (e *Engine) preemptLast() {
	i := len(e.running) - 1
	s := e.running[i]
	e.running[i] = nil
	e.running = e.running[:i]
	e.saveLastState(s)
	e.leave(s)
	s.lastChunk = 0
	s.computed, s.chunk, s.target = 0, 0, s.PromptTokens+s.generated
	e.waiting = slices.Insert(e.waiting, 0, s)
	e.stats.Preemptions++
}

// leave releases everything that a running request holds.
func (e *Engine) leave(s *seq) {
	if e.slots != nil {
		e.slots.release(s, e.p.BlockTokens)
	}
	if !e.p.TierAsVLLM {
		e.touchOffloaded(s)
	}
	if e.stateSlots != nil {
		e.releaseSlots(s)
	} else if e.checkpoints.isLinear() && s.remaining() == 0 {
		e.demoteOldState(s)
	}
	e.releaseBefore(s, s.states.end()) // vLLM evicts them before the blocks of full attention
	s.states = groupBlocks{}
	e.pool.release(s.held)
	s.held, s.running = s.held[:0], false
	e.stuck = false
}

// admit starts requests from the head of the queue. A request that does not fit holds up the rest,
// and is retried when another request has left.
func (e *Engine) admit(b *batch) {
	n := 0
	for n < len(e.waiting) && b.budget > 0 && len(e.running) < e.p.MaxSeqs && !e.stuck {
		s := e.waiting[n]
		if e.p.TierAsVLLM {
			e.touchOffloaded(s)
		}
		fits := e.reserve(s)
		if !fits && !e.sharesContext {
			e.stuck = true
			break
		}
		n++
		if !fits {
			e.overflow(b)
			e.failOverflowed(s)
			continue
		}
		e.running = append(e.running, s)
		if waits := e.beginLoad(b, s); !waits {
			e.prefill(b, s) // reserve has checked that the blocks are free
		}
	}
	e.waiting = slices.Delete(e.waiting, 0, n)
}

// reserve pins the cached prefix of s, and allocates blocks for the rest of its prompt. At least
// one token is always computed, to get the logits for sampling. It returns false, and allocates
// nothing, if too few blocks are free.
func (e *Engine) reserve(s *seq) bool {
	unit := e.p.BlockTokens
	s.held = slices.Grow(s.held[:0], e.p.blocksFor(s.PromptTokens+s.OutputTokens))
	limit := (s.target - 1) / unit
	if s.Anew {
		limit = 0
	}
	chain := s.chain(unit)
	found, idle := e.pool.find(s.held, chain, limit)
	h := e.hitOf(chain[:min(limit, len(chain))], len(found))
	if h.onGPU < len(found) { // recomputed tokens get their own blocks
		found, idle = e.pool.find(s.held, chain, h.onGPU)
	}
	fetched := 0
	if !s.admitted { // after a preemption, the fetched tokens are gone
		fetched = min(s.Fetched, s.target-1)
	}
	states := e.statesToAdmit(s, chain[:len(found)], max(h.end*unit, fetched))
	if e.p.blocksFor(s.target)-len(found)+states > e.pool.free()-idle {
		return false
	}
	if e.slots != nil {
		h.onGPU = min(e.slots.take(chain), limit)
		h.end = h.onGPU
	}
	s.hit, s.running = h, true
	s.computed = max(h.end*unit, fetched)
	s.loaded = (h.end - h.onGPU) * unit
	e.hold(s, chain, found)
	for i := h.onGPU; i < s.computed/unit; i++ {
		e.name(s, i)
	}
	e.countAdmission(s)
	return true
}

// hold pins the cached blocks in found, and allocates blocks for the rest of the prompt of s. With
// vLLM's checkpoints, it allocates only for loaded or fetched tokens, and each step allocates its
// own blocks.
func (e *Engine) hold(s *seq, chain []uint64, found []int32) {
	for _, i := range found {
		e.pool.pin(i)
	}
	tokens := s.target
	switch {
	case e.stateSlots != nil:
		e.holdSlots(s, chain[:len(found)])
	case e.checkpoints.sharesPool():
		e.holdStates(s, chain[:len(found)])
		tokens = s.computed
	}
	e.pool.prefetch(chain[len(found):])
	for s.held = found; len(s.held) < e.p.blocksFor(tokens); {
		s.held = append(s.held, e.pool.take())
	}
}

func (e *Engine) countAdmission(s *seq) {
	if s.admitted {
		return
	}
	s.admitted, s.cached = true, s.computed
	e.stats.PromptTokens += uint64(s.PromptTokens)
	e.stats.CachedTokens += uint64(s.cached)
}

// run is one step, or several that differ only in that each decoding sequence has grown by a token:
// step k costs first + (k-1)*grow. Such steps differ only in duration, so they need not be
// simulated one by one.
type run struct {
	start       time.Duration
	first, grow time.Duration
	steps       int // 0: no step is running
	done        int // steps whose tokens have been accounted
}

// end returns the time at which the first k steps are over.
func (r *run) end(k int) time.Duration {
	n := time.Duration(k)
	return r.start + n*r.first + r.grow*(n*(n-1)/2)
}

// ended returns how many steps are over at now.
func (r *run) ended(now time.Duration) int {
	return r.done + sort.Search(r.steps-r.done, func(i int) bool { return r.end(r.done+i+1) > now })
}

// cutAt shortens the run so that it ends with the first step that ends at or after t, but not
// before the step that is in progress at clock.
func (r *run) cutAt(t, clock time.Duration) {
	if r.steps <= 1 {
		return
	}
	k := r.done + 1 + sort.Search(r.steps-r.done-1, func(i int) bool { return r.end(r.done+i+1) >= t })
	r.steps = min(r.steps, max(k, r.ended(clock)+1))
}

// extend turns a decode-only step into a run that lasts as long as the batch cannot change: until a
// request finishes, a request arrives, or blocks run short.
func (e *Engine) extend(b batch) {
	m := e.maxRun
	for _, s := range e.running {
		m = min(m, s.remaining())
		if e.checkpoints.sharesPool() && s.computed == s.target { // the next step frees the checkpoint blocks that its prefill has moved past
			m = 1
		}
	}
	if e.journal != nil {
		m = min(m, e.untilChange())
	}
	for m > 1 && e.growth(m) > e.pool.free() {
		m /= 2
	}
	e.run.steps = max(m, 1)
	e.run.grow = time.Duration(b.decoding) * e.p.PerKVToken
	if len(e.pending) > 0 {
		e.run.cutAt(e.pending[0].ready, e.run.start)
	}
}

// untilChange returns the number of decode steps up to and including the next one that changes the
// cache, either by evicting a block when it was planned or by filling one.
func (e *Engine) untilChange() int {
	if len(e.journal.changes) > 0 {
		return 1
	}
	m := e.p.BlockTokens
	for _, s := range e.running {
		m = min(m, e.p.BlockTokens-s.computed%e.p.BlockTokens)
	}
	return m
}

// growth is how many blocks m steps of decode will need.
func (e *Engine) growth(m int) int {
	n := 0
	for _, s := range e.running {
		n += max(0, e.p.blocksFor(s.computed+m)-len(s.held))
	}
	if e.checkpoints.sharesPool() {
		n *= 1 + e.checkpoints.Groups
	}
	return n
}

// progress accounts for the finished steps of an unfinished run, for callers that want each token.
func (e *Engine) progress(now time.Duration, emit func(Event)) {
	if !e.tokens {
		return
	}
	k := e.run.ended(now)
	if k == e.run.done {
		return
	}
	e.account(k - e.run.done)
	e.run.done = k
	e.updateGauges()
	e.journal.flush(e.run.end(k))
	for _, s := range e.running {
		e.report(s, e.run.end(k), emit)
	}
}

// catchUp brings the cache to the state that single steps would have produced at e.clock: it
// accounts for the run's finished steps, and allocates the current step's blocks. extend has
// checked that those blocks are free.
func (e *Engine) catchUp() {
	if e.run.steps <= 1 {
		return
	}
	k := e.run.ended(e.clock)
	e.account(k - e.run.done)
	e.run.done = k
	for _, s := range e.running {
		e.grow(s, 1)
	}
}

// finish accounts for the rest of the run, emits its events, and removes the requests that are done
// or cancelled.
func (e *Engine) finish(end time.Duration, emit func(Event)) {
	e.account(e.run.steps - e.run.done)
	for _, s := range e.running {
		if s.isOver() {
			e.saveLastState(s)
		}
	}
	e.journal.flush(end)
	e.stats.ComputedBusy += end - e.run.start
	stay := e.running[:0]
	for _, s := range e.running {
		e.report(s, end, emit)
		if !s.isOver() {
			stay = append(stay, s)
			continue
		}
		e.leave(s)
		delete(e.live, s.ID)
		if !s.cancelled {
			e.stats.Finished++
			e.stats.Ended.add(s)
		}
	}
	clear(e.running[len(stay):])
	e.running = stay
	e.run = run{}
	e.updateGauges()
}

// report emits what has happened to s since it was last reported.
func (e *Engine) report(s *seq, at time.Duration, emit func(Event)) {
	if s.cancelled || s.generated == s.reported {
		return
	}
	if s.reported == 0 {
		s.reported = 1
		emit(Event{At: at, ID: s.ID, Kind: FirstToken, Tokens: 1, CachedTokens: s.cached, LoadedTokens: s.loaded})
	}
	ev := Event{At: at, ID: s.ID, Kind: Token, Tokens: s.generated - s.reported, CachedTokens: s.cached, LoadedTokens: s.loaded}
	switch {
	case s.remaining() == 0:
		ev.Kind = Done
	case !e.tokens || ev.Tokens == 0:
		return
	}
	s.reported = s.generated
	emit(ev)
}

// account applies the effects of k steps: prompt chunks (k is then 1), decoded tokens, and the
// blocks that they allocate and fill.
func (e *Engine) account(k int) {
	e.stats.Steps += uint64(k)
	for i, s := range e.running {
		s.lastChunk = s.chunk
		switch {
		case s.chunk == 0:
		case s.decoding():
			tokens := k * s.chunk
			e.markDecode(i, s, tokens)
			s.computed += tokens
			e.sampled(s, tokens)
		default:
			s.computed += s.chunk
			e.stats.PrefillTokens += uint64(s.chunk)
			if s.decoding() {
				e.sampled(s, 1)
			}
		}
	}
	e.fill()
}

func (e *Engine) sampled(s *seq, k int) {
	if s.generated == 0 {
		e.countFirstToken(s)
	}
	s.generated += k
	s.account.OutputTokens += k
	e.stats.OutputTokens += uint64(k)
}

// mark is a block allocation or a cache insertion that is due during a run. Marks are sorted so
// that they are applied in the same order as with single steps.
type mark struct {
	order int32 // twice the step's number, plus one for a cache insertion, which follows the step
	index int32 // of the request in the batch
	at    int32 // the request's block; for growGroups, its token
}

// markDecode adds marks for the blocks that s allocates and fills while it decodes k tokens. index
// is the position of s in the batch.
func (e *Engine) markDecode(index int, s *seq, k int) {
	unit := e.p.BlockTokens
	if e.checkpoints.sharesPool() {
		e.markGroups(index, s, k)
	} else {
		for b := len(s.held); b*unit < s.computed+k; b++ {
			e.marks = append(e.marks, mark{int32(2 * (b*unit - s.computed)), int32(index), int32(b)})
		}
	}
	for b := s.computed / unit; (b+1)*unit <= s.computed+k; b++ {
		e.marks = append(e.marks, mark{int32(2*((b+1)*unit-1-s.computed) + 1), int32(index), int32(b)})
	}
}

// fill allocates and caches the blocks that markDecode has marked, in step order.
func (e *Engine) fill() {
	slices.SortStableFunc(e.marks, func(a, b mark) int {
		return cmp.Or(cmp.Compare(a.order, b.order), cmp.Compare(a.index, b.index))
	})
	for _, m := range e.marks {
		switch s, at := e.running[m.index], int(m.at); {
		case m.order%2 == 1:
			e.name(s, at)
		case e.checkpoints.sharesPool():
			e.growGroups(s, at-1, at, at+1)
		default:
			s.held = append(s.held, e.pool.take())
		}
	}
	e.marks = e.marks[:0]
}

// name caches block i of s, which has just been filled, and saves a checkpoint if one is due there.
func (e *Engine) name(s *seq, i int) {
	if e.stateSlots != nil {
		if i+1 == s.hit.junction {
			e.saveSlot(s, i+1)
		}
		return
	}
	e.cacheBlock(s, i)
	if e.checkpoints.Groups > 0 && e.isInCheckpoint(s, i) {
		e.nameStates(s, i)
	}
}

// cacheBlock caches a full block of s under its hash.
func (e *Engine) cacheBlock(s *seq, i int) {
	h, ok := s.hash(i, s.PromptTokens/e.p.BlockTokens)
	switch {
	case !ok, e.slots != nil:
		return
	case e.journal == nil:
		e.pool.register(s.held[i], h)
	case e.pool.register(s.held[i], h):
		e.journal.stored(s, i, s.PromptTokens/e.p.BlockTokens)
	}
	if !e.p.TierAsVLLM {
		e.offload(h, 0)
	}
}
