package engine

import (
	"math/rand/v2"
	"slices"
	"time"
)

// Engine is one simulated inference server as a state machine in virtual time. It has no goroutine
// and no clock: the caller passes in the time, which must never decrease. It is not safe for
// concurrent use.
type Engine struct {
	p       Profile
	pool    *pool
	pending []*seq // still in the front end, sorted by the time at which they leave it
	waiting []*seq // in the scheduler's queue, first come first served
	running []*seq // in the order of admission
	live    map[uint64]*seq
	run     run
	clock   time.Duration // the latest time passed to Advance
	stuck   bool          // the head of the queue did not fit, and nothing has left since
	tokens  bool          // report each token
	maxRun  int           // the most steps that one run may span
	refused []*seq        // to be reported as Rejected
	marks   []mark        // scratch space of fill
	journal *journal      // nil without Watch
	shown   gauges
	logged  loggedGauges
	stats   Stats

	offloaded *tier         // nil: no CPU tier
	loadRate  float64       // the load speed of the CPU tier in bytes per second; 0 is instant
	linkFree  time.Duration // when the pending CPU tier loads end, with Profile.TierAsVLLM
	slots     *slotCache    // nil unless UseSlots was called

	checkpoints   Checkpoints
	turns         map[uint64]turnEnd  // by the block hash of a linear state; bounded by the pool's size
	stateSlots    *slotPool           // nil: checkpoints are in the pool, as in vLLM
	sharesContext bool                // a lack of blocks fails all running requests, as in llama.cpp
	accounts      map[string]*Account // by owner
}

// New returns an idle engine with an empty cache.
func New(p Profile) *Engine {
	p = p.withDefaults()
	return &Engine{
		p: p, pool: newPool(p.KVTokens / p.BlockTokens), live: make(map[uint64]*seq), maxRun: 1 << 20,
		accounts: make(map[string]*Account),
	}
}

// ReportTokens turns Token events on or off. When they are on, Advance reports progress and Next
// returns the end of every step. When they are off, a decoding engine reports nothing until a
// request ends, which makes a long simulation cheap. Times are the same either way.
func (e *Engine) ReportTokens(on bool) { e.tokens = on }

// Watch registers tell, which is called at the end of each step that changed the cache. It gets all
// of the step's changes in order, as vLLM publishes them. They are valid only during the call.
// Clear is reported with the next step. A watched engine ends a run of steps whenever a block fills
// up, so use large blocks where speed matters. Call Watch before the first Submit.
func (e *Engine) Watch(tell func(at time.Duration, changes []Change)) {
	e.journal = &journal{tell: tell}
	e.pool.journal, e.pool.plain = e.journal, false
}

// KeepCopies makes the cache keep every copy of a block that was computed more than once, as vLLM
// does. Each copy is reported as stored and as removed. By default, only the first copy is cached.
// Call it before the first Submit.
func (e *Engine) KeepCopies() { e.pool.copies, e.pool.plain = make(map[uint64][]int32), false }

// UseSlots replaces the shared cache with the given number of slots, at least one, each with the
// prompt of its last request. Up to savedBlocks of overwritten prompts stay in host memory, as with
// llama.cpp's --cache-ram. Call it before the first Submit, and not together with Offload or Watch.
func (e *Engine) UseSlots(slots, savedBlocks int) {
	e.p.MaxSeqs = max(slots, 1)
	e.slots = &slotCache{idle: make([][]uint64, e.p.MaxSeqs), savedBlocks: savedBlocks}
}

// Submit adds a request that arrives at now. It joins the first step that begins after the front
// end is done with it.
func (e *Engine) Submit(now time.Duration, r Request) {
	r.PromptTokens, r.OutputTokens = max(r.PromptTokens, 1), max(r.OutputTokens, 1)
	s := &seq{Request: r, target: r.PromptTokens, account: e.accountOf(r.Owner)}
	s.ready = max(now, e.clock) + e.p.Overhead + time.Duration(r.PromptTokens)*e.p.OverheadPerToken + e.loadOnArrival(&r)
	if tokens := r.PromptTokens + r.OutputTokens; e.p.blocksFor(tokens)+e.checkpoints.reservedBlocks(e.p, tokens, 1) > e.pool.size {
		e.refused = append(e.refused, s)
		return
	}
	e.live[r.ID] = s
	i := len(e.pending)
	for i > 0 && e.pending[i-1].ready > s.ready {
		i--
	}
	e.pending = slices.Insert(e.pending, i, s)
	// A run of several steps must end early, so that the request can join the batch.
	e.run.cutAt(s.ready, e.clock)
}

