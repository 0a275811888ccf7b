// Package ticket is the last stage of a decision. A ticket follows a booked request to its end: it gives the load back, and
// learns from the answer.
//
// Its steps are Begin at the first output, the Observe methods at the end of a whole answer, and Close in any case. The prompt's
// blocks are expected on the backend from the booking on, and are learned by Begin. If the request ends without Begin, Close
// retracts them at the peers.
//
// Lengths are bytes of CBR, unless they are called tokens. Packages router and fleet explain the other terms.
//
// The plan's memory serves the next request at once, so Issue copies all that the ticket will need.
package ticket

import (
	"cmp"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"kvca/internal/heuristic"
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

// Ticket is one reservation and what is still owed for it. Its methods may be
// called from any goroutine; each step is taken at most once.
type Ticket struct {
	// Decision is how the backend was chosen.
	Decision plan.Decision
	// Backend is where the request goes.
	Backend *fleet.Backend
	// Prefill is the reservation of the prefill leg, nil unless the request is split. Begin,
	// Observe and Close it when that leg is answered; closing this ticket closes it too.
	Prefill *Ticket
	// Rewrite is set by Observe if the engine's chat template explains a miss. Only the caller of Observe may read it.
	Rewrite Rewrite

	issuer      *Issuer
	model       *fleet.Model
	locations   locations
	id          ledger.ID
	bytes       int64
	media       bool // the bytes are in part a guess
	partial     bool // the engine has more of the prompt than the bytes
	work        query.Work
	matched     int         // blocks of the chain that it was believed to hold
	predicted   int64       // tokens that the index said it holds, unpredicted without it
	cacheable   bool        // a success is worth learning
	session     session.Key // of which a success is the last turn, 0 for none
	timing      timing
	expectation expectation
	reach       match.Reach
	leftBusy    bool           // all backends that held more of the prompt had requests
	response    session.Key    // of the response that its engine stores, 0 for none
	context     *bookedContext // nil unless bookContext has booked memory
	// extraSequences counts its inputs and choices beyond the first.
	extraSequences int64
	// modelKey is that of its ledger.ModelLoad, or 0 without one.
	modelKey uint64
	// cached is how many bytes of CBR the backend did not compute: as it has reported, or else as believed.
	cached atomic.Int64
	// promptTokens is the length of the prompt once the backend has reported cached, and 0 before.
	promptTokens atomic.Int64
	repeat       repeat
	// flushed says that the prompt has missed the cache, probably because of a flush.
	flushed atomic.Bool
	// streamed is the last argument of NoteTokens, under AutoMaxActive.
	streamed atomic.Int64
	// evictedWaiting says that the backend's mirror dropped the prompt between routing and the first output.
	evictedWaiting bool

	mu        sync.Mutex
	begun     bool
	prefilled bool // by Begin or EndPrefill
	closed    bool
	ranks     rankView
	hit       cacheHit
	// isHitReliable says that hit is based on a count that the engine has really reported, for a known cache.
	isHitReliable bool
}

// unpredicted is a prediction that was not made.
const unpredicted = -1

// Predicted is how many tokens of the prompt the index said that the backend holds;
// false where it was not asked for the whole of it.
func (t *Ticket) Predicted() (tokens int64, ok bool) { return t.predicted, t.predicted >= 0 }

// Begin records that the backend has begun a successful response: its locations
// are learned and the novel-block load is given back. It does nothing on a
// closed ticket, or the second time.
func (t *Ticket) Begin() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.begun || t.closed {
		return
	}
	t.begun = true
	now := t.issuer.tables.Now()
	var chain []uint64 // stays nil if the chain is Spent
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

// EndPrefill records that the backend has computed the prompt, ahead of Begin: the time from here on is no prefill,
// and the novel-block load is given back. Nothing is learned unless Begin follows.
func (t *Ticket) EndPrefill() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.endPrefill(t.issuer.tables.Now())
}

// endPrefill does nothing on a closed ticket, or the second time. The caller holds the ticket's lock.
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

