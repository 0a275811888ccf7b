// Package ticket is the last stage of a routing decision. A Ticket follows a request from its reservation to its end.
// It releases the reserved load, and updates the router's estimates from the response.
//
// The caller calls Begin at the first output, the Observe methods after a complete response, and Close in every case.
// From the reservation on, the block map lists the prompt's blocks as expected (tentative) on the backend. Begin
// confirms them. If the request ends without Begin, Close withdraws them on this node and on its peers.
//
// The memory of a plan is reused for the next request immediately, so Issue copies the values that the ticket needs.
// Only the chain is shared with the caller: see Ticket.Spent.
//
// # An example, with the terms of this package
//
// All lengths are bytes of CBR, the router's canonical form of a prompt, unless they are called tokens. A prompt's
// chain is the list of its block hashes, and a mark is the hash at the end of a message.
//
// A chat's second turn, a follow-up, has 10,000 bytes. The block map is the gateway's estimate of all caches, and one
// backend's part of it is that backend's mirror. The mirror of the chosen backend has the first 8,000 bytes. These
// bytes are held, which means that the router expects a cache hit on them. The other 2,000 bytes are novel, so the
// engine must prefill them. The ticket also keeps the prompt's reach (match.Reach), which says how much of the prompt
// was on the chosen backend (Here), on any eligible backend (Eligible), and in any earlier request (Seen).
//
// The response reports 2,500 prompt tokens, of which only 500 were cached. The ticket converts these counts to bytes,
// and finds that most of the first turn was a cache miss. It then classifies the miss, for example as an eviction or as
// the effect of a chat template. This classification is the verdict (fleet.Verdict). Verdicts correct the estimated
// cache size, detect thrashing, and explain the miss to the operator (see Account).
//
// Some other words occur in identifiers:
//
//   - To book is to reserve, and room is free capacity.
//   - An answer is the text that the model generates. An unstreamed request is a non-streaming request.
//   - A step is one decode step of an engine.
//   - A backend's slowness is its time for some work, divided by the time that an ordinary backend needs.
//   - Density is the number of tokens per byte.
//   - A split request uses disaggregated prefill. It has a prefill leg and a decode leg, each with its own ticket.
//   - A place is a session's cache reservation under session admission (--session-wait).
//
// Package fleet explains checkpoints, slot caches and the reuse distance (depth) of a prompt. Package router explains
// the remaining terms.
package ticket

import (
	"cmp"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"kvca/router/estimate"
	"kvca/router/fleet"
	"kvca/router/holding"
	"kvca/router/match"
	"kvca/router/plan"
	"kvca/router/query"
	"kvca/router/queue/pace"
	"kvca/router/queue/room"
	"kvca/state/ledger"
	"kvca/state/session"
)

// Ticket represents one reserved request until it ends. Its methods may be called from any goroutine. Begin, EndPrefill
// and Close each take effect at most once.
type Ticket struct {
	// Decision explains how the backend was chosen.
	Decision plan.Decision
	// Backend is the backend that the request must be sent to.
	Backend *fleet.Backend
	// Prefill is the ticket of the prefill leg under disaggregated prefill, and nil otherwise. Call its Begin, Observe
	// and Close when that leg has responded. Closing this ticket also closes Prefill.
	Prefill *Ticket
	// Rewrite is set by Observe if the engine's chat template explains a miss. Only the caller of Observe may read it.
	Rewrite Rewrite

	issuer      *Issuer
	model       *fleet.Model
	locations   locations
	id          ledger.ID
	bytes       int64
	media       bool // the prompt has media, so bytes is partly an estimate
	partial     bool // the engine adds text that bytes does not count, such as a stored history
	work        query.Work
	matched     int         // leading blocks that the block map has on the backend
	predicted   int64       // cached tokens according to the KV index, or unpredicted
	cacheable   bool        // the engine caches the prompt if the request succeeds
	session     session.Key // the session in which Begin records a turn, or 0
	timing      timing
	expectation expectation
	reach       match.Reach
	leftBusy    bool           // all backends with the longest cached prefix were busy
	response    session.Key    // the key of the response that the engine stores, or 0
	context     *bookedContext // nil unless bookContext has reserved KV memory
	// extraSequences is the number of the request's sequences (inputs and choices) beyond the first.
	extraSequences int64
	// modelKey is the key of the request's ledger.ModelLoad, or 0 if it has none.
	modelKey uint64
	// cached is the length of the cache hit in bytes. It is the router's estimate until learnCache stores the engine's
	// report.
	cached atomic.Int64
	// promptTokens is the engine's count of the prompt's tokens. It is 0 until learnCache has updated cached.
	promptTokens atomic.Int64
	repeat       repeat
	// flushed is true if the prompt missed the cache, probably because the cache was flushed.
	flushed atomic.Bool
	// streamed is the last argument of NoteTokens. It is set only if context is not nil.
	streamed atomic.Int64
	// evictedWaiting is true if the backend's mirror evicted the prompt between routing and the first output.
	evictedWaiting bool

	mu        sync.Mutex
	begun     bool
	prefilled bool // set by Begin or EndPrefill
	closed    bool
	ranks     rankView
	hit       cacheHit
	// isHitReliable is true if the engine really reports cached tokens, and it is known which of its caches served the
	// request. Only then does hit describe that cache.
	isHitReliable bool
}

