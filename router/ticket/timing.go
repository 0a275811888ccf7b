package ticket

import (
	"cmp"
	"math"
	"time"

	"kvca/router/estimate"
	"kvca/router/fleet"
	"kvca/router/query"
	"kvca/state"
	"kvca/state/ledger"
)

const (
	// minStepTokens is the shortest answer whose time says more of steps than of overheads.
	minStepTokens = 8
	// maxDoubtShare is how much of a prefill may be in doubt, for its length to count as known.
	maxDoubtShare = 0.125
)

// A ticket times its request, and each estimate takes only the times that measure it:
//
//	answer's length   the end of a whole answer, and the age of a stream that still runs
//	speed of prefill  the begin, if it ends the prefill of a known length that did not wait for a slot or for room
//	loading time      the begin, if it ends the prefill
//	wait for a slot   the end of any request that computes
//	time of a step    the end of a whole answer that did not wait for a slot or for room
//	backend's speed   the time of a step, or for a request without an answer the speed of prefill
//
// Answers' token counts teach the rest: see ticket.go.

// timing is what a ticket needs to measure its engine. Ticket.mu guards it.
//
// A request's begin is its first output. startTiming runs when the request is booked, measureBegin at its begin, and measureEnd
// when it is released.
type timing struct {
	routed, began time.Duration
	// timesPrefill says that the time to the first output is that of a prefill: of the request's own, and of what is ahead.
	timesPrefill bool
	// novel is the request's own prefill as it was booked, in bytes of CBR.
	novel int64
	// expired is match.Session.Expired.
	expired int64
	// departures is how many requests a full engine ends in the time that this one takes;
	// 0 if its slots are unknown.
	departures int64
	// beyondSlots is how many requests had no slot at routing, this one included. It never changes.
	beyondSlots int64
	// ahead is the novel-block load that others had booked, in bytes of CBR.
	ahead int64
	// waited says that the request waited for others: behind their prompts, or in the gateway's queue for an engine that works.
	waited bool
	// beginsLate says that the answer begins only when it is whole.
	beginsLate bool
	// steps says that the answer is a sample of the time of a step. totals and slowness, as SetSpeed has set it, are
	// the backend's at routing.
	steps    bool
	totals   ledger.Totals
	slowness float64
	// outputTokens is the length of the whole answer, 0 if it is unknown. outputLimit is the client's.
	outputTokens, outputLimit int64
	// perToken is the argument of ObserveTimePerToken, if hasPerToken.
	perToken    time.Duration
	hasPerToken bool
	// class is that of the prompt, for the length of its answer.
	class estimate.PromptClass
}

// unstreamedMemory is for how long an unstreamed answer is taken to be running.
const unstreamedMemory = 10 * time.Minute

// startTiming begins to measure a request that was booked on the eligible backend i. load includes the request.
func (r *planReader) startTiming(i int, m *fleet.Model, load ledger.BackendLoad) timing {
	f, req := &r.Eligible.Facts[i], r.Query
	if req.Work == query.WorkNone {
		return timing{}
	}
	t := timing{
		routed: r.Query.Now, novel: r.Match.NovelOn(i), beginsLate: req.Unstreamed && req.Work == query.WorkAnswer,
		totals: r.Tables.Loads.Totals(f.Number, r.Query.Now), slowness: r.Eligible.Backends[i].Slowness(), outputLimit: req.MaxOutputTokens,
		class: req.Class(), expired: r.Match.Session.Expired,
	}
	if t.beginsLate {
		m.UnstreamedUntil.Store(int64(r.Query.Now + unstreamedMemory))
	}
	t.ahead = max(load.Novel-t.novel, 0)
	active := load.Active + f.Bypass
	t.waited = t.ahead > 0 || req.WasQueued && active > 1
	if f.Slots > 0 {
		t.departures = max(active, int64(f.Slots))
		t.beyondSlots = t.departures - int64(f.Slots)
	}
	startsAtOnce := t.departures <= int64(f.Slots) && (f.Room == 0 || active <= f.Room)
	t.steps = startsAtOnce && !req.PartialPrompt

	// The load of an unstreamed request stays booked long after its prefill.
	knownQueue := load.Novel <= t.novel || r.Query.Now >= time.Duration(m.UnstreamedUntil.Load())
	// Metrics show a full cache up to a second late, which is nothing against an answer but much against a prefill.
	mirror := r.Eligible.Backends[i].MirrorBlocks() * int64(r.Tables.BlockSize)
	surelyFits := mirror == 0 || active <= 1 || load.ContextBytes <= mirror
	t.timesPrefill = startsAtOnce && surelyFits && knownQueue && !t.beginsLate
	return t
}

