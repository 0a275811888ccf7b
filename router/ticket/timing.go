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
	// minStepTokens is the shortest response whose duration is dominated by decode steps and not by overhead.
	minStepTokens = 8
	// minPromptTime is the time below which differences come from the network, and not from an engine's speed.
	minPromptTime = 5 * time.Millisecond
	// promptTimeWeight is the weight of a request that generates no tokens as a sample of slowness. Its time varies more
	// than a mean over many decode steps.
	promptTimeWeight = 0.25
	// maxDoubtShare is the largest fraction of a prefill that may be uncertain while its length still counts as known.
	maxDoubtShare = 0.125
)

// A ticket times its request, and each estimate uses only the samples that really measure it:
//
//	response length   a complete response, or the age of a stream that is still running
//	prefill speed     the time to first token, if the prefill's length is known and the request was not queued
//	                  in the engine for a slot or for KV memory
//	model load time   the time to first token of a request that loads the model, unless it is non-streaming
//	wait for a slot   the duration of any request that runs the model
//	decode step time  the duration of a complete response that was not queued for a slot or for KV memory
//	backend speed     the decode step time, or the duration of a request that generates no tokens
//
// The other estimates are based on the token counts of responses: see Ticket.Observe.

// timing has the values that a ticket needs to measure its engine's speed. Ticket.mu guards it.
//
// startTiming runs when the request is reserved (routed), measureBegin at its first output (began), and measureEnd when
// it is released.
type timing struct {
	routed, began time.Duration
	// timesPrefill is true if the time to first token consists only of prefill: the request's own, and the prefill
	// queued before it.
	timesPrefill bool
	// novel is the prefill that was reserved for the request, in bytes.
	novel int64
	// expired is the prefix that the block map has forgotten but the backend may still have: see match.Session.Expired.
	expired int64
	// departures is the number of requests that an engine with all slots busy finishes during this request. It is 0 if
	// the number of slots is unknown.
	departures int64
	// beyondSlots is the number of requests without a slot at routing time, including this one. It never changes, so it
	// may be read without the lock.
	beyondSlots int64
	// ahead is the prefill that other requests had reserved on the backend at routing time, in bytes.
	ahead int64
	// waited is true if the request waited for other requests, either behind their prefill or in the gateway's queue
	// for a busy engine.
	waited bool
	// beginsLate is true for a non-streaming response, whose first output arrives only when generation has finished.
	beginsLate bool
	// steps is true if the response may be used to measure the decode step time. totals and slowness are the backend's
	// values at routing time. slowness is the configured value (see fleet.Backend.SetSpeed).
	steps    bool
	totals   ledger.Totals
	slowness float64
	// outputTokens is the length of the complete response, or 0 if unknown. outputLimit is the client's limit on that
	// length.
	outputTokens, outputLimit int64
	// perToken is the argument of ObserveTimePerToken. It is valid only if hasPerToken is true.
	perToken    time.Duration
	hasPerToken bool
	// class is the category of the prompt, for which response lengths are estimated separately.
	class estimate.PromptClass
}

// unstreamedMemory is the longest time for which a non-streaming request is assumed to run.
const unstreamedMemory = 10 * time.Minute

// startTiming starts the measurement of a request that was reserved on the eligible backend i. load includes the
// request.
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

	// The prefill load of a non-streaming request stays reserved long after its prefill has ended. While such requests
	// may be running, the length of the prefill queue is therefore unknown.
	knownQueue := load.Novel <= t.novel || r.Query.Now >= time.Duration(m.UnstreamedUntil.Load())
	// Metrics report a full cache up to a second late. That is negligible for a whole response, but not for a prefill,
	// so the reserved contexts must also fit into the mirror.
	mirror := r.Eligible.Backends[i].MirrorBlocks() * int64(r.Tables.BlockSize)
	surelyFits := mirror == 0 || active <= 1 || load.ContextBytes <= mirror
	t.timesPrefill = startsAtOnce && surelyFits && knownQueue && !t.beginsLate
	return t
}

