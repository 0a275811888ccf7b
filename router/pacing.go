package router

import (
	"cmp"
	"math"
	"sync/atomic"
	"time"

	"kvca/internal/pace"
	"kvca/internal/room"
	"kvca/router/internal/estimate"
	"kvca/state/ledger"
)

// publishTimesEvery is how often the times of a backend's streams go to the ledger, and so to peers, at most.
const publishTimesEvery = 250 * time.Millisecond

// tokensPerEvent is above 1 for engines that guess tokens ahead, or that send several at a time.
var tokensPerEvent = estimate.Kind{Memory: 16, Min: 0.25, Max: 256}

// paceAccount is the part of a roomAccount for package kvca/internal/pace. That account's lock guards all but the last two fields.
type paceAccount struct {
	pacer pace.Pacer
	work  ledger.Work // of this node
	// goals counts this node's streams by their stated goals.
	goals       [ledger.Priorities]map[time.Duration]int64
	publishedAt time.Duration

	state          atomic.Pointer[pace.State] // as of the last reading, or nil
	tokensPerEvent estimate.Mean
}

// bookedWork is a ticket's part of ledger.Work.
type bookedWork struct {
	level               int
	sequences, contexts int64
	// timer is nil unless the request is a stream that lower priorities could slow. The ticket's lock guards it.
	timer *pace.Timer
	// These are as in ledger.PriorityWork.
	goal, pause     time.Duration
	gatheredPercent int64
}

// isPaced reports whether the request is a stream that could be kept quick.
func (q *Request) isPaced() bool {
	return q.Work == WorkAnswer && !q.Unstreamed && q.Sequences <= 1 && q.Rank != room.Last
}

// eventGoal returns the request's TimePerToken for the events of b. It is rounded, so that few goals differ.
func (q *Request) eventGoal(b *Backend) time.Duration {
	return time.Duration(float64(q.TimePerToken) * math.Round(10*b.capacity.account.pace.tokensPerEvent.Or(1)) / 10)
}

// newWork returns nil where all requests have one priority. Flex requests at another node show only in the ledger.
func (q *selection) newWork(b *Backend, n room.Need) *bookedWork {
	if n.Rank < room.First && pace.SequencesBelow(new(q.router.occupancy(b).Work), 0) == 0 {
		return nil
	}
	w := &bookedWork{level: pace.Level(n.Rank), sequences: n.Sequences, contexts: min(n.Prompt, q.req.Bytes) * n.Sequences}
	if q.req.Media {
		w.contexts = n.Prompt
	}
	if q.req.isPaced() {
		w.timer = new(pace.Timer)
		w.goal = q.req.eventGoal(b)
		w.pause = q.gathering.pauseOn(b)
		w.gatheredPercent = q.gathering.percent
	}
	return w
}

// begin counts a request with so much prefill. Like end, it does nothing for nil.
func (a *paceAccount) begin(w *bookedWork, prefill int64) {
	if w == nil {
		return
	}
	a.count(w, 1)
	sum := &a.work.ByPriority[w.level]
	sum.Prefill += prefill
	if w.timer != nil {
		sum.GatheredPercent = w.gatheredPercent
		sum.Pause = w.pause
	}
}

// end undoes begin for an answer of so many tokens, 0 if that is unknown.
func (a *paceAccount) end(w *bookedWork, tokens int64) {
	if w == nil {
		return
	}
	a.count(w, -1)
	if w.timer == nil {
		return
	}
	w.timer.MoveSample(&a.work)
	if events := w.timer.Events(); tokens >= minStepTokens && events > 1 {
		const ends = 1.5 // the first event has one token, and the last is half full
		a.tokensPerEvent.AddRatio(tokensPerEvent, float64(tokens)-ends, float64(events)-ends, 1)
	}
}

func (a *paceAccount) count(w *bookedWork, n int64) {
	sum := &a.work.ByPriority[w.level]
	sum.Sequences += n * w.sequences
	sum.Contexts += n * w.contexts
	if w.timer == nil {
		return
	}
	sum.Streams += n
	if w.goal == 0 {
		sum.Unstated += n
		return
	}
	if a.goals[w.level] == nil {
		a.goals[w.level] = make(map[time.Duration]int64)
	}
	goals := a.goals[w.level]
	goals[w.goal] += n
	if goals[w.goal] == 0 {
		delete(goals, w.goal)
	}
	sum.Goal = 0
	for goal := range goals {
		sum.Goal = min(cmp.Or(sum.Goal, goal), goal)
	}
}

// TimesEvents reports whether NoteEvents has an effect: under AutoMaxActive, for a stream beside lower priorities.
func (t *Ticket) TimesEvents() bool {
	return t.context != nil && t.context.work != nil && t.context.work.timer != nil
}

// NoteEvents tells that the request's stream has had so many events with text in all. Call it as they arrive.
func (t *Ticket) NoteEvents(events int64) {
	if !t.TimesEvents() {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	timer, now := t.context.work.timer, t.router.now()
	if t.closed || !timer.Add(events, now) {
		return
	}
	a := &t.Backend.capacity.account
	a.mu.Lock()
	defer a.mu.Unlock()
	timer.MoveSample(&a.pace.work)
	if now-a.pace.publishedAt >= publishTimesEvery {
		a.pace.publishedAt = now
		t.router.publishAccount(a, t.id)
	}
}

// learnPace lets b's pacer take a reading.
func (r *Router) learnPace(b *Backend) {
	e, a := r.readRoom(b), &b.capacity.account
	a.mu.Lock()
	defer a.mu.Unlock()
	a.pace.pacer.Read(&e.Engine)
	a.pace.state.Store(new(a.pace.pacer.State()))
}
