package ticket

import (
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/router/fleet"
	"kvca/router/plan"
	"kvca/router/policy"
	"kvca/router/query"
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

// Issuer makes the tickets of one router.
type Issuer struct {
	cfg       Config
	tables    *tables.Tables
	fleet     *fleet.Fleet
	Histories query.Histories
	Metrics   *Metrics
	recent    recentPrompts
	counts    tokenCounts
}

// NewIssuer registers the router's metrics.
func NewIssuer(cfg Config, t *tables.Tables, f *fleet.Fleet) *Issuer {
	return &Issuer{cfg: cfg, tables: t, fleet: f, Metrics: newMetrics(cfg.Registerer)}
}

// Issue returns the ticket of a plan that is booked. From then on the ticket owns the load.
func (i *Issuer) Issue(p *plan.Plan, booked *reserve.Reservation) *Ticket {
	if booked.PrefillPlan == nil {
		return i.issueLeg(p, booked.Grant)
	}
	prefill := i.issueLeg(booked.PrefillPlan, booked.PrefillGrant)
	t := i.issueLeg(p, booked.Grant)
	t.Prefill = prefill
	t.Decision.Prefill = prefill.Backend.ID
	t.predicted = unpredicted
	t.timing.prefill = 0
	t.timing.steps = t.timing.steps && !t.timing.beginsLate // that time includes the other leg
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

// newTicket turns a grant into what the request carries on with.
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

// openSession books a new session on the ticket's backend before it is answered, so that
// agents that start together see each other.
func (r *planReader) openSession(t *Ticket) {
	// A request without history in a known session is a side request, such as for a
	// title. It says nothing of where the conversation is.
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
	if r.Query.Phase == cbr.FollowUp || r.Query.Bytes >= query.MinSessionBytes { // a title's answer may come last
		t.session = r.Query.Session.Key
	}
	if r.Match.Session.Known && !r.Match.Session.Starts || !r.Query.Session.Agent {
		return
	}
	t.locations.recordTurn(r.Query.Session.Key, min(r.Query.Bytes, session.FullBytes), r.Query.Now)
	if parent := r.Query.Session.Parent; parent != 0 {
		if _, known := r.Tables.Sessions.Last(parent, r.Query.Now); !known {
			t.locations.recordTurn(parent, 0, r.Query.Now) // the parent uses another model: siblings meet here
		}
	}
}

// noteAdapter records that the request was booked on the eligible backend i, at a score before that
// booking. The adapter counts as loaded at once, so that requests which arrive together share one load.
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

// addForgone compares the score of a request that stays with its adapter to that of a random candidate, as if that had the
// adapter too. Gains count against losses, so chance differences of load cancel out. Forgone is the time that requests have lost
// because no further backend has their model.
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
	rival.MaxActive = 0 // it may have become full, and would then have no score
	order := r.Offer.Order
	order.Candidates = []ledger.Candidate{rival}
	lost := float64(m.Forgone.Load()) + score - r.Tables.Loads.Peek(&order).Score
	m.Forgone.Store(int64(min(max(lost, 0), policy.AdapterSeconds(m)*r.Offer.Input.Model.PrefillRate))) // a race loses one sample
}

// noteLoading accounts for a request that was booked on the eligible backend i. A model that has to
// be loaded counts as loaded there until the backend is described again.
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

// forgoneOn is what the request loses by sharing the eligible backend i, in bytes of CBR.
func (r *planReader) forgoneOn(i int) int64 {
	bytes := int64(r.Offer.Input.SlotWait(&r.Offer.Input.Candidates[i]))
	if r.Match.SlotView.Lost {
		bytes += r.Match.NovelOn(i)
	}
	return bytes
}

// expectLocations makes the request's blocks tentative on the ticket's backend at the peers. Here it does so only if no block
// has matched, or more than ExpectAbove are new.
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

// slotUse is a ticket's part in a fleet.SlotCache. The zero value is none.
type slotUse struct {
	backend      *fleet.Backend
	bytes        int64             // of the prompt, in bytes of CBR
	slot         *fleet.SlotPrompt // nil while the request waits for one
	conversation session.Key
	// evicted is what the block map had of the prompt, and none of the slots that this node knows of.
	evicted   fleet.Overwrite
	overwrite fleet.Overwrite
}

// occupySlot books the request on the slots of the eligible backend i.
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

// enter gives a slot to a request that has waited for one, as its answer begins. chain is nil for a prompt that is not cached.
func (u *slotUse) enter(chain []uint64) {
	if u.backend != nil && u.slot == nil {
		u.slot = u.backend.SlotCache().Enter(chain, u.backend.SlotCount())
	}
}

// leave undoes occupySlot. From then on another prompt can overwrite this one.
func (u *slotUse) leave(l *locations, wasAnswered bool, now time.Duration) {
	if u.backend == nil {
		return
	}
	if wasAnswered && u.conversation != 0 {
		l.recordTurn(u.conversation, u.bytes, now)
	}
	u.backend.SlotCache().Leave(u.slot, u.bytes)
}

// learnSaved learns from an answer that had so many bytes of CBR cached whether overwritten prompts survive.
func (u *slotUse) learnSaved(m *fleet.Model, cached int64) {
	if u.backend != nil {
		u.overwrite.Learn(&m.Survival[u.overwrite.Cause], cached)
		u.evicted.Learn(&u.backend.SlotCache().Saved, cached)
	}
}

// bookModel tells all nodes which model's slot the request takes. Any backend that loads models may come to have slots for each while
// the request runs.
func (r *planReader) bookModel(t *Ticket) {
	if r.Query.Work != query.WorkNone {
		t.Backend.NoteLastModel(t.model)
	}
	if c := t.Backend.Described(); c.SlotsPerModel || c.Loaded.From != "" {
		t.modelKey = ring.Key(r.Query.Model)
		t.entry().AddModelLoad(ledger.ModelLoad{Key: t.modelKey, Requests: 1, ExtraSequences: t.extraSequences})
	}
}