// IgnoreTimes says that the request's begin and end measure nothing of its engine: the answer is only
// a receipt, or it is streamed when the request said otherwise, or the reverse. No estimate learns
// from a time that passes after this call.
func (t *Ticket) IgnoreTimes() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.timing.timesPrefill = false
	t.timing.departures = 0
	t.timing.steps = false
	t.expectation.loads = false
}

// measureBegin learns from the time to the first output. The caller holds the ticket's lock.
func (t *Ticket) measureBegin(now time.Duration) {
	t.timing.began = now
	if t.streamsAnswer() {
		t.model.Answers.BeginStream(t.timing.class, now)
	}
	if t.expectation.loads && !t.timing.beginsLate && now > t.timing.routed {
		t.model.LoadSeconds.Add(estimate.Duration, (now - t.timing.routed).Seconds())
	}
}

// measureEnd learns from a request that is about to be released. The caller holds the ticket's lock.
func (t *Ticket) measureEnd() {
	now := t.issuer.tables.Now()
	totals := t.issuer.tables.Loads.Totals(t.Backend.Number, now)
	t.expectation.slot.leave(&t.locations, t.begun, now) // on an engine with a cache for each slot, another prompt may overwrite this one
	t.measureLength()
	if !t.begun || t.expectation.loads {
		return
	}
	if t.timing.departures > 0 && now > t.timing.routed {
		t.Backend.SlotSeconds().AddRatio(estimate.Duration, (now - t.timing.routed).Seconds(), float64(t.timing.departures), 1)
	}
	// An answer that ends as it begins may have been buffered on its way. After a short prompt, most of its time was then
	// no prefill.
	took := t.timing.began - t.timing.routed
	own, isKnown := t.computedBytes()
	buffered := now-t.timing.began < took/4 && own < estimate.WholePromptBytes
	if t.timing.timesPrefill && isKnown && !buffered && t.timing.beginShowsPrefill(now) && !t.Backend.ReportsPrefillTime() {
		t.measurePrefill(float64(t.timing.ahead+own), float64(own), took)
	}
	t.measureSteps(now, totals)
}

// computedBytes returns how much of the prompt the engine has computed, in bytes of CBR. Without the engine's count that is the booked
// prefill, unless the engine may have held much of it: its own last answer, or a prompt that only the block map has dropped.
// A hit that was timed as a prefill would make the engine seem many times as quick as it is.
func (t *Ticket) computedBytes() (bytes int64, isKnown bool) {
	if t.promptTokens.Load() > 0 {
		return max(t.bytes-t.cached.Load(), 0), true
	}
	mayHold := t.timing.expired
	if r := &t.reach; r.Kept || r.IsEvictedHere || r.IsExpiredHere {
		mayHold = max(mayHold, r.Seen+r.Answer)
	}
	doubt := mayHold - (t.bytes - t.timing.novel)
	return t.timing.novel, t.knowsLength() && float64(doubt) <= maxDoubtShare*float64(t.timing.novel)
}

// streamsAnswer reports whether the request's answer is written between its begin and its end.
func (t *Ticket) streamsAnswer() bool { return t.work == query.WorkAnswer && !t.timing.beginsLate }

// measureLength learns the length of answers from one that ends. The caller holds the ticket's lock.
func (t *Ticket) measureLength() {
	answers := &t.model.Answers
	if t.prefilled && t.streamsAnswer() {
		answers.EndStream(t.timing.class, t.timing.began)
	}
	if t.timing.outputTokens > 0 {
		answers.Add(t.timing.class, t.timing.outputTokens, t.timing.outputLimit)
	}
}

// measurePrefill learns from the time in which the backend has computed so many bytes of CBR, of which some were the
// request's own. The caller holds the ticket's lock.
func (t *Ticket) measurePrefill(bytes, own float64, took time.Duration) {
	b, now := t.Backend, t.issuer.tables.Now()
	sample := estimate.PrefillSample{Bytes: bytes, OwnBytes: own, Seconds: took.Seconds() / t.model.SlownessOf(b, now)}
	// Steps say more: a byte of prefill takes longer in a long prompt, and backends differ in the prompts that they get.
	if rate, learned := t.model.PrefillRate(); learned && t.work == query.WorkPrompt {
		b.LearnSlowness(took.Seconds(), bytes/rate, sample.Weight(), now)
	}
	t.model.AddPrefill(sample)
}

