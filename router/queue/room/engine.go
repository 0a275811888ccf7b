package room

import (
	"cmp"
	"math"
	"time"
)

// Engine is a snapshot of one engine, including the requests of all nodes.
type Engine struct {
	// Memory is the size of the KV memory, or 0 if that is unknown.
	Memory int64
	// Overhead is Layout.Overhead: the memory that each sequence takes beyond its length.
	Overhead int64
	// FailsWhenFull says that all requests fail if they outgrow the memory together, as on llama.cpp. Other engines
	// make requests wait.
	FailsWhenFull bool
	// Slots is the number of sequences that the engine runs at once, as configured or reported. It is 0 if that is
	// unknown.
	Slots int64
	// BorrowsSlots lets one request take slots from the headroom, because other engines leave as many free. See
	// SpareSlots.
	BorrowsSlots bool
	// HasWindows says that some layers have a sliding window, whose memory a Need does not include. See Windows.
	HasWindows bool
	// HasMeasuredRate says that the PrefillRate which is passed to Learner.Complete was measured from responses, and is
	// not a default.
	HasMeasuredRate bool
	// Replicas is the number of data-parallel ranks, each of which computes its own prompts. 0 means one.
	Replicas int

	// Prompts and Answers are the booked memory for the prompts and the responses. Shared is the part of Prompts that
	// many conversations begin with.
	Prompts, Answers, Shared int64
	// Windows is the sum of the requests' Need.Windows, if the engine HasWindows.
	Windows Windows
	// Prefill is the pending prefill: the length of prompt that the engine has yet to compute. It belongs to
	// PendingSequences sequences.
	Prefill, PendingSequences int64
	// Sequences counts the sequences of the gateway's requests, and Foreign counts the sequences of requests that
	// bypass the gateway.
	Sequences, Foreign int64
	// Orphans is the part of Foreign that was sent by a node that has since fallen silent. Those requests were admitted
	// by the queue, so maxForeign does not apply to them.
	Orphans int64
	Pacing  Pacing

	// Learner.Complete sets the rest.

	// PrefillRate is the high estimate of the prefill speed, in bytes per second. It is above 0. ProvenRate is the low
	// estimate.
	PrefillRate float64
	modelRate   float64       // the model's prefill speed, as it was passed to Complete
	gauge       gauge         // corrects booked memory to what the engine reports
	untold      slotBounds    // the slots as learned from the engine's queue
	scarce      Resource      // the resource that has run out at most recent readings, or ""
	throughput  float64       // the recently booked prefill, in bytes per second
	quickest    time.Duration // the shortest time from a booking to its first output
	hasQueue    bool          // requests were waiting at the last reading
}

// OnlyFailingMemory returns a copy of the engine whose only limit is a memory that FailsWhenFull.
func (e *Engine) OnlyFailingMemory() Engine {
	only := Engine{Sequences: e.Sequences, PrefillRate: e.PrefillRate}
	if e.FailsWhenFull {
		only.FailsWhenFull = true
		only.Memory = e.Memory
		only.Prompts = e.Prompts
		only.Answers = e.Answers
	}
	return only
}

// Resource is one of the things that an engine can run out of. Its values appear in status.
type Resource string

// The resources.
const (
	Memory  Resource = "memory"
	Prefill Resource = "prefill"
	Slots   Resource = "slots"
	// TimePerToken is the time per token of a higher priority's streams. See Pacing.
	TimePerToken Resource = "time_per_token"
)

const (
	// maxFits caps the result of Fits, and so the number of requests that can be on their way to one engine.
	maxFits = 256
	// nearlyEmpty is the fraction of the memory or slots in use up to which an engine accepts a request of any size.
	// Higher priorities may never leave the engine completely empty.
	nearlyEmpty = 0.2
	// maxForeign is the largest fraction of the memory or slots that foreign requests count as. They don't wait in the
	// gateway's queue, so without this cap they could starve the gateway's own requests.
	maxForeign = 0.5
	// safeFill is how far an engine that FailsWhenFull is filled. The margin is needed because tokens are estimated
	// from bytes.
	safeFill = 0.97
	// queuedMemory is limits.queued for FitsQueued.
	queuedMemory = 0.5
)

// limits says how far the requests of one priority may fill an engine.
type limits struct {
	// fill is the usable fraction of the memory and of the slots.
	fill float64
	// mustFit keeps a request out until all of it fits, including the future growth of all responses.
	mustFit bool
	// queued is how much may wait inside the engine beyond fill, as a fraction of the memory.
	queued float64
	// prefillSeconds is the pending prefill, in seconds, at which requests have to wait.
	prefillSeconds float64
}

