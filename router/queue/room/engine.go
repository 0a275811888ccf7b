package room

import (
	"cmp"
	"math"
	"time"

	"kvca/internal/heuristic"
)

// Engine is the state of one engine, with the requests of all nodes.
type Engine struct {
	// Memory is the size of its KV memory, 0 if that is unknown.
	Memory int64
	// Overhead is Layout.Overhead: the memory that each sequence takes beyond its length.
	Overhead int64
	// FailsWhenFull says that requests which outgrow the memory fail, where other engines keep them waiting.
	FailsWhenFull bool
	// Slots is how many sequences it says that it runs at once, 0 if it does not say.
	Slots int64
	// BorrowsSlots lets one request take slots of the headroom, since other engines leave as many free. See SpareSlots.
	BorrowsSlots bool
	// HasWindows says that some layers keep only the end of each sequence, and that needs leave their memory out. See windows.go.
	HasWindows bool
	// HasMeasuredRate says that the PrefillRate which is passed to Learner.Complete comes from answers, and is no default.
	HasMeasuredRate bool
	// Replicas is the number of its data-parallel ranks, each of which computes prompts of its own. 0 stands for one.
	Replicas int

	// Prompts and Answers are the memory of its requests' needs. Shared is the part of Prompts that many conversations begin with.
	Prompts, Answers, Shared int64
	// Windows has the sums of their Need.Windows, if it HasWindows.
	Windows Windows
	// Prefill is the length that it has yet to compute, of so many PendingSequences.
	Prefill, PendingSequences int64
	// Sequences counts those of the gateway's requests, and Foreign those of requests that bypass the gateway.
	Sequences, Foreign int64
	// Orphans is the part of Foreign that a node has sent which has since fallen silent. Those have had their turn, so they count in full.
	Orphans int64
	Pacing  Pacing

	// Learner.Complete sets the rest.

	// PrefillRate is how much prefill it is believed to compute in a second, above 0.
	PrefillRate float64
	modelRate   float64       // the same by the model's answers, as it was passed to Complete
	gauge       gauge         // corrects booked memory to what the engine reports
	untold      slotBounds    // what its queue has shown of its slots; ceiling is their learned number
	scarce      Resource      // the resource that has run out at most recent readings, or ""
	throughput  float64       // the prefill that it has got of late, in a second
	quickest    time.Duration // the least time from a booking to its first output
	hasQueue    bool          // at its last reading
}

// OnlyFailingMemory returns the engine with no bound but a memory that FailsWhenFull.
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
	// TimePerToken is that of a higher priority's streams; see Pacing.
	TimePerToken Resource = "time_per_token"
)

const (
	// maxFits bounds Fits, and so the requests that are on their way to one engine at a time.
	maxFits = 256
	// nearlyEmpty is the part of its memory or its slots up to which an engine takes a request of any size. Earlier classes
	// may never leave it quite empty.
	nearlyEmpty = 0.2
	// maxForeign is the part of the memory or the slots that requests past the gateway count as at most. They wait for no
	// turn, so the gateway's own requests would else never get one.
	maxForeign = 0.5
	// safeFill is how far an engine that FailsWhenFull is filled. Tokens are estimated from bytes.
	safeFill = 0.97
	// queuedMemory is limits.queued for FitsQueued.
	queuedMemory = 0.5
)

// limits is how far the requests of one priority may fill an engine.
type limits struct {
	// fill is the part of the memory and of the slots.
	fill float64
	// mustFit keeps a request out until there is room for all of it, with the answers that will grow.
	mustFit bool
	// queued is how much may wait inside the engine beyond that, as a part of the memory.
	queued float64
	// prefillSeconds is the pending prefill from which they wait.
	prefillSeconds float64
}

// limitsOf has the limits of each priority. A request is Alone without another tenant or end user, and Equal if all others have its
// class. Among several classes it is First, Middle or Last.
var limitsOf = [...]limits{
	Alone:  {fill: 1, prefillSeconds: 4},
	Equal:  {fill: 1, mustFit: true, prefillSeconds: 0.25}, // a tenant also pays for a wait inside the engine
	First:  {fill: 1, prefillSeconds: 30},                  // one long prompt of a later class must not stop it
	Middle: {fill: 0.9, mustFit: true, prefillSeconds: 2},
	Last:   {fill: 0.8, mustFit: true, prefillSeconds: 0.2},
}