// Cancel ends a request without an event. A waiting request ends at once, and a running one at the
// end of the current step.
func (e *Engine) Cancel(id uint64) {
	s, ok := e.live[id]
	if !ok || s.cancelled {
		return
	}
	s.cancelled = true
	e.stats.Cancelled++
	if s.running {
		e.run.cutAt(e.clock, e.clock)
		return
	}
	delete(e.live, id)
	if i := slices.Index(e.pending, s); i >= 0 {
		e.pending = slices.Delete(e.pending, i, i+1)
		return
	}
	i := slices.Index(e.waiting, s)
	e.waiting = slices.Delete(e.waiting, i, i+1)
	e.stuck = false
	e.run.cutAt(e.clock, e.clock)
}

// Next returns when Advance will next have something to do, false when the engine is idle.
func (e *Engine) Next() (time.Duration, bool) {
	switch {
	case len(e.refused) > 0:
		return e.clock, true
	case e.run.steps > 0 && e.tokens:
		return e.run.end(e.run.done + 1), true
	case e.run.steps > 0:
		return e.run.end(e.run.steps), true
	case len(e.pending) > 0:
		return e.pending[0].ready, true
	}
	return 0, false
}

// Advance runs every step that ends at or before now, and reports what happened in them in the
// order of time.
//
// It calls plan, then progress while the planned steps are under way, and finish when they are
// over.
func (e *Engine) Advance(now time.Duration, emit func(Event)) {
	e.reject(now, emit)
	for {
		if e.run.steps == 0 && !e.begin(now) {
			break
		}
		end := e.run.end(e.run.steps)
		if end > now {
			e.progress(now, emit)
			break
		}
		e.finish(end, emit)
		e.plan(end)
	}
	e.clock = max(e.clock, now)
}

// begin starts a step of an idle engine, if something has arrived by now.
func (e *Engine) begin(now time.Duration) bool {
	if len(e.pending) > 0 && e.pending[0].ready <= now {
		e.plan(max(e.pending[0].ready, e.clock))
	}
	return e.run.steps > 0
}

func (e *Engine) reject(now time.Duration, emit func(Event)) {
	for _, s := range e.refused {
		e.stats.Rejected++
		emit(Event{At: now, ID: s.ID, Kind: Rejected})
	}
	e.refused = e.refused[:0]
}

// Running is how many requests are in the batch.
func (e *Engine) Running() int { return len(e.running) }

// Waiting is how many requests have been submitted and do not run.
func (e *Engine) Waiting() int { return len(e.waiting) + len(e.pending) }

// Queued returns vLLM's num_requests_waiting: the number of requests that the last finished step
// could not admit for lack of token budget, blocks or batch slots. vLLM's scheduler takes in new
// arrivals when it plans a step, and counts the remaining queue when the step ends
// (vllm/v1/core/sched/scheduler.py, make_stats). So a request that arrives during a step is never
// counted if the next step admits it.
func (e *Engine) Queued() int { return e.shown.queued }

// KVUsage returns the fraction of the cache that running requests held at the end of the last step,
// as a real engine exports it. It is 0 for a full but idle cache.
func (e *Engine) KVUsage() float64 { return float64(e.shown.held) / float64(e.pool.size) }

// gauges are the metrics that the engine updates at the end of each step.
type gauges struct {
	running, queued int // requests
	held            int // blocks
}

func (e *Engine) updateGauges() {
	e.shown = gauges{running: len(e.running), queued: len(e.waiting), held: e.pool.held}
	if p := e.stateSlots; p != nil { // SGLang reports the usage of the fuller pool
		e.shown.held = max(e.shown.held, p.held*e.pool.size/p.size)
	}
	e.logged.update(e.shown, &e.stats)
}

// decodeLogSteps is SGLang's --decode-log-interval.
const decodeLogSteps = 40

// loggedGauges are the gauges as SGLang exports them. They are updated only by a step that computes
// a prompt, ends a log interval, or leaves the engine idle.
type loggedGauges struct {
	gauges
	steps, prefillTokens uint64 // the engine's counters at the last update
}

func (l *loggedGauges) update(now gauges, stats *Stats) {
	if now.running == 0 || stats.PrefillTokens > l.prefillTokens || stats.Steps/decodeLogSteps > l.steps/decodeLogSteps {
		*l = loggedGauges{now, stats.Steps, stats.PrefillTokens}
	}
}

// Blocks is the size of the cache in blocks.
func (e *Engine) Blocks() int { return e.pool.size }

// CachedBlocks is how many blocks have content that a prompt could hit.
func (e *Engine) CachedBlocks() int { return e.pool.byHash.count }

// Cached returns how many leading blocks of a prompt are cached now, up to the last checkpoint if
// the model needs one. A prompt that ends exactly with the last of these blocks still computes that
// block again.
func (e *Engine) Cached(blocks []uint64) int {
	if e.slots != nil {
		return e.slots.leading(blocks)
	}
	return e.checkpoints.lastCheckpoint(e.statePool(), blocks[:e.pool.leading(blocks)])
}

