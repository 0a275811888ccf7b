package room

import (
	"cmp"
	"time"

	"kvca/internal/heuristic"
	"kvca/state/average"
)

// Reading is what an engine has shown at one moment, usually by its metrics.
type Reading struct {
	// At is the time, on any clock that the calls of one Learner share.
	At time.Duration
	// Booked is all prefill that the nodes have ever booked on the engine. It may wrap around.
	Booked int64

	// HasGauges says that the next five fields are set.
	HasGauges bool
	// Usage is the part of its memory that is in use, 0 if that is unknown.
	Usage float64
	// Running and Waiting count sequences, foreign ones included.
	Running, Waiting int64
	// LongestPrompt is the part of its memory that the longest of its recent prompts takes, 0 if that is unknown.
	LongestPrompt float64
	// PromptsFillSteps says that its counters show prefill as what the waiting sequences wait for.
	PromptsFillSteps bool

	// Computed is the prefill that it has ended since the last reading, if it HasCounter.
	Computed   int64
	HasCounter bool

	// Late is how many requests of the gateway have had no output by their Engine.Deadline. Only an engine without gauges needs it.
	Late int64
}

// ownWaiting is how many sequences would wait if the foreign ones came last.
func (r *Reading) ownWaiting(e *Engine) int64 { return max(r.Waiting-e.Foreign, 0) }

// lacksMemoryFor reports whether one more sequence would fill the memory. It takes that part of it, and no less than the running ones do.
func (r *Reading) lacksMemoryFor(part float64) bool {
	const fullUsage = 0.95
	return r.Usage+max(part, r.Usage/float64(max(r.Running, 1))) > fullUsage
}

// Learner keeps what the readings of one engine have shown. The zero value knows nothing.
type Learner struct {
	gauge    gauge
	speed    prefillSpeed
	slots    slotSearch
	scarcity scarcity
	hasQueue bool
}

// Complete adds what is learned to an engine whose other fields are set. Its PrefillRate stays until readings have moved it.
func (l *Learner) Complete(e *Engine, now time.Duration) {
	e.gauge = l.gauge
	e.untold = l.slots.slotBounds // what probing has shown of the slots of an engine that does not tell them
	e.scarce = l.scarcity.scarce
	e.throughput = l.speed.booked.lastingRate.Or(0)
	e.quickest = l.speed.quickest
	e.hasQueue = l.hasQueue
	e.modelRate = e.PrefillRate // the speed by the model's answers, before this engine's own replaces it
	if heuristic.Uses("prefill-speed-search") {
		e.PrefillRate = cmp.Or(l.speed.rate, e.PrefillRate)
	}
	if heuristic.Uses("engine-backlog") {
		e.Prefill = max(e.Prefill, int64((l.speed.busyUntil-now).Seconds()*e.PrefillRate))
	}
}

// Read learns from a reading, of which it expects about one a second. e is the engine at that moment, before Complete. The
// result says that the engine has computed all prompts that are booked on it.
func (l *Learner) Read(e *Engine, r *Reading) (isPrefillOver bool) {
	l.hasQueue = r.ownWaiting(e) > 0
	l.gauge.read(e, r)
	l.slots.read(e, r)
	complete := *e
	l.Complete(&complete, r.At)
	lacking := complete.lacking(r)
	l.scarcity.add(lacking)
	return l.speed.read(e, r, r.HasGauges && !r.PromptsFillSteps && (lacking == Slots || r.lacksMemoryFor(0)))
}

// ReadSlots is Read for a gateway that books no room, and so learns only the slots. Of e it needs Slots, Replicas, Sequences,
// Foreign, Prefill and PrefillRate.
func (l *Learner) ReadSlots(e *Engine, r *Reading) { l.slots.read(e, r) }

// LearnedSlots returns how many sequences the engine ran beside its last lasting queue, or 0. The number ends once clearly more run,
// or within about two busy minutes without a queue: routing by too low a number would never show that more can run.
func (l *Learner) LearnedSlots() int64 { return l.slots.ceiling }

// AddBooking counts a request that this node has booked with so much prefill. isTimed says that a timer may end that prefill.
func (l *Learner) AddBooking(d *Size, prefill int64, isTimed bool) {
	l.speed.mix.add(d, prefill, isTimed)
	if d.Priority.LeavesHeadroom() {
		l.slots.setRequestTime(d.Forecast.Seconds)
	}
}

// AddOutput counts a request whose first output has come so long after its booking.
func (l *Learner) AddOutput(after time.Duration) {
	l.speed.quickest = max(min(cmp.Or(l.speed.quickest, after), after), 1)
}

// scarcity finds the resource that has run out at most of an engine's recent readings.
type scarcity struct {
	scarce Resource // "" if there is none
	// chances has how often each of scarceResources has run out.
	chances [len(scarceResources)]average.Mean
}

var (
	scarceResources = [...]Resource{Memory, Slots, Prefill}
	scarcityKind    = average.Kind{Memory: 5, Max: 1}
)