// limitsOf has the limits of each Priority.
var limitsOf = [...]limits{
	Alone:  {fill: 1, prefillSeconds: 4},
	Equal:  {fill: 1, mustFit: true, prefillSeconds: 0.25}, // a wait inside the engine counts toward the tenant's share
	First:  {fill: 1, prefillSeconds: 30},                  // one long prompt of a lower class must not stop it
	Middle: {fill: 0.9, mustFit: true, prefillSeconds: 2},
	Last:   {fill: 0.8, mustFit: true, prefillSeconds: 0.2},
}

// anyQueue lets a request wait inside an engine, however full the engine is. Only Engine.Slots and a memory that
// FailsWhenFull still limit it.
var anyQueue = limits{fill: 1, queued: math.Inf(1), prefillSeconds: math.Inf(1)}

func (r Priority) limits() *limits { return &limitsOf[min(r, Last)] }

// LeavesHeadroom reports whether requests of this priority must keep capacity free for higher priorities.
func (r Priority) LeavesHeadroom() bool { return r.limits().fill < 1 }

// Pacing is what lower priorities may still add to an engine that runs the streams of a higher priority. Package
// kvca/router/queue/pace calculates it. The zero value limits nothing.
type Pacing struct {
	// Below is the priority of those streams. Only lower priorities, which have greater values, are limited.
	Below Priority
	// Prefill and Sequences may be negative or infinite. A request of any size fits while both are above 0.
	Prefill, Sequences float64
}

// fits returns how many requests with need n the pacing allows.
func (p *Pacing) fits(n Need) float64 {
	if p.Below == 0 || n.Priority <= p.Below {
		return math.Inf(1)
	}
	return math.Ceil(min(p.Prefill/float64(max(n.Prefill, 1)), p.Sequences/float64(max(n.Sequences, 1))))
}

// Fits returns how many more requests with need n fit on the engine, and the resource that allows the fewest. An engine
// without any request of the gateway accepts at least one, whatever its metrics say, unless Pacing keeps it empty.
func (e *Engine) Fits(n Need) (requests int, scarcest Resource) {
	if n.NeedsNoRoom() {
		return e.fits(n, &anyQueue)
	}
	return e.fits(n, n.Priority.limits())
}

// FitsQueued is Fits for a request that could run elsewhere, but is better off in this engine's own queue, because it
// has saved bytes less to prefill here. A request that has to leave headroom may exceed only the limit on prefill, by
// twice that saving. A request that MayJoinAnyQueue gets the limits anyQueue.
func (e *Engine) FitsQueued(n Need, saved int64) int {
	l := *n.Priority.limits()
	switch {
	case n.Priority.LeavesHeadroom():
		l.prefillSeconds += 2 * float64(max(saved, 0)) / e.PrefillRate
	case n.MayJoinAnyQueue():
		l = anyQueue
		n.Priority = Alone // learned slots don't limit this priority
	default:
		l = limitsOf[First]
		l.queued = queuedMemory
	}
	requests, _ := e.fits(n, &l)
	return requests
}

func (e *Engine) fits(n Need, l *limits) (requests int, scarcest Resource) {
	least, scarcest := e.fitsPrefill(n, l), Prefill
	if fits := e.fitsMemory(n, l); fits <= least && e.Memory > 0 {
		least, scarcest = fits, Memory
	}
	if fits := e.fitsSlots(n); fits <= least && !math.IsInf(fits, 1) {
		least, scarcest = fits, Slots
	}
	if e.Sequences == 0 {
		least = max(least, 1)
	}
	if fits := e.Pacing.fits(n); max(fits, 0) <= max(least, 0) && !math.IsInf(fits, 1) {
		least, scarcest = fits, TimePerToken
	}
	return int(min(max(least, 0), maxFits)), scarcest
}