// Stats returns the counters.
func (e *Engine) Stats() Stats { return e.stats }

// Clear drops the cache's content. Live requests go on.
func (e *Engine) Clear() {
	e.clearCache()
	if e.journal != nil {
		e.journal.cleared()
		e.run.cutAt(e.clock, e.clock)
	}
}

// clearCache drops the content of all tiers.
func (e *Engine) clearCache() {
	e.pool.clear()
	clear(e.turns)
	if e.stateSlots != nil {
		e.stateSlots.clear()
	}
	if e.slots != nil {
		clear(e.slots.idle)
		e.slots.saved = nil
	}
	if e.offloaded != nil {
		e.offloaded.purge()
	}
}

// Restart drops the cache's content like Clear but reports nothing, like a restarted process. Live
// requests go on.
func (e *Engine) Restart() {
	e.clearCache()
	if e.journal != nil {
		e.journal.forget()
	}
}

// Account is the service that the requests of one Request.Owner have received from an engine.
type Account struct {
	// Prompts counts sequences at their first token, and PromptTokens counts their prompt tokens,
	// cached or not. These two and OutputTokens measure useful work: nothing is counted again after
	// a preemption, and a context overflow subtracts the requests that it fails.
	Prompts, PromptTokens, OutputTokens int
	// Overflowed counts the sequences that failed in a shared context.
	Overflowed int
	// PrefillTime is the step time spent on the owner's prompts, useful or not.
	PrefillTime time.Duration
	// Running and Waiting count the owner's current sequences.
	Running, Waiting int
	// KVUsage is the fraction of the cache that these sequences hold now. A shared block is divided
	// among its holders.
	KVUsage float64
}

// Account returns an owner's account. It visits each block that the owner holds.
func (e *Engine) Account(owner string) Account {
	a := *e.accountOf(owner)
	for _, s := range e.live {
		switch {
		case s.Owner != owner:
		case s.running:
			a.Running++
			a.KVUsage += e.heldBlocks(s) / float64(e.pool.size)
		default:
			a.Waiting++
		}
	}
	return a
}

func (e *Engine) accountOf(owner string) *Account {
	if e.accounts[owner] == nil {
		e.accounts[owner] = new(Account)
	}
	return e.accounts[owner]
}

func (e *Engine) heldBlocks(s *seq) (blocks float64) {
	for _, i := range s.held {
		blocks += 1 / float64(e.pool.blocks[i].refs)
	}
	for _, i := range s.states.blocks {
		blocks += 1 / float64(e.pool.blocks[i].refs)
	}
	return blocks
}

func (e *Engine) countFirstToken(s *seq) {
	e.stats.Started.add(s)
	e.stats.FirstTokens++
	s.account.Prompts++
	s.account.PromptTokens += s.PromptTokens
}

func (a *Account) countOverflow(s *seq) {
	a.Overflowed++
	if s.generated > 0 {
		a.Prompts--
		a.PromptTokens -= s.PromptTokens
		a.OutputTokens -= s.generated
	}
}

// ShareContext makes the engine fail all running requests when they outgrow its memory, as
// llama.cpp does where slots share one context. No request then waits for memory, or is preempted.
// Call it before the first Submit.
func (e *Engine) ShareContext() { e.sharesContext = true }

// overflow fails the running requests, and empties the step that was being planned for them.
func (e *Engine) overflow(b *batch) {
	for _, s := range e.running {
		e.leave(s)
		e.failOverflowed(s)
	}
	e.running = nil
	e.shown = gauges{}
	*b = batch{start: b.start, budget: e.p.MaxBatchedTokens}
}

func (e *Engine) failOverflowed(s *seq) {
	s.account.countOverflow(s)
	delete(e.live, s.ID)
	e.refused = append(e.refused, s)
}

// Request is one prompt with the length of its response.
type Request struct {
	// ID identifies the request in events and in Cancel; the caller keeps it unique among live
	// requests.
	ID uint64
	// Blocks are the chained hashes of the prompt's full blocks, BlockTokens tokens each. Tokens
	// beyond len(Blocks) blocks are computed but never cached.
	Blocks []uint64
	// OutputBlocks continue the chain: hash i is of block PromptTokens/BlockTokens + i, which the answer completes. A follow-up
	// that repeats the prompt and the response hits these blocks. Without the hashes, the
	// response's blocks are dropped when the request ends.
	OutputBlocks []uint64
	PromptTokens int
	OutputTokens int
	// Anew forces the whole prompt to be computed, even if it is cached. Its blocks are still
	// cached as usual.
	Anew bool
	// Fetched is how many leading prompt tokens have arrived from another engine, and need not be
	// computed.
	Fetched int
	// Owner selects the Account to which the request is charged. The engine never deletes an
	// account.
	Owner string
	// Ref is any value that the caller wants back. The engine does not read it, and copies it into
	// the Changes that store the request's blocks (see Watch).
	Ref any
}