// anyQueue lets a request wait inside an engine, however full that is. Only told slots and a memory that FailsWhenFull still bound it.
var anyQueue = limits{fill: 1, queued: math.Inf(1), prefillSeconds: math.Inf(1)}

func (r Priority) limits() *limits { return &limitsOf[min(r, Last)] }

// LeavesHeadroom reports whether there are higher priorities, for which requests of that priority keep room free.
func (r Priority) LeavesHeadroom() bool { return r.limits().fill < 1 }

// Pacing is what lower priorities may add to an engine beside the streams of a higher one, as package kvca/router/queue/pace finds
// it. The zero value limits nothing.
type Pacing struct {
	// Below is the priority of those streams.
	Below Priority
	// Prefill and Sequences may be negative or infinite. A request of any size fits while both are above 0.
	Prefill, Sequences float64
}

// fits returns how many requests with that need the pacing allows. A greater value is a lower priority, and only priorities lower than
// Below are paced.
func (p *Pacing) fits(n Need) float64 {
	if p.Below == 0 || n.Priority <= p.Below {
		return math.Inf(1)
	}
	return math.Ceil(min(p.Prefill/float64(max(n.Prefill, 1)), p.Sequences/float64(max(n.Sequences, 1))))
}

// Fits returns how many more requests with that need the engine has room for, and the resource that allows the fewest. An
// engine without a request of the gateway has room for one at least, whatever its metrics say, unless Pacing keeps it empty.
func (e *Engine) Fits(n Need) (requests int, scarcest Resource) {
	if n.NeedsNoRoom() {
		return e.fits(n, &anyQueue)
	}
	return e.fits(n, n.Priority.limits())
}

