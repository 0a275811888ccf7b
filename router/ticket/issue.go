package ticket

import (
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/router/fleet"
	"kvca/router/plan"
	"kvca/router/policy"
	"kvca/router/query"
	"kvca/router/queue/pace"
	"kvca/router/queue/room"
	"kvca/router/reserve"
	"kvca/router/tables"
	"kvca/state/cbr"
	"kvca/state/ledger"
	"kvca/state/ring"
	"kvca/state/session"
)

// Config has the fields of router.Config that tickets read.
type Config struct {
	ExpectAbove int
	Registerer  prometheus.Registerer
}

// Issuer creates the tickets of one router.
type Issuer struct {
	cfg       Config
	tables    *tables.Tables
	fleet     *fleet.Fleet
	Histories query.Histories
	Metrics   *Metrics
	recent    recentPrompts
	counts    tokenCounts
}

// NewIssuer returns an Issuer, and registers the metrics of routing decisions.
func NewIssuer(cfg Config, t *tables.Tables, f *fleet.Fleet) *Issuer {
	return &Issuer{cfg: cfg, tables: t, fleet: f, Metrics: newMetrics(cfg.Registerer)}
}

// Issue returns the ticket for a plan whose load is reserved. From then on, the ticket is responsible for releasing
// that load.
func (i *Issuer) Issue(p *plan.Plan, booked *reserve.Reservation) *Ticket {
	if booked.PrefillPlan == nil {
		return i.issueLeg(p, booked.Grant)
	}
	prefill := i.issueLeg(booked.PrefillPlan, booked.PrefillGrant)
	t := i.issueLeg(p, booked.Grant)
	t.Prefill = prefill
	t.Decision.Prefill = prefill.Backend.ID
	t.predicted = unpredicted
	t.timing.timesPrefill = false
	// The time of a non-streaming response includes the prefill leg, so it does not measure decode steps.
	t.timing.steps = t.timing.steps && !t.timing.beginsLate
	return t
}

func (i *Issuer) issueLeg(p *plan.Plan, g ledger.Grant) *Ticket {
	r := planReader{Plan: p, issuer: i}
	return r.newTicket(g)
}

// planReader fills a ticket from its plan.
type planReader struct {
	*plan.Plan
	issuer *Issuer
}

// newTicket creates the ticket for a grant, and records the request in the block map, the session table and the
// backend's account.
func (r *planReader) newTicket(g ledger.Grant) *Ticket {
	req, m := r.Query, r.Query.Estimates
	chosen := r.Offer.Chosen(g)
	b := r.Eligible.Backends[chosen]
	t := &Ticket{
		Decision: r.Decision(g, chosen), Backend: b,
		issuer: r.issuer, model: m, id: r.Offer.Order.ID, bytes: req.Bytes, media: req.Media,
		partial: req.PartialPrompt, work: req.Work,
		cacheable: !req.SkipsCache && len(req.Chain)+len(req.Marks) > 0,
	}
	if req.Detail {
		t.Decision.Candidates = r.Candidates(r.Eligible.Backends, b.ID)
	}
	if !req.SkipsCache {
		t.matched = r.Match.Walk.Matched(b.Number)
	}
	if t.cacheable {
		t.reach = r.Match.ReachOn(chosen)
		t.leftBusy = r.leavesBusyHolders(chosen)
	}
	r.expectLocations(t)
	t.predicted = unpredicted
	if r.Match.Indexed(chosen) && req.Index.Whole {
		t.predicted = int64(t.Decision.PredictedTokens)
	}
	r.bookContext(t, chosen, r.Offer.Order.Candidates[g.Index].Novel)
	r.bookSequences(t)
	r.bookModel(t)
	_, contextBytes := req.ExpectedAnswer()
	r.Tables.Loads.JoinBatch(t.id, int64(contextBytes), r.Query.Now)
	if r.Match.Samples > 0 {
		m.AddSample(r.Match.Samples)
	}
	load := r.Offer.BookedLoad(chosen)
	t.timing = r.startTiming(chosen, m, load)
	r.openSession(t)
	r.expect(t, chosen, load.Load)
	r.noteRanks(t, chosen)
	r.noteAdapter(t, chosen, g.Score)
	t.repeat = r.findRepeat()
	if req.Place != nil {
		req.Place.Settle((*placedTicket)(t), req.PrefillLeg)
	}
	return t
}

