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
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"kvca/router/fleet"
	"kvca/router/match"
	"kvca/router/plan"
	"kvca/router/query"
	"kvca/router/queue/pace"
	"kvca/router/queue/room"
	"kvca/state/cbr"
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
	// missedNothing says that its Account has no miss.
	missedNothing atomic.Bool
	// streamed is the last argument of NoteTokens, under AutoMaxActive.
	streamed atomic.Int64
	// evictedWaiting says that the backend's mirror dropped the prompt between routing and the first output.
	evictedWaiting bool

	mu        sync.Mutex
	begun     bool
	prefilled bool // by Begin or EndPrefill
	closed    bool
	ranks     rankView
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
			t.timing.prefill = 0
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
	return t.judgeHit(expected)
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

	// What judgeHit needs of the request.
	shared   int64 // bytes of CBR that many prompts begin with
	followUp bool
	rewrite  possibleRewrite
}

// expect notes in a ticket what is believed of the eligible backend i. load includes the request.
func (r *planReader) expect(t *Ticket, i int, load ledger.Load) {
	e := &t.expectation
	e.held = r.Match.Held[i]
	t.cached.Store(e.held)
	e.followUp = r.Query.Phase == cbr.FollowUp
	e.routedAt = r.Query.Now
	e.idle = r.Match.Session.Idle
	e.heldIdle = r.Match.IdleOn(i)
	e.rewrite = findPossibleRewrite(r.Query, r.Match.HeldBy(t.Backend.Number), t.noteNarrowedTools(r.Query))
	if t.Backend.Described().Layout.Checkpoints {
		f := &r.Eligible.Facts[i]
		e.crowded = f.Room > 0 && f.Requests(load) > f.Room
		e.shared = r.Match.Shared
	}
	e.returned = r.findReturn(t, i)
	if r.Eligible.Facts[i].Slotted && r.Query.Work != query.WorkNone {
		r.occupySlot(t, i)
		r.noteLoading(t, i)
	}
}

// LoadsModel reports whether the ticket's request makes its backend load the model.
func (t *Ticket) LoadsModel() bool { return t.expectation.loadsModel }

// Observe tells what the engine reported of the prompt: its length and how much of it came from the cache, in tokens;
// cached is -1 where it did not say.
//
// It learns the model's ratio and corrects what is believed of the backend's cache. Prompts
// with media teach neither, and nor do those whose body lacks a part.
func (t *Ticket) Observe(prompt, cached int64) {
	if t.Prefill != nil {
		cached = -1 // a decode engine counts what it received as cached
	}
	if prompt <= 0 || t.work == query.WorkNone {
		return
	}
	if t.context != nil {
		t.context.promptTokens.Store(prompt)
	}
	if t.knowsLength() {
		t.model.AddPrompt(t.bytes, prompt)
	}
	// By the prompt's own ratio: texts differ more than models do.
	tokens := func(bytes int64) int64 {
		return min(int64(float64(bytes)*float64(prompt)/float64(max(t.bytes, 1))), prompt)
	}
	if t.cacheable && t.Backend.Described().Layout.Checkpoints {
		t.Backend.CountCheckpoints(t.model, prompt-tokens(t.expectation.shared), t.expectation.followUp)
	}
	t.issuer.fleet.Mirrors.Resize(t.Backend, t.model.BytesPerToken())
	believedBytes := int64(t.matched * t.issuer.tables.BlockSize)
	if t.Backend.IsSlotted() {
		believedBytes = t.expectation.held
	}
	believed := tokens(believedBytes)
	if known, ok := t.Predicted(); ok {
		t.issuer.Metrics.countTokens(cached, known)
	} else {
		t.issuer.Metrics.countTokens(cached, believed)
	}
	if cached > 0 {
		t.Backend.CountHit(prompt, cached)
	}
	// Some engines report a constant zero, which is no evidence.
	if !t.knowsLength() || !t.knowsCache() || cached < 0 || !t.cacheable || !t.Backend.ReportsHits() {
		return
	}
	t.cached.Store(int64(math.Ceil(float64(cached) / float64(prompt) * float64(t.bytes))))
	t.promptTokens.Store(prompt)
	t.expectation.slot.learnSaved(t.model, t.cached.Load())
	if t.expectation.crowded {
		return
	}
	verdict := t.judgeHit(int64(fleet.MinHitShare * float64(believedBytes)))
	evidence := fleet.Evidence{Believed: believed, Cached: cached, Verdict: verdict}
	t.issuer.fleet.Mirrors.LearnLoss(t.Backend, evidence, t.expectation.routedAt, t.expectation.heldIdle)
	if believed > 0 && t.mayBeFlushed(verdict) {
		t.flushed.Store(true)
		evidence.Verdict = fleet.HitUnclear
	} else {
		t.learnSize(tokens)
	}
	e := &t.expectation
	if e.followUp {
		e.rewrite.learnFromHit(t.model, evidence.Verdict, min(t.cached.Load(), believedBytes), t.issuer.tables.Now())
	}
	if e.followUp || e.rewrite.cause == DroppedTools { // a first turn misses the prefix that it shares
		t.Rewrite = e.rewrite.explain(t.model, &evidence)
	}
}