// FitsQueued is Fits for a request that could run elsewhere, but is better off in this engine's own queue, since it has
// so much less prefill here. A request that has to leave headroom may only exceed the bound on prefill, by twice that saving.
// One that MayJoinAnyQueue is bound only by the slots that the engine tells, and by a memory that FailsWhenFull.
func (e *Engine) FitsQueued(n Need, saved int64) int {
	l := *n.Priority.limits()
	switch {
	case n.Priority.LeavesHeadroom():
		l.prefillSeconds += 2 * float64(max(saved, 0)) / e.PrefillRate
	case n.MayJoinAnyQueue():
		l = anyQueue
		n.Priority = Alone // which learned slots do not bound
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

// fitsMemory leaves a part of the memory beside the shared prefixes as headroom, since those stay while requests come and go.
// Behind long documents, a part of the whole memory would take half of the room for a batch's requests.
func (e *Engine) fitsMemory(n Need, l *limits) float64 {
	memory := float64(e.Memory)
	if e.FailsWhenFull {
		// One at a time: the backend's owner counts requests, and another node's may be larger than this one.
		free := min(l.fill, safeFill)*memory - float64(e.Prompts+e.Answers)
		return min(math.Floor(free/float64(max(n.Prompt+n.Answer, 1))), 1)
	}
	shared := float64(min(e.Shared, e.Memory/2))
	free := (l.fill+l.queued)*memory + (1-l.fill)*shared - e.foreignMemory()
	if !l.mustFit {
		return math.Ceil((free - e.memoryInUse()) / max(e.truePrompt(n), 1))
	}
	size := max(e.trueMemory(n), 1)
	return math.Floor((free - e.bookedMemory()) / min(size, (l.fill-nearlyEmpty)*memory))
}

// bookedMemory is what the gateway's requests will take as their answers grow.
func (e *Engine) bookedMemory() float64 {
	prompts, answers := e.gauge.ofEngine(e)
	return max(e.gauge.scale(prompts+answers), e.gauge.inUse(prompts))
}

// fitsPrefill allows one prompt for each data-parallel rank, however long. Where no other tenant's turn is at stake, the
// engine must confirm that it is behind.
func (e *Engine) fitsPrefill(n Need, l *limits) float64 {
	if !l.mustFit && !e.hasQueue {
		return math.Inf(1)
	}
	size := float64(max(n.Prefill, 1))
	free := l.prefillSeconds*e.rateFor(l) + float64(max(e.Replicas-1, 0))*size - float64(e.Prefill)
	return math.Ceil(free / size)
}

// WantsSplit reports whether a request should leave its prompt to a prefill engine, whatever the transfer costs. That is a request
// of a lower priority, with a mostly uncached prompt for which it would have to wait here. The bound on prefill keeps this
// engine's queue so short that the cost alone would leave the prefill engines idle.
func (e *Engine) WantsSplit(n Need) bool {
	return n.Priority.LeavesHeadroom() && n.isMostlyNew() && e.fitsPrefill(n, n.Priority.limits()) <= 0
}

// SplitSavesMemory reports whether a request takes the last of this engine's memory, and leaves more to those behind it if it is split.
// Its prompt would stall all sequences here. A split makes only this one wait, for as long as a prefill of delay bytes takes.
// The highest of several priorities waits for no other.
func (e *Engine) SplitSavesMemory(n Need, delay float64) bool {
	return n.Priority != First && e.Memory > 0 && e.fitsMemory(n, n.Priority.limits()) <= 1 && delay < float64(e.Sequences*n.Prefill)
}

// rateFor returns the speed for requests with those limits. PrefillRate is tested only by the requests that it holds back. For the
// others it may be far too high, and the cost of routing reads their timers too.
func (e *Engine) rateFor(l *limits) float64 {
	if l.mustFit {
		return e.PrefillRate
	}
	return e.RateByAnswers()
}

// RateByAnswers is PrefillRate as the first tokens of the model's answers have shown it.
func (e *Engine) RateByAnswers() float64 { return cmp.Or(e.modelRate, e.PrefillRate) }

// ProvenRate is PrefillRate without the lead that its search has over the booked prefill. It errs low.
func (e *Engine) ProvenRate() float64 {
	if !heuristic.Uses("proven-prefill-speed") {
		return e.PrefillRate
	}
	return min(max(e.throughput, e.PrefillRate/maxLead), e.PrefillRate)
}

// PrefillTime returns how long the engine takes for a prompt of that priority with so much prefill, behind so much in all. The result is an
// hour at most.
func (e *Engine) PrefillTime(r Priority, own, all int64) time.Duration {
	return duration(float64(max(own*int64(max(e.Replicas, 1)), all)) / e.rateFor(r.limits()))
}

// Deadline returns when a request is Reading.Late, if its prefill should end at a time and its first output has so many
// tokens. ok is false if it never is, since the time of a long answer says little of its prefill.
func (e *Engine) Deadline(prefillEnd time.Duration, tokens float64) (at time.Duration, ok bool) {
	const (
		margin     = 500 * time.Millisecond
		slowStep   = 200 * time.Millisecond
		mostTokens = 64
	)
	return prefillEnd + e.quickest + margin + time.Duration(tokens*float64(slowStep)), tokens <= mostTokens
}

// fitsSlots is infinite if nothing bounds the sequences.
func (e *Engine) fitsSlots(n Need) float64 {
	slots, taken, size := e.allowedSlots(n.Priority), e.takenSlots(), float64(max(n.Sequences, 1))
	if !n.Priority.LeavesHeadroom() {
		return math.Ceil((slots - taken) / size)
	}
	fits := math.Floor((slots - taken) / max(min(size, (1-nearlyEmpty)*slots), 1))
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

// SpareSlots returns how many slots are left for the need's priority, which is negative if its headroom is in use, and 0 if the slots
// are unknown. couldBorrow says that the request fits only with a part of that headroom.
func (e *Engine) SpareSlots(n Need) (spare int64, couldBorrow bool) {
	if e.KnownSlots() == 0 {
		return 0, false
	}
	spare = int64(e.allowedSlots(n.Priority) - e.takenSlots())
	return spare, 0 < spare && spare < n.Sequences && int64(e.takenSlots())+n.Sequences <= e.KnownSlots()
}

// KnownSlots returns how many sequences the engine runs at once, as it says or as its queue has shown. 0 is unknown.
func (e *Engine) KnownSlots() int64 { return cmp.Or(e.Slots, e.untold.ceiling) }

func (e *Engine) foreignSequences() int64 {
	return min(e.Foreign, e.Orphans+int64(maxForeign*float64(e.KnownSlots())))
}

func (e *Engine) foreignMemory() float64 {
	ofOrphans := e.gauge.foreign * float64(e.Orphans) / float64(max(e.Foreign, 1))
	return min(e.gauge.foreign, ofOrphans+maxForeign*float64(e.Memory))
}

// UsedMemory returns the part of the memory that is in use or booked for prompts, which may exceed 1. It is 0 if the size is unknown.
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

// AddMemory counts the memory of so many requests with that need.
func (e *Engine) AddMemory(n Need, requests int64) {
	e.Prompts += requests * n.Prompt
	e.Answers += requests * n.Answer
	e.Windows.Add(n.Windows(), requests)
}

// NeedOf estimates the need of a single prompt by its length alone, as if nothing of it were cached.
func (e *Engine) NeedOf(prompt Length, p Priority) Need {
	return Need{Prompt: int64(prompt) + e.Overhead, Length: prompt, Prefill: int64(prompt), Priority: p}
}

// MeanNeed returns the need of a new request like the running ones, which are so many. requests is above 0.
func (e *Engine) MeanNeed(requests int64, p Priority) Need {
	length := Length(max(e.Prompts-e.Sequences*e.Overhead, 0) / requests)
	return Need{Prompt: e.Prompts / requests, Answer: e.Answers / requests, Length: length, Prefill: int64(length), Priority: p}
}

// pendingMemory is the part of Prompts that the engine may not have handed out yet, since it has not computed those tokens.
func (e *Engine) pendingMemory() int64 { return e.Prefill + e.PendingSequences*e.Overhead }

// OverheadMemory returns the memory that all running sequences take beyond their lengths, in states, windows and partly empty blocks.
func (e *Engine) OverheadMemory() float64 {
	prompts, answers := e.gauge.withWindows(0, 0, e.Windows)
	return float64(e.Sequences*e.Overhead + prompts + answers)
}

// StartsAtOnce reports whether a request would find memory for its prompt and a slot, and no long queue of other prompts.
func (e *Engine) StartsAtOnce(n Need) bool {
	const longQueue = 2 * time.Second
	hasMemory := e.Memory == 0 || e.UsedMemory()+e.truePrompt(n)/float64(e.Memory) < 1
	hasSlot := e.KnownSlots() == 0 || e.takenSlots() < float64(e.KnownSlots())
	return hasMemory && hasSlot && e.PrefillTime(Last, 0, e.Prefill) < longQueue
}

// MemoryOrUsual returns Memory, or a usual size if that is unknown.
func (e *Engine) MemoryOrUsual() float64 { return float64(cmp.Or(e.Memory, usualMemory)) }

// WrittenAnswers returns how much of the answers is in memory, at the scale of Answers. Without a gauge it takes them to be half done.
func (e *Engine) WrittenAnswers() float64 {
	if e.gauge.prompts == 0 {
		return float64(e.Answers) / 2
	}
	prompts, answers := e.gauge.ofEngine(e)
	written := e.gauge.inUse(prompts)/e.gauge.scale(1) - float64(prompts)
	if answers > e.Answers { // by their windows
		written *= float64(e.Answers) / float64(answers)
	}
	return written
}

const (
	// Units is the Share of a request that takes a whole engine.
	Units = 10_000
	// usualMemory stands for an unknown one in a Share: 128,000 tokens.
	usualMemory = 512_000
	// scarceFill is the fraction of the memory or the slots from which a reading counts that resource as having run out.
	scarceFill = 0.8
)

// lacking returns the resource that has run out at a reading, or "". Prompts are also pending while they wait for the other two.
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

// Share returns a request's part of the resource that the engine has mostly lacked of late: 1 to Units. If there is none, it is
// the larger of its parts of the memory and of the slots. The request holds that need for so many seconds, 0 if that is unknown.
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

// trueMemory returns what the engine takes for a request's prompt and answer.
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

// Used returns what all of the engine's requests take of the memory or of the slots, whichever is more: 0 to Units.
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