// seq is a request inside the engine.
type seq struct {
	Request
	account   *Account
	ready     time.Duration // when it leaves the front end; once it runs, when its load from the CPU tier ends
	held      []int32       // its blocks, in order of the prompt
	target    int           // tokens to compute before the next one can be sampled
	computed  int           // tokens whose keys and values are in the cache
	generated int           // tokens sampled so far
	reported  int           // the generated tokens that events have reported
	cached    int           // tokens of the prompt found in the cache when it was first admitted
	loaded    int           // tokens that came from the CPU tier when it was last admitted
	chunk     int           // tokens it computes in the current step
	lastChunk int           // tokens it computed in the step before
	admitted  bool          // has run before: a preempted one is not counted as a new query
	running   bool
	cancelled bool

	hit    hit         // when it was last admitted
	states groupBlocks // its blocks in vLLM's checkpoint groups, in addition to held
	slots  heldSlots   // its slots in SGLang's state pool
}

// decoding reports whether prefill is over, so that only the last sampled token remains to be
// computed.
func (s *seq) decoding() bool { return s.computed >= s.target }

func (s *seq) remaining() int { return s.OutputTokens - s.generated }

// isOver reports whether s leaves the engine at the end of the step.
func (s *seq) isOver() bool { return s.cancelled || s.remaining() == 0 }

// acceptedOf is for speculative decoding, in which a step checks a sequence's next token and its
// drafts. It returns how many of the checked tokens the step accepts: from one to all. The same
// request gets the same numbers in every run.
func (s *seq) acceptedOf(checked int) int {
	if checked == 1 {
		return 1
	}
	drawn := rand.NewPCG(s.ID, uint64(s.generated)).Uint64()
	return min(1+int(drawn%uint64(checked)), s.remaining())
}

// chain returns the hashes of the blocks to compute: the prompt's, and after a preemption also the
// blocks of the response so far. unit is the block size in tokens.
func (s *seq) chain(unit int) []uint64 {
	n := s.PromptTokens / unit
	if s.target/unit <= n || len(s.Blocks) < n {
		return s.Blocks
	}
	return append(s.Blocks[:n:n], s.OutputBlocks...)
}

// names returns the list that holds the hash of block i, and the index in that list.
func (s *seq) names(i, promptBlocks int) (list []uint64, position int) {
	if i < promptBlocks {
		return s.Blocks, i
	}
	return s.OutputBlocks, i - promptBlocks
}

// hash returns the hash of block i, if the request provided one.
func (s *seq) hash(i, promptBlocks int) (uint64, bool) {
	if i < promptBlocks {
		return at(s.Blocks, i)
	}
	return at(s.OutputBlocks, i-promptBlocks)
}

func at(list []uint64, i int) (uint64, bool) {
	if i >= len(list) {
		return 0, false
	}
	return list[i], true
}

// Kind says what an Event reports.
type Kind uint8

const (
	// FirstToken ends a request's prefill; it counts the first token.
	FirstToken Kind = iota + 1
	// Token reports Event.Tokens further tokens. It is emitted only after ReportTokens(true).
	Token
	// Done is the end of a request; the tokens not yet reported are in Tokens.
	Done
	// Rejected is the end of a request that can never fit in the cache, or that ran when a shared
	// context overflowed.
	Rejected
)

// Event is something that happened to a request.
type Event struct {
	At           time.Duration // end of the step in which it happened
	ID           uint64
	Kind         Kind
	Tokens       int // sampled since the request's last event
	CachedTokens int // of the prompt, found in the cache
	LoadedTokens int // came from the CPU tier, when the request was last admitted
}

// Stats holds the engine's counters since New.
type Stats struct {
	PromptTokens  uint64 // of the requests admitted: also what vLLM counts as prefix cache queries
	CachedTokens  uint64 // of these, found in the cache
	OutputTokens  uint64
	Finished      uint64
	Cancelled     uint64
	Rejected      uint64
	Preemptions   uint64
	Steps         uint64
	ComputedBusy  time.Duration // the time in which a step was running
	PrefillTokens uint64        // prompt tokens computed, including recomputation after preemptions
	Started       Totals        // of the requests that have a first token, without their output
	Ended         Totals        // of the finished requests
	FirstTokens   uint64        // the OutputTokens that were the first token of a response
}

// Totals adds up the tokens of some requests. Cached is a part of Prompt.
type Totals struct {
	Prompt, Cached, Output uint64
}

func (t *Totals) add(s *seq) {
	t.Prompt += uint64(s.PromptTokens)
	t.Cached += uint64(s.cached)
	t.Output += uint64(s.generated)
}