// fitsMemory returns how many requests the memory allows. The headroom is a fraction of the memory without the shared
// prefixes. With long shared documents, a fraction of the whole memory could take half of what is left for a batch's
// requests.
func (e *Engine) fitsMemory(n Need, l *limits) float64 {
	memory := float64(e.Memory)
	if e.FailsWhenFull {
		// Admit one request at a time. The backend's owner checks only the number of requests, and another node's
		// request may be larger than this one.
		free := min(l.fill, safeFill)*memory - float64(e.Prompts+e.Answers)
		return min(math.Floor(free/float64(max(n.Prompt+n.Answer, 1))), 1)
	}
	shared := float64(min(e.Shared, e.Memory/2))
	free := (l.fill+l.queued)*memory + (1-l.fill)*shared - e.foreignMemory()
	if !l.mustFit {
		return math.Ceil((free - e.memoryInUse()) / max(e.truePrompt(n), 1))
	}
	size := min(max(e.trueMemory(n), 1), (l.fill-nearlyEmpty)*memory)
	return math.Floor((free - e.bookedMemory()) / size)
}

// bookedMemory returns what the gateway's requests will take once their responses have grown.
func (e *Engine) bookedMemory() float64 {
	prompts, answers := e.gauge.ofEngine(e)
	return max(e.gauge.scale(prompts+answers), e.gauge.inUse(prompts))
}

// fitsPrefill returns how many requests the limit on pending prefill allows. It allows one prompt for each
// data-parallel rank, however long that prompt is. For requests that need not fit, the limit applies only if the engine
// reports a queue, because the engine may compute prompts faster than estimated.
func (e *Engine) fitsPrefill(n Need, l *limits) float64 {
	if !l.mustFit && !e.hasQueue {
		return math.Inf(1)
	}
	size := float64(max(n.Prefill, 1))
	free := l.prefillSeconds*e.rateFor(l) + float64(max(e.Replicas-1, 0))*size - float64(e.Prefill)
	return math.Ceil(free / size)
}

// WantsSplit reports whether a request should use disaggregated prefill, whatever the KV transfer costs. That is true
// of a low-priority request with a mostly uncached prompt, for which it would have to wait here. The limit on prefill
// keeps this engine's queue so short that routing by cost alone would leave the prefill engines idle.
func (e *Engine) WantsSplit(n Need) bool {
	return n.Priority.LeavesHeadroom() && n.isMostlyNew() && e.fitsPrefill(n, n.Priority.limits()) <= 0
}

// SplitSavesMemory reports whether a request that takes the last of this engine's memory should use disaggregated
// prefill. Computing its prompt here would stall all running sequences, which hold their memory meanwhile.
// Disaggregation delays only this request, by the time of a prefill of delay bytes. The priority First is never delayed
// for the sake of other requests.
func (e *Engine) SplitSavesMemory(n Need, delay float64) bool {
	return n.Priority != First && e.Memory > 0 && e.fitsMemory(n, n.Priority.limits()) <= 1 && delay < float64(e.Sequences*n.Prefill)
}

// rateFor returns the prefill speed for requests with the given limits. Only requests that must fit are throttled by
// PrefillRate, so only they test it. For other requests it may be far too high, which would end their prefill timers
// early and mislead routing.
func (e *Engine) rateFor(l *limits) float64 {
	if l.mustFit {
		return e.PrefillRate
	}
	return e.RateByAnswers()
}

// RateByAnswers returns the prefill speed that was measured from the first tokens of the model's responses. Package
// kvca/router/estimate owns that estimate, and the search for PrefillRate starts from it.
func (e *Engine) RateByAnswers() float64 { return cmp.Or(e.modelRate, e.PrefillRate) }

// ProvenRate is the low estimate of the prefill speed: the rate at which the engine has recently been given prefill. It
// is between PrefillRate/maxLead and PrefillRate.
func (e *Engine) ProvenRate() float64 {
	return min(max(e.throughput, e.PrefillRate/maxLead), e.PrefillRate)
}

// PrefillTime estimates when a prompt of priority r will have been computed. own is its own prefill, and all includes
// the prefill ahead of it. The result is at most an hour.
func (e *Engine) PrefillTime(r Priority, own, all int64) time.Duration {
	return duration(float64(max(own*int64(max(e.Replicas, 1)), all)) / e.rateFor(r.limits()))
}

// Deadline returns the time after which a request counts in Reading.Late. prefillEnd is when its prefill should end,
// and tokens is the length of its first output. ok is false if that output is so long that its time says little about
// the prefill.
func (e *Engine) Deadline(prefillEnd time.Duration, tokens float64) (at time.Duration, ok bool) {
	const (
		margin     = 500 * time.Millisecond
		slowStep   = 200 * time.Millisecond
		mostTokens = 64
	)
	return prefillEnd + e.quickest + margin + time.Duration(tokens*float64(slowStep)), tokens <= mostTokens
}