// mayBeFlushed reports whether a verdict is a miss that a flush may explain. Call it once, as the answer ends. The previous turn
// is taken to have lasted as long as this one.
func (t *Ticket) mayBeFlushed(v fleet.Verdict) bool {
	e := &t.expectation
	idle := cmp.Or(e.idle, t.repeat.pause)
	if v == fleet.HitUnclear || idle == 0 {
		return false
	}
	l := session.Lookup{PreviousEnded: e.routedAt - idle, Began: e.routedAt, Missed: v == fleet.HitEvicted}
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

// judgeHit is JudgeHit for a prefix of so many bytes of CBR.
func (t *Ticket) judgeHit(expected int64) fleet.Verdict { return t.Backend.JudgeHit(t.hitOn(expected)) }

// hitOn compares the cached tokens with a prefix of so many bytes of CBR. Without cached tokens in the answer it takes
// what the decision believed.
func (t *Ticket) hitOn(expected int64) fleet.Hit {
	e, perByte := &t.expectation, 1/t.model.BytesPerToken()
	if prompt := t.promptTokens.Load(); prompt > 0 {
		perByte = float64(prompt) / float64(max(t.bytes, 1))
	}
	tokens := func(bytes int64) int64 { return int64(math.Round(float64(bytes) * perByte)) }
	h := fleet.Hit{Expected: tokens(expected), Cached: tokens(t.cached.Load())}
	// No template explains the loss of what the mirror has evicted too.
	h.Rewritten = e.rewrite.cause != "" && 2*int64(t.matched*t.issuer.tables.BlockSize) >= expected
	if e.followUp {
		h.Own = tokens(max(expected-e.shared, 0))
	}
	return h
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

// bookContext adds the request to the memory of the eligible backend i, where that limits its requests. novel is its prefill there.
// Under any limit it notes what the learning of slots needs.
func (r *planReader) bookContext(t *Ticket, i int, novel int64) {
	if r.Query.Work == query.WorkNone {
		return
	}
	t.Backend.Account().NoteRequest(t.model, r.Query.Bytes)
	switch {
	case r.Fleet.IsAuto():
		r.bookRoom(t, i, novel)
	case r.Fleet.MaxActive() == 0 && t.Backend.FailsWhenFull():
		r.bookSharedContext(t)
	}
}

// bookSharedContext books only the request's memory, on a backend that fails when that is full.
func (r *planReader) bookSharedContext(t *Ticket) {
	d := r.issuer.Histories.SizeOf(r.Query)
	d.IsLenient = true
	n := d.NeedOn(t.Backend.RoomLayout())
	t.context = &bookedContext{size: d, entry: r.issuer.Histories.Begin(r.Query)}
	t.context.Context = room.Context{PromptMemory: n.Prompt, AnswerMemory: n.Answer}
	t.context.Prefill = &fleet.BookedPrefill{ID: t.id}
	t.entry().Book(&t.context.Booking, &d, 0)
}

// bookRoom books all that the request takes of the eligible backend i.
func (r *planReader) bookRoom(t *Ticket, i int, novel int64) {
	d := r.issuer.Histories.SizeOf(r.Query)
	n := d.NeedOn(t.Backend.RoomLayout())
	n.Prefill = novel
	prefill, prefillEnds := r.newPrefill(t, n, &d.Forecast)
	c := &bookedContext{held: d.HeldOn(t.Backend.RoomLayout()), seconds: d.Forecast.Seconds, size: d, entry: r.issuer.Histories.Begin(r.Query)}
	c.Context = room.Context{Chain: slices.Clone(r.Match.SharedChain(i, &d)), PromptMemory: n.Prompt, AnswerMemory: n.Answer}
	c.Prefill = prefill
	c.held.Prefill = d.TruePrefill(n.Prefill)
	c.Prefix = r.Match.SharedPrefixOf(c.Chain)
	if t.Backend.RoomLayout().HasWindows {
		c.Windows = n.BehindPrefix(room.Length(len(c.Prefix) * r.Tables.BlockSize)).Windows()
	}
	c.Work = r.newWork(t.Backend, &d)
	t.context = c
	if t.TimesEvents() {
		r.learnPause()
	}
	t.entry().Book(&c.Booking, &d, n.Prefill)
	if prefill.IsTimed {
		r.Fleet.Prefills.Add(fleet.PrefillEnd{At: prefillEnds, ID: t.id, Booked: prefill, Backend: t.Backend})
	}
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

// newPrefill times the prefill of a ticket whose load is booked.
func (r *planReader) newPrefill(t *Ticket, n room.Need, expected *room.Forecast) (p *fleet.BookedPrefill, end time.Duration) {
	e := r.Fleet.ReadRoom(t.Backend)
	end = r.Query.Now + min(e.PrefillTime(n.Priority, n.Prefill, e.Prefill), unstreamedMemory)
	isAnswer := r.Query.Work == query.WorkAnswer
	p = &fleet.BookedPrefill{ID: t.id, Pending: n.Sequences, IsTimed: isAnswer || r.Query.PrefillLeg}
	tokens := 1 + expected.SilentTokens
	if isAnswer && r.Query.Unstreamed {
		tokens = expected.SeenTokens
	}
	p.Deadline, p.HasDeadline = e.Deadline(end, tokens)
	if r.Query.PrefillLeg {
		// No parser delays its answer, and its engine's gauges would not correct a timer that is early. So this one is late on purpose,
		// and ends only a leg that the engine defers.
		end = p.Deadline
	}
	return p, end
}

func (t *Ticket) entry() fleet.AccountEntry { return t.issuer.fleet.EntryOf(t.Backend, t.id) }

// bookSequences counts a request's inputs and choices until releaseRoom.
func (r *planReader) bookSequences(t *Ticket) {
	if sequences := r.Query.Sequences; sequences > 1 {
		t.extraSequences = min(sequences, fleet.MaxRunning) - 1
		t.entry().AddSequences(t.extraSequences)
	}
}

// newWork returns the request's part of the work by which lower priorities are paced. It returns nil where all requests have one priority:
// the values below room.First say that this node knows no other class. Flex requests at another node show only in the ledger.
func (r *planReader) newWork(b *fleet.Backend, size *room.Size) *fleet.BookedWork {
	if size.Priority < room.First && pace.SequencesBelow(new(r.Fleet.Occupancy(b).Work), 0) == 0 {
		return nil
	}
	w := &fleet.BookedWork{Level: pace.Level(size.Priority), Sequences: size.Sequences, Contexts: int64(size.TrueLength()) * size.Sequences}
	if r.Query.IsPaced() {
		w.Timer = new(pace.Timer)
		w.Goal = r.Query.TimePerToken
		w.Pause = r.Limits.Gathering.PauseOn(b)
		w.GatheredPercent = r.Limits.Gathering.Percent
	}
	return w
}

// learnPause counts a booked stream if it continues a long conversation.
func (r *planReader) learnPause() {
	if r.Match.Phase != cbr.FollowUp {
		return
	}
	p, long := &r.Query.Estimates.Pauses, r.Query.Estimates.BytesWorthKeeping()
	switch {
	case r.Match.Longest-r.Match.Shared > long:
		p.AddHit(r.Match.Walk.Idle, r.Query.Now)
	case r.Match.Novel(r.Match.Longest) > long && r.Match.Mark.Bytes == 0:
		p.AddMiss(r.Query.Now)
	}
}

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