// Close ends the request, however it ended, and gives back all that is still
// booked for it. After the first call it does nothing.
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

// Spent is whether the chain is not needed any more: what it teaches has been
// learned, or it teaches nothing.
func (t *Ticket) Spent() bool {
	if t.Prefill != nil && !t.Prefill.Spent() {
		return false
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	return !t.locations.expected && (t.begun || t.closed || !t.cacheable)
}

// placedTicket is a ticket as its place sees it.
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

// expectation is what a decision believed of the chosen backend. The answer is compared with it.
type expectation struct {
	held     int64 // bytes of CBR that need no prefill
	loads    bool  // the backend has to load the model first
	slot     slotUse
	returned returnedPrompt
	// loadsModel is for reports only. Unlike loads, it leaves adapters out, goes by the peers' requests too, and never changes.
	loadsModel bool
	// crowded says that running requests filled a cache with checkpoints. It then loses them whatever its size.
	crowded bool

	// routedAt is the time of the decision, and idle that since the session's last turn, or 0 if that is unknown.
	routedAt, idle time.Duration
	// heldIdle is for how long the held bytes had been unused, or 0 if the block map does not tell that of this backend.
	heldIdle time.Duration
	// isOnlyHolder says that no other backend had the held bytes, so that heldIdle is known.
	isOnlyHolder bool

	followUp bool
	rewrite  possibleRewrite
}

// LoadsModel reports whether the ticket's request makes its backend load the model.
func (t *Ticket) LoadsModel() bool { return t.expectation.loadsModel }

// Observe takes what the engine reported of the prompt: its length and how much of it came from the cache, in tokens.
// cached is -1 if the engine did not report it. Call it after ObserveOutput.
//
// It judges the cache hit, learns the model's bytes per token, and corrects what is believed of the backend's cache. A prompt
// with media, or with a part that its body lacks, is only judged.
func (t *Ticket) Observe(prompt, cached int64) {
	if t.Prefill != nil {
		cached = -1 // a decode engine counts what it received as cached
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
	if !t.knowsCache() || !t.Backend.ReportsHits() { // some engines report a constant zero, which is no evidence
		return
	}
	t.mu.Lock()
	t.isHitReliable = true
	t.mu.Unlock()
	if t.knowsLength() {
		t.learnCache(&hit, cached, believedBytes)
	}
}

// learnPrompt learns from the engine's count of the prompt's tokens.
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

// learnCache corrects what is believed of the backend's cache and of its chat template. The block map had believedBytes of the prompt there.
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

// mayBeFlushed reports whether a verdict is a miss that a flush may explain. Call it once, as the answer ends. The previous turn
// is taken to have lasted as long as this one.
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

// knowsLength reports whether the ticket's bytes stand for all the tokens of its prompt.
func (t *Ticket) knowsLength() bool { return !t.media && !t.partial }

// ObservePrefill tells the time that the engine reports for the prompt, and how many tokens it
// computed in that time; computed is -1 where it did not say. From then on, that backend's times to the first output
// teach no speed.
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

// ObserveOutput tells how many tokens a whole, successful answer had in each of its choices. Pass an
// estimate if the engine reported none. Call it as the answer ends, before Close. It ignores a count
// above 262,144.
func (t *Ticket) ObserveOutput(tokens int64) {
	if tokens > query.MaxOutputTokens {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.timing.outputTokens = tokens
}

// noteNarrowedTools lets the conversation's next turn at this node know that this one narrows the tools. It reports whether the last one did.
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

// wasEvictedWaiting reports whether the prompts ahead in the engine's queue have pushed this one out. It stands
// in for the cached tokens of an engine that has reported no hit, as under total overload. Call it before the
// chain is learned. An unstreamed answer tells nothing, since it begins long after its prefill.
func (t *Ticket) wasEvictedWaiting() bool {
	b := t.Backend
	if t.repeat.bytes == 0 || t.matched == 0 || t.timing.ahead == 0 || t.timing.beginsLate || b.ReportsHits() || b.IsSlotted() {
		return false
	}
	// The block in the middle of the match stands for all of it.
	return !t.issuer.tables.Holds(b.Number, t.locations.chain[min(t.matched, len(t.locations.chain))/2])
}

// countRepeat adds a request that ends to its model's sums: what it has computed, what it has repeated, and how much of that was lost to
// eviction. A miss after a flush of the cache is left out. Refill is the time in which an engine computes a whole cache. The caller holds
// the ticket's lock.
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
	if t.evictedWaiting && !t.isHitReliable && heuristic.Uses("evicted-waiting") {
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

// learnSize passes the outcome of a returned prompt on. It leaves a prompt out, hit or miss, if something else than an eviction could
// have explained its miss.
func (t *Ticket) learnSize(hit *cacheHit) {
	p, e := &t.expectation.returned, &t.expectation
	// An eviction would leave at most leftBytes. The prompt tests the size only if a hit of that length would be a clear miss.
	leftBytes := p.from + max(scaled(t.bytes, fleet.MinEvidenceTokens, hit.prompt), int64(minTestedShare*float64(p.to)))
	wholeHit := t.Backend.LongestHit(scaled(hit.prompt, int64(minHitShare*float64(p.to)), t.bytes))
	if scaled(hit.prompt, leftBytes, t.bytes) >= wholeHit || e.rewrite.cause != "" ||
		t.Backend.Described().Layout.Checkpoints && mayEndAtCheckpoint(&t.reach, leftBytes, e.followUp) {
		return
	}
	isHit := !hit.on(p.to).IsMiss() // one that ends at an earlier checkpoint has found the conversation too
	if t.reach.IsEvictedHere && !t.reach.IsEdge && t.expectation.followUp && t.Backend.LearnsSize() {
		hits := 0.0
		if isHit {
			hits = 1
		}
		t.model.DroppedHits.Add(estimate.Share, hits)
	}
	t.issuer.fleet.Mirrors.LearnSize(t.Backend, fleet.Return{Depth: p.depth, Hit: isHit, FollowUp: t.expectation.followUp})
}

// bookedContext is a ticket's part of its backend's memory.
type bookedContext struct {
	fleet.Booking
	// held is what its tenant pays for, for about so many seconds.
	held    room.Need
	seconds float64
	size    room.Size
	entry   query.HistoryEntry
	// promptTokens is the engine's count, 0 until it has told one.
	promptTokens atomic.Int64
}

// paidMemory is the part of the memory of the ticket's prompt that no other running request pays for. Each node's requests pay an equal
// part of a shared prefix.
func (t *Ticket) paidMemory() int64 {
	c := t.context
	byOthers := t.Backend.Account().PaidByOthers(c.Chain)
	peers := float64(t.issuer.fleet.PeersWithPrefix(t.Backend, c.Prefix))
	byOthers += max(float64(len(c.Prefix))-byOthers, 0) * peers / (peers + 1)
	return c.held.Prompt - int64(byOthers*float64(t.issuer.tables.BlockSize))
}

// Units is UnitsAt for an answer that has not begun.
func (t *Ticket) Units() int { return t.UnitsAt(0) }

// UnitsAt returns the request's share of its engine, of room.Units, once its answer has so many bytes of text. It is 0
// without AutoMaxActive. Half of the expected answer counts from the start, or a tenant could begin more than its share holds.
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

// outcome is what the request has taken by its end. The caller holds the ticket's lock.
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

// TimesEvents reports whether NoteEvents times the tokens: under AutoMaxActive, for a stream beside lower priorities.
func (t *Ticket) TimesEvents() bool {
	return t.context != nil && t.context.Work != nil && t.context.Work.Timer != nil
}

// NoteEvents is NoteTokens for a stream with one token in each event.
func (t *Ticket) NoteEvents(events int64) { t.NoteTokens(float64(events)) }

// NoteTokens tells that the stream has had about so many tokens in all. Call it as its events arrive. It does nothing without
// AutoMaxActive.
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