// openSession counts the turn, and sets the session that Begin will record. It records a new agent session on the
// ticket's backend immediately, so that agents that start at the same time see each other.
func (r *planReader) openSession(t *Ticket) {
	// A request without history in a known session is a side request, for example to generate a title. It does not show
	// which backend has the conversation.
	if !r.Query.InSession() || !r.Match.Session.Starts && r.Match.Session.Known && r.Query.Phase != cbr.FollowUp {
		return
	}
	switch {
	case r.Query.PrefillLeg: // the decode leg counts the turn
	case r.Match.Session.Continues():
		t.model.AddLaterTurn(r.Query.Session.Agent, r.Match.Session.Idle)
	default:
		t.model.AddFirstTurn(r.Query.Session.Agent)
	}
	// A short first turn is not recorded. It may be a request for a title, whose response may arrive last.
	if r.Query.Phase == cbr.FollowUp || r.Query.Bytes >= query.MinSessionBytes {
		t.session = r.Query.Session.Key
	}
	if r.Match.Session.Known && !r.Match.Session.Starts || !r.Query.Session.Agent {
		return
	}
	t.locations.recordTurn(r.Query.Session.Key, min(r.Query.Bytes, session.FullBytes), r.Query.Now)
	if parent := r.Query.Session.Parent; parent != 0 {
		if _, known := r.Tables.Sessions.Last(parent, r.Query.Now); !known {
			// The parent uses another model, so it has no entry. This entry routes its sub-agents to the same backend.
			t.locations.recordTurn(parent, 0, r.Query.Now)
		}
	}
}

// noteAdapter records the use of a LoRA adapter on the eligible backend i. score is that backend's score before the
// reservation. The adapter counts as loaded immediately, so that concurrent requests do not load it on several
// backends.
func (r *planReader) noteAdapter(t *Ticket, i int, score float64) {
	memory, tracked := r.Match.Session.AdapterMemory(i)
	if !tracked {
		return
	}
	if memory.Loaded {
		r.addForgone(t.model, score)
	} else {
		t.expectation.loads = true
		t.model.Forgone.Store(0)
	}
	t.locations.recordTurn(r.Query.Adapter, 0, r.Query.Now)
}

// addForgone updates m.Forgone, the time that requests have lost because no additional backend has their adapter
// loaded. It compares the score of the chosen backend with the score that a random candidate would have with the
// adapter loaded. Gains offset losses, so random differences in load cancel out.
func (r *planReader) addForgone(m *fleet.Model, score float64) {
	if !policy.IsByCost(r.Policy) || !r.Offer.Priced() {
		return
	}
	rival := r.Offer.Order.Candidates[r.Tables.Rand()%uint64(len(r.Offer.Order.Candidates))]
	loading := r.Offer.Prices.Loading(int(rival.Ref))
	if loading == 0 {
		return
	}
	rival.Cost -= loading
	rival.MaxActive = 0 // the rival may be full by now, and would then have no score
	order := r.Offer.Order
	order.Candidates = []ledger.Candidate{rival}
	lost := float64(m.Forgone.Load()) + score - r.Tables.Loads.Peek(&order).Score
	// Concurrent updates may lose one sample.
	m.Forgone.Store(int64(min(max(lost, 0), policy.AdapterSeconds(m)*r.Offer.Input.Model.PrefillRate)))
}

// noteLoading records whether the request makes the eligible backend i load its model. If so, the model counts as
// loaded there until the backend is described again. If not, and another backend has no model loaded, the cost of
// sharing backend i is added to the model's Forgone.
func (r *planReader) noteLoading(t *Ticket, i int) {
	b := t.Backend
	if r.Query.Request.FindsModelLoaded(b) {
		t.expectation.loadsModel = r.Fleet.IsSwapping(b, r.Query.Model)
		if r.Offer.Priced() && slices.ContainsFunc(r.Eligible.Backends, (*fleet.Backend).HasNoModel) {
			t.model.Forgone.Add(r.forgoneOn(i))
		}
		return
	}
	t.expectation.loads = true
	t.expectation.loadsModel = true
	t.model.Forgone.Store(0)
	b.AssumeLoaded(r.Query.Model)
}

// forgoneOn returns the cost of sharing the eligible backend i with other requests, in bytes of prefill: the wait for a
// slot, plus the prefill of a conversation whose slot was overwritten.
func (r *planReader) forgoneOn(i int) int64 {
	bytes := int64(r.Offer.Input.SlotWait(&r.Offer.Input.Candidates[i]))
	if r.Match.SlotView.Lost {
		bytes += r.Match.NovelOn(i)
	}
	return bytes
}