// IgnoreTimes excludes the request's timing from all estimates that are updated after this call. Use it if the times do
// not measure the engine: the response only acknowledges the request, or it is streamed although the request was
// non-streaming, or the reverse.
func (t *Ticket) IgnoreTimes() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.timing.timesPrefill = false
	t.timing.departures = 0
	t.timing.steps = false
	t.expectation.loads = false
}

// measureBegin records the time of the first output, and measures the model's load time. The caller holds the ticket's
// lock.
func (t *Ticket) measureBegin(now time.Duration) {
	t.timing.began = now
	if t.streamsAnswer() {
		t.model.Answers.BeginStream(t.timing.class, now)
	}
	if t.expectation.loads && !t.timing.beginsLate && now > t.timing.routed {
		t.model.LoadSeconds.Add(estimate.Duration, (now - t.timing.routed).Seconds())
	}
}

// measureEnd updates the estimates from a request that is about to be released. The caller holds the ticket's lock.
func (t *Ticket) measureEnd() {
	now := t.issuer.tables.Now()
	totals := t.issuer.tables.Loads.Totals(t.Backend.Number, now)
	t.expectation.slot.leave(&t.locations, t.begun, now) // in a slot cache, another prompt may now overwrite this one
	t.measureLength()
	if !t.begun || t.expectation.loads {
		return
	}
	if t.timing.departures > 0 && now > t.timing.routed {
		t.Backend.SlotSeconds().AddRatio(estimate.Duration, (now - t.timing.routed).Seconds(), float64(t.timing.departures), 1)
	}
	// A response that ends almost as soon as it begins may have been buffered on its way. If the prompt was short, most
	// of the time to the first output was then not prefill.
	took := t.timing.began - t.timing.routed
	own, isKnown := t.computedBytes()
	buffered := now-t.timing.began < took/4 && own < estimate.WholePromptBytes
	if t.timing.timesPrefill && isKnown && !buffered && t.timing.beginShowsPrefill(now) && !t.Backend.ReportsPrefillTime() {
		t.measurePrefill(float64(t.timing.ahead+own), float64(own), took)
	}
	if t.timing.timesPrefill && isKnown && t.work == query.WorkPrompt {
		t.measurePromptWork(own, took, now)
	}
	t.measureSteps(now, totals)
}

// computedBytes returns how many bytes of the prompt the engine has computed. Without a count from the engine, it
// returns the reserved prefill. isKnown is then false if the engine may have had much of that text cached, such as its
// own previous response, or a prompt that only the block map has dropped. Timing a cache hit as a prefill would make
// the engine appear many times faster than it is.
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

// streamsAnswer reports whether the request generates tokens and streams them.
func (t *Ticket) streamsAnswer() bool { return t.work == query.WorkAnswer && !t.timing.beginsLate }

// measureLength updates the estimate of response lengths when a request ends. The caller holds the ticket's lock.
func (t *Ticket) measureLength() {
	answers := &t.model.Answers
	if t.prefilled && t.streamsAnswer() {
		answers.EndStream(t.timing.class, t.timing.began)
	}
	if t.timing.outputTokens > 0 {
		answers.Add(t.timing.class, t.timing.outputTokens, t.timing.outputLimit)
	}
}

// measurePrefill updates the estimate of the prefill speed. The backend has computed bytes in the time took, and own is
// the request's part of these bytes. The caller holds the ticket's lock.
func (t *Ticket) measurePrefill(bytes, own float64, took time.Duration) {
	b, now := t.Backend, t.issuer.tables.Now()
	sample := estimate.PrefillSample{Bytes: bytes, OwnBytes: own, Seconds: took.Seconds() / t.model.SlownessOf(b, now)}
	t.model.AddPrefill(sample)
}

// measurePromptWork updates the backend's slowness from a request that generates no tokens. own is the
// part of its prompt that was computed, in bytes. The caller holds the ticket's lock.
func (t *Ticket) measurePromptWork(own int64, took, now time.Duration) {
	bytes, seconds := float64(t.timing.ahead+own), max(took, minPromptTime).Seconds()
	share := float64(own) / max(bytes, 1) // the prompts ahead of it may have been almost finished
	ordinary := t.model.PromptTimes.Add(bytes, seconds/t.model.SlownessOf(t.Backend, now), share*share)
	t.Backend.LearnSlowness(seconds, ordinary, promptTimeWeight*share*share, now)
}

