package engine

import (
	"math/rand/v2"
	"slices"
	"time"
)

// Engine is one simulated inference server as a state machine in virtual time. It has no goroutine and no clock: the caller says
// what time it is, and times never go back. It is not safe for concurrent use.
type Engine struct {
	p       Profile
	pool    *pool
	pending []*seq // still in the front end, by the time they leave it
	waiting []*seq // in the scheduler's queue, first come first served
	running []*seq // in the order of admission
	live    map[uint64]*seq
	run     run
	clock   time.Duration // what Advance has been told
	stuck   bool          // the head of the queue did not fit, and nothing has left since
	tokens  bool          // report each token
	maxRun  int           // steps that one run may span
	refused []*seq        // to be reported as Rejected
	marks   []mark        // scratch space of fill
	journal *journal      // nil without Watch
	shown   gauges
	logged  loggedGauges
	stats   Stats

	offloaded *tier         // nil: no CPU tier
	loadRate  float64       // from that tier, in bytes a second; 0 takes no time
	linkFree  time.Duration // when the loads from it are over, with Profile.TierAsVLLM
	slots     *slotCache    // nil: requests share their blocks

	checkpoints   Checkpoints
	turns         map[uint64]turnEnd  // by the name of a linear state; bounded by the pool's size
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

// ReportTokens switches Token events on: then Advance reports progress, and Next names the end of every step. Off, an engine that
// only decodes has nothing to say until a request ends, which makes a long simulation cheap. Times are the same either way.
func (e *Engine) ReportTokens(on bool) { e.tokens = on }

// Watch has tell called at the end of each step in which the cache has changed, with the changes in their order: all of a step
// together, as vLLM publishes them. They are valid during the call. What Clear drops is told with the next step. An engine that
// is watched takes a step for each time that a block fills up, so watch one of coarse blocks where speed counts. Call it before
// the first Submit.
func (e *Engine) Watch(tell func(at time.Duration, changes []Change)) {
	e.journal = &journal{tell: tell}
	e.pool.journal, e.pool.plain = e.journal, false
}

// KeepCopies has the cache name every copy of a content that was computed more than once, as vLLM's does: each counts as stored
// and as removed. By default only the first copy has a name. Call it before the first Submit.
func (e *Engine) KeepCopies() { e.pool.copies, e.pool.plain = make(map[uint64][]int32), false }

// UseSlots replaces the shared cache by so many slots, at least one, each with the prompt of its
// last request. Up to savedBlocks of overwritten prompts stay in host memory, as with llama.cpp's
// --cache-ram. Call it before the first Submit, and not together with Offload or Watch.
func (e *Engine) UseSlots(slots, savedBlocks int) {
	e.p.MaxSeqs = max(slots, 1)
	e.slots = &slotCache{idle: make([][]uint64, e.p.MaxSeqs), savedBlocks: savedBlocks}
}

// Submit hands over a request that arrives at now. It joins the first step that begins after the front end is done with it.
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

// Cancel ends a request without an event: at once while it waits, at the end of the step that Advance last saw if it runs.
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

// Advance runs every step that ends at or before now, and reports what happened in them in the order of time.
//
// It calls plan, then progress while the planned steps are under way, and finish when they are over.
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

// Queued is how many requests found no room in the last step that is over, of tokens, blocks or places: vLLM's
// num_requests_waiting. Its scheduler takes in what has arrived when it plans a step, and counts what is left when the step is over
// (vllm/v1/core/sched/scheduler.py, make_stats). So what arrives during a step never shows if the next one has room for it.
func (e *Engine) Queued() int { return e.shown.queued }

// KVUsage is the share of the cache that running requests held when the last step was over, 0 to 1: what an engine exports, as of
// when it counts. A full but idle cache has none.
func (e *Engine) KVUsage() float64 { return float64(e.shown.held) / float64(e.pool.size) }

// gauges are what the engine counts at the end of each step.
type gauges struct {
	running, queued int // requests
	held            int // blocks
}

func (e *Engine) updateGauges() {
	e.shown = gauges{running: len(e.running), queued: len(e.waiting), held: e.pool.held}
	if p := e.stateSlots; p != nil { // SGLang tells the share of the fuller pool
		e.shown.held = max(e.shown.held, p.held*e.pool.size/p.size)
	}
	e.logged.update(e.shown, &e.stats)
}

// decodeLogSteps is SGLang's --decode-log-interval.
const decodeLogSteps = 40

// loggedGauges are the gauges as SGLang exports them: of the last step that computed a prompt, ended a log interval, or left it idle.
type loggedGauges struct {
	gauges
	steps, prefillTokens uint64 // the engine's counters then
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

// Cached is how many leading blocks of a prompt are in the cache now, up to a checkpoint if it takes one. A prompt that ends with
// the last of them still computes that one again.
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

// Restart drops the cache's content like Clear but reports nothing, as a process that begins anew.
// Live requests go on.
func (e *Engine) Restart() {
	e.clearCache()
	if e.journal != nil {
		e.journal.forget()
	}
}

// Account is what the requests of one Request.Owner have got of an engine.
type Account struct {
	// Prompts counts sequences at their first token, and PromptTokens their prompts, cached or not. These two and OutputTokens
	// are useful work: nothing counts again after a preemption, and an overflow takes back what its requests had got.
	Prompts, PromptTokens, OutputTokens int
	// Overflowed counts the sequences that failed in a shared context.
	Overflowed int
	// PrefillTime is the part of the steps that computed its prompts, useful or not.
	PrefillTime time.Duration
	// Running and Waiting are its sequences now.
	Running, Waiting int
	// KVUsage is the share of the cache that they hold now, 0 to 1. The holders of a shared block divide it.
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

// ShareContext makes the engine fail all running requests when they outgrow its memory, as llama.cpp does where slots share one
// context. No request then waits for memory, or is preempted. Call it before the first Submit.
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

// Request is one prompt with the length of its answer.
type Request struct {
	// ID names the request in events and in Cancel; the caller keeps it unique among live requests.
	ID uint64
	// Blocks are the chained hashes of the prompt's full blocks, BlockTokens tokens each. Tokens beyond len(Blocks) blocks are
	// computed but never cached.
	Blocks []uint64
	// OutputBlocks continue the chain: hash i is of block PromptTokens/BlockTokens + i, which the answer completes. A follow-up
	// that repeats prompt and answer hits these. Without them the answer's blocks are dropped when the request ends.
	OutputBlocks []uint64
	PromptTokens int
	OutputTokens int
	// Anew has the whole prompt computed, whatever is cached of it; its blocks are cached as any.
	Anew bool
	// Fetched is how many leading prompt tokens have arrived from another engine, and need not be computed.
	Fetched int
	// Owner names the Account in which it counts. The engine keeps each owner for good.
	Owner string
	// Ref is any value that the caller wants back. The engine does not read it, and copies it into the Changes that store the request's
	// blocks (see Watch).
	Ref any
}

// seq is a request inside the engine.
type seq struct {
	Request
	account   *Account
	ready     time.Duration // when the front end hands it to the scheduler; once it runs, when its load from the CPU tier is over
	held      []int32       // its blocks, in order of the prompt
	target    int           // tokens to compute before the next one can be sampled
	computed  int           // tokens whose keys and values are in the cache
	generated int           // tokens sampled so far
	reported  int           // of these, told in events
	cached    int           // tokens of the prompt found in the cache when it was first admitted
	loaded    int           // tokens that came from the CPU tier when it was last admitted
	chunk     int           // tokens it computes in the current step
	lastChunk int           // tokens it computed in the step before
	admitted  bool          // has run before: a preempted one is not counted as a new query
	running   bool
	cancelled bool

	hit    hit         // when it was last admitted
	states groupBlocks // what it holds beside held, with vLLM's checkpoints
	slots  heldSlots   // the same with SGLang's
}

// decoding says that all that is known has been computed but the last sampled token.
func (s *seq) decoding() bool { return s.computed >= s.target }

func (s *seq) remaining() int { return s.OutputTokens - s.generated }

// isOver says that s leaves the engine at the end of the step.
func (s *seq) isOver() bool { return s.cancelled || s.remaining() == 0 }

// acceptedOf is for speculative decoding, in which a step checks a sequence's next token and its drafts. It returns how many of the checked
// tokens the step writes: from one to all. The same request gets the same numbers in every run.
func (s *seq) acceptedOf(checked int) int {
	if checked == 1 {
		return 1
	}
	drawn := rand.NewPCG(s.ID, uint64(s.generated)).Uint64()
	return min(1+int(drawn%uint64(checked)), s.remaining())
}

// chain is the names of the blocks to compute: the prompt's, and after a preemption also the blocks
// of the answer so far.
func (s *seq) chain(unit int) []uint64 {
	n := s.PromptTokens / unit
	if s.target/unit <= n || len(s.Blocks) < n {
		return s.Blocks
	}
	return append(s.Blocks[:n:n], s.OutputBlocks...)
}

// names returns the list in which the name of block i belongs, and its place there.
func (s *seq) names(i, promptBlocks int) (list []uint64, position int) {
	if i < promptBlocks {
		return s.Blocks, i
	}
	return s.OutputBlocks, i - promptBlocks
}

// hash returns the name of block i, if it has one.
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
	// Token reports Tokens more of them. Only after ReportTokens(true).
	Token
	// Done is the end of a request; the tokens not yet reported are in Tokens.
	Done
	// Rejected is the end of a request that can never fit in the cache, or that ran when a shared context overflowed.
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

// Stats counts since New.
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
	PrefillTokens uint64        // prompt tokens computed, the tokens of preempted requests again
	Started       Totals        // of the requests that have a first token, without their output
	Ended         Totals        // of the finished requests
	FirstTokens   uint64        // the part of OutputTokens that began an answer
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