// unpredicted is the value of Ticket.predicted when there is no prediction.
const unpredicted = -1

// Predicted returns the number of prompt tokens that the backend has cached according to the KV index. ok is false if
// the index was not queried for the whole prompt, or does not cover the cache that serves the request.
func (t *Ticket) Predicted() (tokens int64, ok bool) { return t.predicted, t.predicted >= 0 }

// Begin records that the backend has started a successful response. It confirms the prompt's blocks in the block map,
// and releases the prefill load. It does nothing on a closed ticket, or when called again.
func (t *Ticket) Begin() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.begun || t.closed {
		return
	}
	t.begun = true
	now := t.issuer.tables.Now()
	var chain []uint64 // stays nil for an uncacheable prompt, whose chain may have been reused (see Spent)
	if t.cacheable {
		chain = t.locations.chain
		t.evictedWaiting = t.wasEvictedWaiting()
		t.locations.learn(now)
		t.Backend.ExpirePressure(len(chain) - t.matched)
	}
	if t.session != 0 {
		t.locations.recordTurn(t.session, t.bytes, now)
	}
	t.expectation.slot.enter(chain)
	t.locations.unexpect()
	t.endPrefill(now)
}

// EndPrefill records, before Begin, that the backend has finished the prefill. It releases the prefill load, and later
// time does not count as prefill time. The prompt's blocks are confirmed only if Begin follows.
func (t *Ticket) EndPrefill() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.endPrefill(t.issuer.tables.Now())
}

// endPrefill does nothing on a closed ticket, or when called again. The caller holds the ticket's lock.
func (t *Ticket) endPrefill(now time.Duration) {
	if t.prefilled || t.closed {
		return
	}
	t.prefilled = true
	t.measureBegin(now)
	if t.context != nil {
		wasHeldUp := t.entry().AddFirstOutput(&t.context.Booking, t.timing.routed, now)
		if wasHeldUp {
			t.timing.timesPrefill = false
		}
	}
	t.issuer.tables.Loads.Prefilled(t.id)
}