// ObserveTimePerToken records the mean time per token of the whole stream, or 0 if it could not be measured. Without
// this call, all tokens of ObserveOutput are assumed to be generated after Begin, which is wrong for hidden reasoning.
func (t *Ticket) ObserveTimePerToken(mean time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.timing.perToken = mean
	t.timing.hasPerToken = true
}

// stepsIn returns the number of decode steps of a complete response that fall into the measured time took. The result
// is 0 or less if that number is unknown.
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

// silentTokens returns the number of tokens that were generated before the first output, such as hidden reasoning, for
// a stream that ends at now. It returns 0 if they are so few that they may be an estimation error.
func (t *timing) silentTokens(now time.Duration) float64 {
	all := float64(t.outputTokens - 1)
	silent := all - t.stepsIn(now-t.began)
	if silent < max(minStepTokens, all/4) {
		return 0
	}
	return silent
}

// beginShowsPrefill reports whether silent tokens took less than half of the time to first output, for a stream that
// ends at now. A few silent tokens must not invalidate a sample, or streams with a large first event would never yield
// a prefill speed.
func (t *timing) beginShowsPrefill(now time.Duration) bool {
	silent := t.silentTokens(now)
	return silent == 0 || t.perToken > 0 && silent*t.perToken.Seconds() < (t.began-t.routed).Seconds()/2
}

// measureSteps updates the estimate of the decode step time from a complete response. end has the backend's totals at
// now.
func (t *Ticket) measureSteps(now time.Duration, end ledger.Totals) {
	start := &t.timing
	// The ledger knows only the reserved prefill. The engine's cache hits may have been longer or shorter than
	// expected.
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
	if start.slowness != t.Backend.Slowness() { // the speed setting has changed, as during a slow start
		return
	}
	sample := estimate.StepSample{
		Tokens:   steps,
		Seconds:  took.Seconds() / start.slowness / steps,
		Prefill:  max(prefill, 0) / steps,
		Contexts: contextSeconds / (now - start.routed).Seconds(),
	}
	// A non-streaming response has waited for the prompts that were reserved before it, but not for the last prompts
	// that were reserved after it. Doubt is the difference between these two amounts, and so the possible error of
	// Prefill.
	if start.beginsLate {
		behind := t.issuer.tables.Loads.BackendLoads(make([]ledger.BackendLoad, 0, 1), []state.BackendNumber{t.Backend.Number})[0].Novel
		sample.Doubt = computedShare * math.Abs(float64(behind-start.ahead)) / steps
	}
	ordinary, weight := t.model.AddStep(sample)
	t.Backend.LearnSlowness(sample.Seconds, ordinary, weight, now)
}

// Pace is a model's typical time per token.
type Pace struct {
	// Prompt is the time per uncached prompt token on the ticket's backend. Output is the time per output token on an
	// ordinary backend, or 0 until it has been measured.
	Prompt, Output time.Duration
}

// slowestStep is the decode step time that is assumed until one has been measured. Few models are slower, even on a
// CPU.
const slowestStep = 100 * time.Millisecond

// UsualPace returns the current estimate of the Pace of the ticket's model.
func (t *Ticket) UsualPace() Pace {
	// Prompt tokens are computed in parallel, so none takes longer than a decode step. This upper bound is used as long
	// as all prompts have been too short to measure the prefill speed.
	step := t.model.StepSeconds()
	prompt := cmp.Or(step, slowestStep.Seconds())
	if rate, learned := t.model.PrefillRate(); learned {
		prompt = t.model.BytesPerToken() / rate
	}
	prompt *= t.model.SlownessOf(t.Backend, t.expectation.routedAt)
	return Pace{Prompt: time.Duration(prompt * float64(time.Second)), Output: time.Duration(step * float64(time.Second))}
}

// Backlog returns the number of requests queued inside the ticket's engine. It is the larger of the last scraped value
// and the number of requests without a slot at routing time.
func (t *Ticket) Backlog() int64 { return max(t.Backend.LastWaiting(), t.timing.beyondSlots) }