// ObserveTimePerToken tells how long the tokens of the whole stream took, or 0 if the stream did not show that. Without this
// call, all tokens of ObserveOutput count as written after Begin, which is wrong for hidden reasoning.
func (t *Ticket) ObserveTimePerToken(mean time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.timing.perToken = mean
	t.timing.hasPerToken = true
}

// stepsIn returns how many steps a whole answer had in the time that was measured, or 0 or less if that is unknown.
func (t *timing) stepsIn(took time.Duration) float64 {
	all := float64(t.outputTokens - 1)
	switch {
	case !t.hasPerToken:
		return all
	case t.perToken <= 0:
		return 0
	}
	return min(float64(took)/float64(t.perToken), all)
}

// silentTokens returns how many tokens a stream that ends at now had before its begin, such as hidden reasoning. It is 0 for so few
// that they may be an error of the estimate.
func (t *timing) silentTokens(now time.Duration) float64 {
	all := float64(t.outputTokens - 1)
	silent := all - t.stepsIn(now-t.began)
	if silent < max(minStepTokens, all/4) {
		return 0
	}
	return silent
}

// beginShowsPrefill reports whether silent tokens took under half of the time to the begin of a stream that ends at now. A few
// must not spoil a sample, or streams with a large first event would teach no speed at all.
func (t *timing) beginShowsPrefill(now time.Duration) bool {
	silent := t.silentTokens(now)
	return silent == 0 || t.perToken > 0 && silent*t.perToken.Seconds() < (t.began-t.routed).Seconds()/2
}

// measureSteps learns the time of a step from a whole answer. end are the backend's totals at now.
func (t *Ticket) measureSteps(now time.Duration, end ledger.Totals) {
	start := &t.timing
	// The ledger has only the prefill that was reserved. The engine may have had more of it cached, or less.
	computedShare := t.model.ComputedShare.Or(1)
	took, prefill := now-start.began, computedShare*float64(end.Novel-start.totals.Novel)
	if start.beginsLate {
		own, _ := t.computedBytes()
		took = now - start.routed
		prefill += float64(own)
	}
	contextSeconds := end.ContextSeconds - start.totals.ContextSeconds
	steps := start.stepsIn(took)
	if !start.steps || steps+1 < minStepTokens || took <= 0 || contextSeconds <= 0 {
		return
	}
	if start.slowness != t.Backend.Slowness() { // a slow start is no true speed
		return
	}
	sample := estimate.StepSample{
		Tokens:   steps,
		Seconds:  took.Seconds() / start.slowness / steps,
		Prefill:  max(prefill, 0) / steps,
		Contexts: contextSeconds / (now - start.routed).Seconds(),
	}
	// An unstreamed answer has waited for prompts that were booked before it, and not for the last ones booked after it. Doubt is by how
	// much the two differ, and so by how much Prefill may be wrong.
	if start.beginsLate {
		behind := t.issuer.tables.Loads.BackendLoads(make([]ledger.BackendLoad, 0, 1), []state.BackendNumber{t.Backend.Number})[0].Novel
		sample.Doubt = computedShare * math.Abs(float64(behind-start.ahead)) / steps
	}
	ordinary, weight := t.model.AddStep(sample)
	t.Backend.LearnSlowness(sample.Seconds, ordinary, weight, now)
}

// Pace is the usual time for one token of a model. Output is 0 until answers have shown it.
type Pace struct {
	// Prompt is for a token that is not cached, on the ticket's backend. Output is for a token of an answer, on an ordinary backend.
	Prompt, Output time.Duration
}

// slowestStep stands in for a model's step until an answer has shown that. Few models are slower, even on a CPU.
const slowestStep = 100 * time.Millisecond

// UsualPace returns the pace that answers have shown so far of a ticket's model.
func (t *Ticket) UsualPace() Pace {
	// A prompt's tokens are computed together, so none takes longer than a step. That bound stands in while all prompts are too short to time.
	step := t.model.StepSeconds()
	prompt := cmp.Or(step, slowestStep.Seconds())
	if rate, learned := t.model.PrefillRate(); learned {
		prompt = t.model.BytesPerToken() / rate
	}
	prompt *= t.model.SlownessOf(t.Backend, t.expectation.routedAt)
	return Pace{Prompt: time.Duration(prompt * float64(time.Second)), Output: time.Duration(step * float64(time.Second))}
}

// Backlog returns how many requests wait inside a ticket's engine: by its last scrape, or by its slots when the ticket was issued.
func (t *Ticket) Backlog() int64 { return max(t.Backend.LastWaiting(), t.timing.beyondSlots) }