// add takes the resource that has run out at one reading, or "".
func (s *scarcity) add(lacking Resource) {
	const mostly = 0.5
	s.scarce = ""
	for i, resource := range scarceResources {
		s.chances[i].AddChance(scarcityKind, resource == lacking)
		if s.chances[i].Or(0) > mostly {
			s.scarce = resource
		}
	}
}

const (
	// gaugeNoise is the part of the memory that is added to both sides of the ratio, so that a nearly empty engine teaches little.
	gaugeNoise = 0.02
	// ratioFade is the part of the way back to 1 that the ratio goes with each reading, as far as that reading allows.
	ratioFade = 0.05
	// The ratio stays between 1/maxRatio and maxRatio.
	maxRatio = 16.0
)

// gauge corrects the booked memory by the engine's reports of the memory in use. The zero value corrects nothing.
//
// A report does not tell how much of the answers is written. So it only bounds the ratio of true to booked memory: the
// requests have their prompts at least, and their booked answers at most. The ratio moves as little as those bounds demand.
type gauge struct {
	// ratio is above 1 for large pictures and for long answers. It is below 1 for a prefix that several nodes have counted.
	// 0 stands for 1.
	ratio float64
	// windowFactor is the memory of all sliding windows for each byte within one. The ratio corrects what that leaves unexplained.
	windowFactor float64
	// written is the memory of the answers at the last reading, when so many prompts were booked.
	written float64
	prompts int64
	// foreign is the memory of the requests that bypass the gateway.
	foreign float64
}

// read takes a reading of an engine.
func (g *gauge) read(e *Engine, r *Reading) {
	if !(r.Usage > 0) || e.Memory == 0 {
		*g = gauge{ratio: g.fadedRatio(), windowFactor: g.windowFactor}
		return
	}
	used := min(r.Usage, 1) * float64(e.Memory)
	// Waiting requests have no memory yet, and a pending prompt may get its memory only as it is computed.
	runningPart := float64(r.Running) / float64(max(r.Running+r.Waiting, e.Sequences, 1))
	computedPart := max(min(runningPart, float64(e.Prompts-e.pendingMemory())/float64(max(e.Prompts, 1))), 0)

	prompts, answers := g.ofEngine(e)
	g.foreign = 0
	if e.Foreign > 0 {
		ownPart := float64(e.Sequences) / float64(e.Sequences+e.Foreign)
		g.foreign = max(used-min(max(ownPart*used, g.scale(prompts)), g.scale(prompts+answers)), 0)
		used -= g.foreign
	}
	g.readWindows(e, used, computedPart)
	prompts, answers = g.ofEngine(e)
	computed, noise := computedPart*float64(prompts), gaugeNoise*float64(e.Memory)
	least := (used + noise) / (float64(prompts+answers) + noise)
	most := (used + noise) / (computed + noise)
	g.ratio = min(max(min(g.fadedRatio(), most), least, 1/maxRatio), maxRatio)

	g.prompts = prompts
	if r.Waiting == 0 {
		computed = float64(prompts)
	}
	g.written = max(used-g.ratio*computed, 0)
}

// fadedRatio returns the ratio after one step back towards 1.
func (g *gauge) fadedRatio() float64 {
	if !heuristic.Uses("memory-ratio-decay") {
		return g.scale(1)
	}
	return 1 + (1-ratioFade)*(g.scale(1)-1)
}

// scale returns the memory that the engine takes for so much booked memory.
func (g *gauge) scale(booked int64) float64 { return cmp.Or(g.ratio, 1) * float64(booked) }

// inUse returns the memory of so many booked prompts, and of what their answers had at the last reading. That shrinks as requests end.
func (g *gauge) inUse(prompts int64) float64 {
	return g.scale(prompts) + g.written*min(float64(prompts)/float64(max(g.prompts, 1)), 1)
}

// BusyStepTokens is the mean prefill of a step from which its token budget may be what requests wait
// for. It is half of vLLM's least default for --max-num-batched-tokens.
const BusyStepTokens = 1024

// Progress is what vLLM's metrics show between two readings, in tokens.
type Progress struct {
	// Prefill counts the uncached tokens of the prompts that were completed.
	Prefill float64
	// Generated counts the tokens of answers, and FirstTokens the answers that have begun. An embedding counts only in FirstTokens.
	Generated, FirstTokens float64
	// CacheGrowth is by how much the cache in use has grown. An unfinished prompt shows only here.
	CacheGrowth float64
}

// PromptsFillSteps reports whether the steps had more than BusyStepTokens of prefill each. A step generates about one token
// for each running sequence: 20 tokens for 4 sequences are 5 steps, which 10,000 tokens of prefill fill. First tokens count no steps,
// since any number of prompts may end in one step without ever showing as running.
func (p Progress) PromptsFillSteps(running float64) bool {
	prefill := max(p.Prefill, p.CacheGrowth-p.Generated)
	return prefill*running > BusyStepTokens*max(p.Generated-p.FirstTokens, 0)
}