// fitsSlots returns how many requests the slots allow. It is infinite if nothing limits the sequences.
func (e *Engine) fitsSlots(n Need) float64 {
	slots, taken, size := e.allowedSlots(n.Priority), e.takenSlots(), float64(max(n.Sequences, 1))
	if !n.Priority.LeavesHeadroom() {
		return math.Ceil((slots - taken) / size)
	}
	counted := max(min(size, (1-nearlyEmpty)*slots), 1)
	fits := math.Floor((slots - taken) / counted)
	if e.BorrowsSlots {
		fits = max(fits, 1)
	}
	if e.untold.next > 0 {
		return min(fits, math.Ceil((e.untold.next-taken)/size))
	}
	return fits
}

func (e *Engine) allowedSlots(r Priority) float64 {
	if e.Slots > 0 {
		return min(e.untold.allowed(r), math.Floor(r.limits().fill*float64(e.Slots)))
	}
	return e.untold.allowed(r)
}

func (e *Engine) takenSlots() float64 { return float64(e.Sequences + e.foreignSequences()) }

// SpareSlots returns how many slots are left for the need's priority. The number is negative if the headroom is in use,
// and 0 if the slots are unknown. couldBorrow says that the request fits only if it takes a part of the headroom.
func (e *Engine) SpareSlots(n Need) (spare int64, couldBorrow bool) {
	if e.KnownSlots() == 0 {
		return 0, false
	}
	spare = int64(e.allowedSlots(n.Priority) - e.takenSlots())
	return spare, 0 < spare && spare < n.Sequences && int64(e.takenSlots())+n.Sequences <= e.KnownSlots()
}

// KnownSlots returns how many sequences the engine runs at once, as reported or as learned from its queue. It is 0 if
// that is unknown.
func (e *Engine) KnownSlots() int64 { return cmp.Or(e.Slots, e.untold.ceiling) }

func (e *Engine) foreignSequences() int64 {
	return min(e.Foreign, e.Orphans+int64(maxForeign*float64(e.KnownSlots())))
}

func (e *Engine) foreignMemory() float64 {
	ofOrphans := e.gauge.foreign * float64(e.Orphans) / float64(max(e.Foreign, 1))
	return min(e.gauge.foreign, ofOrphans+maxForeign*float64(e.Memory))
}

// UsedMemory returns the fraction of the memory that is in use or booked for prompts. It may exceed 1, and is 0 if the
// size is unknown.
func (e *Engine) UsedMemory() float64 {
	if e.Memory == 0 {
		return 0
	}
	return (e.memoryInUse() + e.gauge.foreign) / float64(e.Memory)
}

// Add counts a request that is about to be booked.
func (e *Engine) Add(n Need) {
	e.AddMemory(n, 1)
	e.Prefill += n.Prefill
	e.Sequences += max(n.Sequences, 1)
	if n.Priority > e.Pacing.Below {
		e.Pacing.Prefill -= float64(n.Prefill)
		e.Pacing.Sequences -= float64(max(n.Sequences, 1))
	}
}

// AddMemory adds the memory of a number of requests with need n.
func (e *Engine) AddMemory(n Need, requests int64) {
	e.Prompts += requests * n.Prompt
	e.Answers += requests * n.Answer
	e.Windows.Add(n.Windows(), requests)
}

// NeedOf estimates the need of a single prompt by its length alone, as if nothing of it were cached.
func (e *Engine) NeedOf(prompt Length, p Priority) Need {
	return Need{Prompt: int64(prompt) + e.Overhead, Length: prompt, Prefill: int64(prompt), Priority: p}
}

// MeanNeed returns the need of a new request that is like the mean of the running ones. requests is their number, above
// 0.
func (e *Engine) MeanNeed(requests int64, p Priority) Need {
	length := Length(max(e.Prompts-e.Sequences*e.Overhead, 0) / requests)
	return Need{Prompt: e.Prompts / requests, Answer: e.Answers / requests, Length: length, Prefill: int64(length), Priority: p}
}

// pendingMemory is the part of Prompts that the engine may not have allocated yet, because it has not computed those
// tokens.
func (e *Engine) pendingMemory() int64 { return e.Prefill + e.PendingSequences*e.Overhead }

// OverheadMemory returns the memory that all running sequences take beyond their lengths, in states, windows and partly
// empty blocks.
func (e *Engine) OverheadMemory() float64 {
	prompts, answers := e.gauge.withWindows(0, 0, e.Windows)
	return float64(e.Sequences*e.Overhead + prompts + answers)
}