// leavesBusyHolders reports whether the eligible backend i lacks the longest cached prefix, and all backends that have
// this prefix are running requests.
func (r *planReader) leavesBusyHolders(i int) bool {
	if r.Match.Held[i] >= r.Match.Longest || !r.Offer.Priced() {
		return false
	}
	for j, held := range r.Match.Held {
		if held == r.Match.Longest && r.Offer.Input.Candidates[j].Active == 0 {
			return false
		}
	}
	return true
}

// expectLocations announces the request's blocks to the peers as expected on the ticket's backend. On this node, it
// marks them as expected only if no block has matched, or more than ExpectAbove blocks are novel.
func (r *planReader) expectLocations(t *Ticket) {
	l, number := &t.locations, t.Backend.Number
	*l = locations{tables: r.Tables, backend: number, generation: r.Tables.Locations.Generation(number), chain: r.Query.Chain}
	if marks := r.Query.Marks; len(marks) > 0 {
		l.mark = marks[len(marks)-1].Hash
	}
	if r.Match.Mark.Bytes > 0 && r.Match.Mark.HeldBy(number) {
		l.previousMark = r.Match.Mark.Hash()
	}
	if !t.cacheable {
		return
	}
	if t.matched == 0 || len(l.chain)-t.matched > r.issuer.cfg.ExpectAbove {
		l.expected = r.Tables.Locations.Expect(number, l.chain)
	}
	l.announce(t.matched, r.Match.Walk.Idle)
}

// slotUse is a ticket's entry in a fleet.SlotCache. The zero value means that the backend has no slot cache.
type slotUse struct {
	backend      *fleet.Backend
	bytes        int64             // the length of the prompt
	slot         *fleet.SlotPrompt // nil while the request waits for a slot
	conversation session.Key
	// evicted is the range of the prompt that the block map had, but that was in none of the slots that this node
	// tracks.
	evicted   fleet.Overwrite
	overwrite fleet.Overwrite
}

// occupySlot adds the request to the slot cache of the eligible backend i.
func (r *planReader) occupySlot(t *Ticket, i int) {
	use := &t.expectation.slot
	use.backend = t.Backend
	use.bytes = t.bytes
	if r.Match.SlotView.Known && r.Match.SlotView.Home == i {
		use.overwrite = r.Match.SlotView.Overwrite
	}
	sideRequest := r.Query.InSession() && t.session == 0
	if key := r.Query.SlotKey(); key != 0 && !sideRequest {
		use.conversation = key
		t.locations.recordTurn(key, t.bytes, r.Query.Now)
	}
	slot, blocks := t.Backend.SlotCache().Occupy(r.Query.Chain, t.bytes, int(r.Eligible.Facts[i].Slots))
	blockSize := int64(r.Tables.BlockSize)
	use.evicted = fleet.Overwrite{Cause: fleet.ByLackOfSlots, From: int64(blocks) * blockSize, To: int64(r.Match.Walk.Matched(t.Backend.Number)) * blockSize}
	use.slot = slot
}

// enter assigns a slot to a request that had to wait for one. Call it when the response begins. chain is nil for an
// uncacheable prompt.
func (u *slotUse) enter(chain []uint64) {
	if u.backend != nil && u.slot == nil {
		u.slot = u.backend.SlotCache().Enter(chain, u.backend.SlotCount())
	}
}

// leave undoes occupySlot. From then on, another prompt can overwrite this one.
func (u *slotUse) leave(l *locations, wasAnswered bool, now time.Duration) {
	if u.backend == nil {
		return
	}
	if wasAnswered && u.conversation != 0 {
		l.recordTurn(u.conversation, u.bytes, now)
	}
	u.backend.SlotCache().Leave(u.slot, u.bytes)
}

// learnSaved measures whether the engine restores prompts that were overwritten in their slot. cached is the length of
// the response's cache hit in bytes.
func (u *slotUse) learnSaved(m *fleet.Model, cached int64) {
	if u.backend != nil {
		u.overwrite.Learn(&m.Survival[u.overwrite.Cause], cached)
		u.evicted.Learn(&u.backend.SlotCache().Saved, cached)
	}
}

// bookModel publishes to all nodes which model's slot the request occupies. It does so for every backend that loads
// models on demand, because such a backend may turn out to have slots per model while the request runs.
func (r *planReader) bookModel(t *Ticket) {
	if r.Query.Work != query.WorkNone {
		t.Backend.NoteLastModel(t.model)
	}
	if c := t.Backend.Described(); c.SlotsPerModel || c.Loaded.From != "" {
		t.modelKey = ring.Key(r.Query.Model)
		t.entry().AddModelLoad(ledger.ModelLoad{Key: t.modelKey, Requests: 1, ExtraSequences: t.extraSequences})
	}
}