// Close ends the request, whether it succeeded or not, and releases all load that is still reserved for it. Later calls
// do nothing.
func (t *Ticket) Close() {
	if t.Prefill != nil {
		t.Prefill.Close()
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed {
		return
	}
	t.closed = true
	t.locations.unexpect()
	if !t.begun {
		t.locations.retract()
	}
	t.measureEnd()
	t.countRepeat()
	if t.ranks.chosen {
		t.Backend.RankLoads().Release(t.ranks.rank.Local, t.extraSequences+1)
	}
	t.releaseRoom()
	t.issuer.tables.Loads.Release(t.id)
}

// Spent reports whether the ticket no longer needs the request's chain, so that the caller may reuse the chain's
// memory.
func (t *Ticket) Spent() bool {
	if t.Prefill != nil && !t.Prefill.Spent() {
		return false
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	return !t.locations.expected && (t.begun || t.closed || !t.cacheable)
}

// placedTicket is a Ticket with the methods that session admission (package place) calls.
type placedTicket Ticket

func (p *placedTicket) Target() (*fleet.Backend, *fleet.Model) { return p.Backend, p.model }

func (p *placedTicket) PrefillEnd() time.Duration { return p.timing.began }

func (p *placedTicket) JudgeHit(expected int64) fleet.Verdict {
	t := (*Ticket)(p)
	if !t.knowsCache() {
		return fleet.HitUnclear
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.isHitReliable && t.Backend.NeverHits(t.timing.began) {
		return fleet.HitLost
	}
	return t.verdictOn(expected)
}

// expectation is what the router expected of the chosen backend at routing time. The response is compared with it.
type expectation struct {
	held     int64 // bytes that should be cached, and so need no prefill
	loads    bool  // the backend must first load the model or adapter
	slot     slotUse
	returned returnedPrompt
	// loadsModel is used only for reporting. Unlike loads, it ignores adapters, also considers the requests of peers,
	// and is not reset by IgnoreTimes.
	loadsModel bool
	// crowded is true if the engine uses checkpoints, and has more requests than fit into its cache. The engine then
	// loses checkpoints regardless of the cache's size.
	crowded bool

	// routedAt is the time of the decision. idle is the time since the session's last turn, or 0 if unknown.
	routedAt, idle time.Duration
	// heldIdle is how long the held bytes had been unused, or 0 if the block map does not know that for this backend.
	heldIdle time.Duration
	// isOnlyHolder is true if no other backend had the held bytes. heldIdle is then known.
	isOnlyHolder bool

	followUp bool
	rewrite  possibleRewrite
}

// LoadsModel reports whether the ticket's request makes its backend load the model.
func (t *Ticket) LoadsModel() bool { return t.expectation.loadsModel }

// Observe records the engine's usage report: the number of prompt tokens, and how many of them were cached. cached is
// -1 if the engine did not report it. Call Observe after ObserveOutput.
//
// It classifies the cache hit, updates the model's bytes per token, and corrects the estimate of the backend's cache.
// It skips the last two steps for a prompt with media, or with text that is not in the request's body, because the
// bytes of such a prompt do not match its tokens.
func (t *Ticket) Observe(prompt, cached int64) {
	if t.Prefill != nil {
		cached = -1 // a decode engine counts the transferred KV cache as cached tokens
	}
	if prompt <= 0 || t.work == query.WorkNone {
		return
	}
	t.learnPrompt(prompt)
	believedBytes := int64(t.matched * t.issuer.tables.BlockSize)
	if t.Backend.IsSlotted() {
		believedBytes = t.expectation.held
	}
	if known, ok := t.Predicted(); ok {
		t.issuer.Metrics.countTokens(cached, known)
	} else {
		t.issuer.Metrics.countTokens(cached, scaled(prompt, believedBytes, t.bytes))
	}
	if cached > 0 {
		t.Backend.CountHit(prompt, cached)
	}
	if cached < 0 || !t.cacheable {
		return
	}
	hit := t.judgeOnce(prompt, min(cached, prompt))
	if !t.knowsCache() || !t.Backend.ReportsHits() { // some engines always report 0, which proves nothing
		return
	}
	t.mu.Lock()
	t.isHitReliable = true
	t.mu.Unlock()
	if t.knowsLength() {
		t.learnCache(&hit, cached, believedBytes)
	}
}

// learnPrompt updates the estimates that depend on the engine's count of the prompt's tokens.
func (t *Ticket) learnPrompt(tokens int64) {
	if t.context != nil {
		t.context.promptTokens.Store(tokens)
	}
	if t.knowsLength() {
		t.model.AddPrompt(t.bytes, tokens)
	}
	if t.cacheable && t.Backend.Described().Layout.Checkpoints {
		t.Backend.CountCheckpoints(t.model, tokens-scaled(tokens, t.reach.Shared, t.bytes), t.expectation.followUp)
	}
	t.issuer.fleet.Mirrors.Resize(t.Backend, t.model.BytesPerToken())
}

// learnCache updates the estimates of the backend's cache and of its chat template. believedBytes is the length of the
// cache hit that the router expected.
func (t *Ticket) learnCache(hit *cacheHit, cached, believedBytes int64) {
	e := &t.expectation
	t.cached.Store(int64(math.Ceil(float64(cached) / float64(hit.prompt) * float64(t.bytes))))
	t.promptTokens.Store(hit.prompt)
	t.model.ComputedShare.AddRatio(estimate.Ratio, float64(t.bytes-t.cached.Load()), float64(t.timing.novel), 1)
	e.slot.learnSaved(t.model, t.cached.Load())
	if e.crowded {
		return
	}
	verdict := hit.on(believedBytes)
	evidence := fleet.Evidence{Believed: scaled(hit.prompt, believedBytes, t.bytes), Cached: cached, Verdict: verdict}
	t.issuer.fleet.Mirrors.LearnLoss(t.Backend, evidence, e.routedAt, e.heldIdle)
	if evidence.Believed > 0 && t.mayBeFlushed(verdict) {
		t.flushed.Store(true)
		verdict = fleet.HitUnclear
	} else {
		t.learnSize(hit)
	}
	if e.followUp {
		e.rewrite.learn(t.model, verdict, min(t.cached.Load(), believedBytes), t.issuer.tables.Now())
	}
	if verdict == fleet.HitRewritten {
		t.Rewrite = Rewrite{Cause: e.rewrite.cause, LostTokens: hit.known.here - cached}
	}
}

// mayBeFlushed reports whether the verdict is a miss that a cache flush may explain. It also records the lookup, so
// call it once, when the response ends. It assumes that the previous turn took as long as this one.
func (t *Ticket) mayBeFlushed(v fleet.Verdict) bool {
	e := &t.expectation
	idle := cmp.Or(e.idle, t.repeat.pause)
	if v != fleet.HitKept && !v.IsMiss() || idle == 0 {
		return false
	}
	l := session.Lookup{PreviousEnded: e.routedAt - idle, Began: e.routedAt, Missed: v.IsMiss()}
	l.PreviousBegan = l.PreviousEnded - (t.issuer.tables.Now() - e.routedAt)
	return t.Backend.AddLookup(l)
}

// knowsLength reports whether the ticket's bytes cover all tokens of the prompt.
func (t *Ticket) knowsLength() bool { return !t.media && !t.partial }

// ObservePrefill records the prefill time that the engine reports, and the number of tokens that it computed in that
// time. computed is -1 if the engine did not report it. From then on, the prefill speed is no longer estimated from
// this backend's time to first token.
func (t *Ticket) ObservePrefill(computed int64, took time.Duration) {
	bytes := float64(computed) * t.model.BytesPerToken()
	if computed < 0 && t.knowsLength() {
		bytes = float64(t.bytes - t.expectation.held)
	}
	if took <= 0 {
		return
	}
	t.Backend.NotePrefillTime()
	t.mu.Lock()
	defer t.mu.Unlock()
	t.measurePrefill(bytes, bytes, took)
}

// ObserveOutput records the number of output tokens per choice of a complete, successful response. Pass an estimate if
// the engine reported none. Call it when the response ends, before Close. It ignores a count above
// query.MaxOutputTokens (262,144).
func (t *Ticket) ObserveOutput(tokens int64) {
	if tokens > query.MaxOutputTokens {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.timing.outputTokens = tokens
}

// noteNarrowedTools remembers on this node that the request restricts its tools with tool_choice (see DroppedTools), so
// that the conversation's next turn can look it up. It reports whether the previous turn restricted them.
func (t *Ticket) noteNarrowedTools(q *query.Query) (wasNarrowed bool) {
	if q.NarrowsTools && t.locations.mark != 0 {
		t.model.HasNarrowedTools.Store(true)
		t.issuer.counts.put(t.locations.mark^narrowedSalt, 1, 0)
	}
	if t.reach.TurnHash == 0 || !t.model.HasNarrowedTools.Load() {
		return false
	}
	noted, _ := t.issuer.counts.get(t.reach.TurnHash ^ narrowedSalt)
	return noted > 0
}

// wasEvictedWaiting reports whether the mirror has evicted this prompt while the request waited behind other prompts in
// the engine's queue. This replaces the count of cached tokens for an engine that has never reported a hit, as happens
// under total overload.
//
// Call it before the chain is confirmed. It is false for a non-streaming response, which begins long after its prefill.
func (t *Ticket) wasEvictedWaiting() bool {
	b := t.Backend
	if t.repeat.bytes == 0 || t.matched == 0 || t.timing.ahead == 0 || t.timing.beginsLate || b.ReportsHits() || b.IsSlotted() {
		return false
	}
	// The middle block of the matched prefix serves as a sample for the whole prefix.
	return !t.issuer.tables.Holds(b.Number, t.locations.chain[min(t.matched, len(t.locations.chain))/2])
}

// countRepeat adds a finished request to the statistics that detect thrashing: how many bytes the engine computed, how
// many repeated a recent prompt, and how many of the repeated bytes had been evicted. It skips a miss that a cache
// flush explains. The caller holds the ticket's lock.
func (t *Ticket) countRepeat() {
	if !t.begun || !t.cacheable || t.Prefill != nil {
		return
	}
	now := t.issuer.tables.Now()
	if t.repeat.hash != 0 {
		t.issuer.recent.add(t.repeat.hash, now)
	}
	if t.flushed.Load() {
		return
	}
	cached, verdict := t.cached.Load(), t.verdictOn(t.repeat.bytes)
	if t.evictedWaiting && !t.isHitReliable {
		cached, verdict = 0, fleet.HitEvicted
	}
	s := fleet.RepeatSample{
		Computed: max(t.bytes-cached, 0), Repeated: t.repeat.bytes, Pause: t.repeat.pause,
		Queued: t.timing.waited, Holdable: t.repeat.holdable, FollowUp: t.repeat.followUp, Backend: t.Backend.Number,
	}
	if verdict == fleet.HitEvicted {
		s.Lost = max(t.repeat.bytes-cached, 0)
	}
	if t.repeat.bytes > 0 {
		s.Refill = holding.Refill(t.issuer.fleet.Mirrors.CacheSize(t.Backend, t.model), t.model.PrefillSpeed().Value)
	}
	t.model.AddRepeat(&s, now)
	t.Backend.CountRepeat(&s)
}

// learnSize reports the hit or miss of a returnedPrompt to the estimator of the cache size. It skips a prompt that
// could miss for a reason other than eviction. It skips such a prompt even if it hit, so that the sample stays
// unbiased.
func (t *Ticket) learnSize(hit *cacheHit) {
	p, e := &t.expectation.returned, &t.expectation
	// After an eviction, at most leftBytes would be cached. The prompt tests the size only if a hit of that length
	// would clearly count as a miss.
	leftBytes := p.from + max(scaled(t.bytes, fleet.MinEvidenceTokens, hit.prompt), int64(minTestedShare*float64(p.to)))
	wholeHit := t.Backend.LongestHit(scaled(hit.prompt, int64(minHitShare*float64(p.to)), t.bytes))
	if scaled(hit.prompt, leftBytes, t.bytes) >= wholeHit || e.rewrite.cause != "" ||
		t.Backend.Described().Layout.Checkpoints && mayEndAtCheckpoint(&t.reach, leftBytes, e.followUp) {
		return
	}
	// A hit that ends at an earlier checkpoint also shows that the conversation was still cached.
	isHit := !hit.on(p.to).IsMiss()
	if t.reach.IsEvictedHere && !t.reach.IsEdge && t.expectation.followUp && t.Backend.LearnsSize() {
		hits := 0.0
		if isHit {
			hits = 1
		}
		t.model.DroppedHits.Add(estimate.Share, hits)
	}
	t.issuer.fleet.Mirrors.LearnSize(t.Backend, fleet.Return{Depth: p.depth, Hit: isHit, FollowUp: t.expectation.followUp})
}

// bookedContext is a request's reservation of its backend's KV memory.
type bookedContext struct {
	fleet.Booking
	// held is the capacity that the request's tenant is charged for, and seconds is the expected duration of the
	// request.
	held    room.Need
	seconds float64
	size    room.Size
	entry   query.HistoryEntry
	// promptTokens is the engine's count of the prompt's tokens, or 0 until it is reported.
	promptTokens atomic.Int64
}

// paidMemory returns the part of the prompt's KV memory that is not charged to another running request. The cost of a
// shared prefix is divided equally among the nodes whose requests use it.
func (t *Ticket) paidMemory() int64 {
	c := t.context
	byOthers := t.Backend.Account().PaidByOthers(c.Chain)
	peers := float64(t.issuer.fleet.PeersWithPrefix(t.Backend, c.Prefix))
	byOthers += max(float64(len(c.Prefix))-byOthers, 0) * peers / (peers + 1)
	return c.held.Prompt - int64(byOthers*float64(t.issuer.tables.BlockSize))
}

// Units returns UnitsAt for a response that has no text yet.
func (t *Ticket) Units() int { return t.UnitsAt(0) }

// UnitsAt returns the request's share of its engine when the response has answerBytes of text. A whole engine is
// room.Units. The result is 0 without fleet.AutoMaxActive. Half of the expected response counts from the start, because
// a tenant could otherwise start more requests than fit into its share.
func (t *Ticket) UnitsAt(answerBytes int64) int {
	if t.context == nil || t.context.size.IsLenient {
		return 0
	}
	e := t.issuer.fleet.ReadRoom(t.Backend)
	held := t.context.held
	held.Prompt = t.paidMemory()
	held.Answer = max(held.Answer, t.context.size.AnswerMemory(t.Backend.RoomLayout(), answerBytes))
	return e.Share(held, t.context.seconds)
}

// releaseRoom undoes bookModel, bookContext and bookSequences. The caller holds the ticket's lock.
func (t *Ticket) releaseRoom() {
	if t.modelKey != 0 {
		t.entry().AddModelLoad(ledger.ModelLoad{Key: t.modelKey, Requests: -1, ExtraSequences: -t.extraSequences})
	}
	if t.context != nil {
		t.entry().Release(&t.context.Booking)
		now := t.issuer.tables.Now()
		t.issuer.Histories.End(t.context.entry, t.outcome(now), now)
	}
	if t.extraSequences > 0 {
		t.entry().AddSequences(-t.extraSequences)
	}
}

// outcome returns the time and the tokens that the finished request has used. The caller holds the ticket's lock.
func (t *Ticket) outcome(now time.Duration) room.Outcome {
	o := room.Outcome{AnswerTokens: t.timing.outputTokens}
	if t.begun {
		o.Seconds = (now - t.timing.routed).Seconds()
		o.SilentTokens = t.timing.silentTokens(now)
	}
	if !t.partial {
		o.TokensPerByte = float64(t.context.promptTokens.Load()) / float64(max(t.bytes, 1))
	}
	return o
}

func (t *Ticket) entry() fleet.AccountEntry { return t.issuer.fleet.EntryOf(t.Backend, t.id) }

// TimesEvents reports whether NoteTokens measures the time per token. It does so under fleet.AutoMaxActive, for a
// stream that is protected from requests of lower priority classes.
func (t *Ticket) TimesEvents() bool {
	return t.context != nil && t.context.Work != nil && t.context.Work.Timer != nil
}

// NoteEvents is NoteTokens for a stream with one token per event.
func (t *Ticket) NoteEvents(events int64) { t.NoteTokens(float64(events)) }

// NoteTokens records the approximate total number of tokens that the stream has delivered so far. Call it as events
// arrive. It does nothing unless KV memory is reserved for the request, as under fleet.AutoMaxActive.
func (t *Ticket) NoteTokens(tokens float64) {
	if t.context != nil && t.streamed.Swap(int64(tokens)) < int64(tokens) {
		t.Backend.Account().NoteProgress()
	}
	if !t.TimesEvents() {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	timer, now := t.context.Work.Timer, t.issuer.tables.Now()
	if t.closed || !timer.Add(pace.Mark{Tokens: tokens, Beats: t.Backend.Account().Beats(), At: now}) {
		return
	}
	t.entry().AddSample(timer, now)
}