// StartsAtOnce reports whether a request would find memory for its prompt, a free slot, and no long queue of other
// prompts.
func (e *Engine) StartsAtOnce(n Need) bool {
	const longQueue = 2 * time.Second
	hasMemory := e.Memory == 0 || e.UsedMemory()+e.truePrompt(n)/float64(e.Memory) < 1
	hasSlot := e.KnownSlots() == 0 || e.takenSlots() < float64(e.KnownSlots())
	return hasMemory && hasSlot && e.PrefillTime(Last, 0, e.Prefill) < longQueue
}

// MemoryOrUsual returns Memory, or a usual size if that is unknown.
func (e *Engine) MemoryOrUsual() float64 { return float64(cmp.Or(e.Memory, usualMemory)) }

// WrittenAnswers returns how much of Answers has already been generated. Without a memory gauge, it assumes half.
func (e *Engine) WrittenAnswers() float64 {
	if e.gauge.prompts == 0 {
		return float64(e.Answers) / 2
	}
	prompts, answers := e.gauge.ofEngine(e)
	written := e.gauge.inUse(prompts)/e.gauge.scale(1) - float64(prompts)
	if answers > e.Answers { // the difference is their sliding windows
		written *= float64(e.Answers) / float64(answers)
	}
	return written
}

const (
	// Units is the Share of a request that takes a whole engine.
	Units = 10_000
	// usualMemory replaces an unknown Memory in a Share. It is 128,000 tokens.
	usualMemory = 512_000
	// scarceFill is the fraction of the memory or the slots from which a reading counts that resource as having run out.
	scarceFill = 0.8
)

// lacking returns the resource that has run out at a reading, or "". Prefill is checked last, because prompts are also
// pending while they wait for a slot or for memory.
func (e *Engine) lacking(r *Reading) Resource {
	switch {
	case e.Slots > 0 && float64(e.Sequences) >= scarceFill*float64(e.Slots):
		return Slots
	case e.untold.ceiling > 0 && float64(r.Running) >= scarceFill*float64(e.untold.ceiling):
		return Slots
	case e.Memory > 0 && e.bookedMemory() >= scarceFill*float64(e.Memory):
		return Memory
	case e.Prefill > 0:
		return Prefill
	}
	return ""
}

// Share returns a request's part of the engine's scarce resource, from 1 to Units. If no resource is scarce, it returns
// the larger of the request's parts of the memory and of the slots, as in dominant resource fairness. seconds is how
// long the request runs, or 0 if that is unknown.
func (e *Engine) Share(held Need, seconds float64) int {
	memory, sequences := e.trueMemory(held), max(held.Sequences, 1)
	switch {
	case e.scarce == Prefill && seconds > 0:
		return max(unitsOf(float64(held.Prefill)/e.ProvenRate()/seconds), 1)
	case e.scarce == Memory && e.Memory > 0:
		sequences = 0
	case e.scarce == Slots && e.KnownSlots() > 0:
		memory = 0
	}
	return max(e.units(memory, sequences), 1)
}

// trueMemory returns the memory that the engine really takes for a request's prompt and response.
func (e *Engine) trueMemory(n Need) float64 {
	prompt, answer := e.gauge.ofNeed(n)
	return e.gauge.scale(prompt + answer)
}

// truePrompt is trueMemory for the prompt alone.
func (e *Engine) truePrompt(n Need) float64 {
	n.Answer = 0
	return e.trueMemory(n)
}

// memoryInUse is what the gateway's requests take now.
func (e *Engine) memoryInUse() float64 {
	prompts, _ := e.gauge.ofEngine(e)
	return e.gauge.inUse(prompts)
}

// Used returns how much of the memory or of the slots is in use, whichever is more, from 0 to Units.
func (e *Engine) Used() int {
	return e.units(e.bookedMemory()+e.foreignMemory(), e.Sequences+e.foreignSequences())
}

func (e *Engine) units(memory float64, sequences int64) int {
	part, slots := 0.0, e.KnownSlots()
	if slots > 0 {
		part = float64(sequences) / float64(slots)
	}
	if e.Memory > 0 || slots == 0 {
		part = max(part, memory/e.MemoryOrUsual())
	}
	return unitsOf(part)
}

func unitsOf(part float64) int { return int(math.Round(Units * min(part, 1))) }