// expect fills the ticket's expectation for the eligible backend i. load includes the request.
func (r *planReader) expect(t *Ticket, i int, load ledger.Load) {
	e := &t.expectation
	e.held = r.Match.Held[i]
	t.cached.Store(e.held)
	e.followUp = r.Query.Phase == cbr.FollowUp
	e.routedAt = r.Query.Now
	e.idle = r.Match.Session.Idle
	e.heldIdle = r.Match.IdleOn(i)
	e.isOnlyHolder = r.Match.IsOnlyHolder(i)
	e.rewrite = findPossibleRewrite(r.Query, r.Match.HeldBy(t.Backend.Number), t.noteNarrowedTools(r.Query))
	if t.Backend.Described().Layout.Checkpoints {
		f := &r.Eligible.Facts[i]
		e.crowded = f.Room > 0 && f.Requests(load) > f.Room
	}
	e.returned = r.findReturn(t, i)
	if r.Eligible.Facts[i].Slotted && r.Query.Work != query.WorkNone {
		r.occupySlot(t, i)
		r.noteLoading(t, i)
	}
}

// bookContext reserves the request's KV memory on the eligible backend i, if memory limits that backend's requests.
// novel is the request's prefill there, in bytes. With any value of --max-active, it also records the model and prompt
// length, which are needed to estimate the number of slots.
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

// bookSharedContext reserves only KV memory. It is for a backend that fails requests when its memory is full.
func (r *planReader) bookSharedContext(t *Ticket) {
	d := r.issuer.Histories.SizeOf(r.Query)
	d.IsLenient = true
	n := d.NeedOn(t.Backend.RoomLayout())
	t.context = &bookedContext{size: d, entry: r.issuer.Histories.Begin(r.Query)}
	t.context.Context = room.Context{PromptMemory: n.Prompt, AnswerMemory: n.Answer}
	t.context.Prefill = &fleet.BookedPrefill{ID: t.id}
	t.entry().Book(&t.context.Booking, &d, 0)
}

// bookRoom reserves the request's KV memory, prefill and decode work on the eligible backend i, under
// fleet.AutoMaxActive.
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
		r.Fleet.Prefills.Add(fleet.PrefillEnd{At: prefillEnds, Booked: prefill, Backend: t.Backend})
	}
}

// newPrefill returns the record of a reserved request's prefill, and the time at which that prefill is expected to end.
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
		// No output parser delays the response of a prefill leg, and the engine's metrics would not correct a timer
		// that fires early. So this timer is deliberately late, and ends only the prefill of a leg that the engine
		// defers.
		end = p.Deadline
	}
	return p, end
}

// bookSequences counts a request's additional sequences (inputs and choices) until releaseRoom.
func (r *planReader) bookSequences(t *Ticket) {
	if sequences := r.Query.Sequences; sequences > 1 {
		t.extraSequences = min(sequences, fleet.MaxRunning) - 1
		t.entry().AddSequences(t.extraSequences)
	}
}

// newWork returns the request's contribution to the load from which the pacer throttles lower priority classes. It
// returns nil if all requests have the same class. A priority below room.First means that this node knows no other
// class. Flex requests on another node are visible only in the ledger, so the ledger is checked too.
//
// A stream is not timed behind a backlog of inherited requests. The pacer does not know their prefill, so it would blame
// the stalls on the few prompts that it knows, and then allow almost none.
func (r *planReader) newWork(b *fleet.Backend, size *room.Size) *fleet.BookedWork {
	if size.Priority < room.First && pace.SequencesBelow(new(r.Fleet.Occupancy(b).Work), 0) == 0 {
		return nil
	}
	w := &fleet.BookedWork{Level: pace.Level(size.Priority), Sequences: size.Sequences, Contexts: int64(size.TrueLength()) * size.Sequences}
	if r.Query.IsPaced() && !(r.Fleet.HasBacklog(b) && r.Fleet.ReadRoom(b).Inherited > 0) {
		w.Timer = new(pace.Timer)
		w.Goal = r.Query.TimePerToken
		w.Pause = r.Limits.Gathering.PauseOn(b)
		w.GatheredPercent = r.Limits.Gathering.Percent
	}
	return w
}

// learnPause updates the model's estimate of the pauses between turns, if the request continues a long conversation.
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
