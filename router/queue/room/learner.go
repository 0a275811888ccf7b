package room

import (
	"cmp"
	"time"

	"kvca/internal/heuristic"
	"kvca/state/average"
)

// Reading is one sample of an engine's state, usually from its metrics.
type Reading struct {
	// At is the time, on any clock that the calls of one Learner share.
	At time.Duration
	// Booked is the total prefill that all nodes have ever booked on the engine. It may wrap around.
	Booked int64

	// HasGauges says that the next five fields are set.
	HasGauges bool
	// Usage is the fraction of the memory that is in use, or 0 if that is unknown.
	Usage float64
	// Running and Waiting count sequences, foreign ones included.
	Running, Waiting int64
	// LongestPrompt is the fraction of the memory that the longest recent prompt takes, or 0 if that is unknown.
	LongestPrompt float64
	// PromptsFillSteps says that the waiting sequences wait for prefill time, and not for slots or memory. See
	// Progress.
	PromptsFillSteps bool

	// Computed is the prefill that the engine has finished since the last reading. It is valid only if HasCounter is
	// true.
	Computed   int64
	HasCounter bool

	// Late is the number of the gateway's requests that have had no output by their Engine.Deadline. It is needed only
	// without gauges.
	Late int64
}

// ownWaiting returns the number of waiting sequences that foreign requests can't account for.
func (r *Reading) ownWaiting(e *Engine) int64 { return max(r.Waiting-e.Foreign, 0) }

// lacksMemoryFor reports whether one more sequence would fill the memory. That sequence is assumed to take the fraction
// part of the memory, or as much as a running sequence if that is more.
func (r *Reading) lacksMemoryFor(part float64) bool {
	const fullUsage = 0.95
	return r.Usage+max(part, r.Usage/float64(max(r.Running, 1))) > fullUsage
}

// Learner has what was learned from the readings of one engine. The zero value has learned nothing.
type Learner struct {
	gauge    gauge
	speed    prefillSpeed
	slots    slotSearch
	scarcity scarcity
	hasQueue bool
	// hasOldQueue is true from InheritLoad until a reading shows no queue. It has no effect after oldUntil.
	hasOldQueue bool
	oldUntil    time.Duration
}

// oldRequestTime is how long the requests from before InheritLoad are assumed to run.
const oldRequestTime = time.Minute

// InheritLoad says that the engine has requests that were neither queued nor booked. Their queue would look like a low
// prefill speed, and their memory like a high ratio. So no such estimate outlasts a reading while they remain.
//
// A reading without a queue does not prove that they are gone, because the metrics may be older than the requests, and
// preemptions can bring the queue back. After such a reading, the speed may still fall only to the model's measured
// speed. A default speed is no such floor, because it may be several times too high.
func (l *Learner) InheritLoad(now time.Duration) {
	l.hasOldQueue = true
	l.oldUntil = now + oldRequestTime
}

// HasInheritedLoad reports whether requests from before InheritLoad may still run.
func (l *Learner) HasInheritedLoad(now time.Duration) bool { return now < l.oldUntil }

// Complete applies what was learned to an engine whose other fields are set. The engine keeps its PrefillRate until
// readings have changed the estimate.
func (l *Learner) Complete(e *Engine, now time.Duration) {
	e.gauge = l.gauge
	e.untold = l.slots.slotBounds
	e.scarce = l.scarcity.scarce
	e.throughput = l.speed.booked.lastingRate.Or(0)
	e.quickest = l.speed.quickest
	e.hasQueue = l.hasQueue
	e.modelRate = e.PrefillRate
	e.PrefillRate = cmp.Or(l.speed.rate, e.PrefillRate)
	if heuristic.Uses("engine-backlog") {
		e.Prefill = max(e.Prefill, int64((l.speed.busyUntil-now).Seconds()*e.PrefillRate))
	}
}

// Read learns from a reading. It expects about one reading per second. e is the engine at that moment, before Complete.
// The result says that the engine has computed all prompts that are booked on it.
func (l *Learner) Read(e *Engine, r *Reading) (isPrefillOver bool) {
	l.hasQueue = r.ownWaiting(e) > 0
	if l.HasInheritedLoad(r.At) {
		l.gauge = gauge{}
		l.speed.uncounted = 0
		if l.hasOldQueue || e.HasMeasuredRate && l.speed.rate < e.PrefillRate {
			l.speed.rate, l.speed.rise = 0, 0
		}
		l.hasOldQueue = l.hasOldQueue && l.hasQueue
	}
	l.gauge.read(e, r)
	l.slots.read(e, r)
	complete := *e
	l.Complete(&complete, r.At)
	lacking := complete.lacking(r)
	l.scarcity.add(lacking)
	return l.speed.read(e, r, r.HasGauges && !r.PromptsFillSteps && (lacking == Slots || r.lacksMemoryFor(0)))
}

// ReadSlots is Read without --max-active auto, where only the slots are learned. It needs the fields Slots, Replicas,
// Sequences, Foreign, Prefill and PrefillRate of e.
func (l *Learner) ReadSlots(e *Engine, r *Reading) { l.slots.read(e, r) }

// LearnedSlots returns how many sequences the engine ran when it last had a lasting queue, or 0. The number is
// forgotten once clearly more sequences run, or after about two busy minutes without a queue. Otherwise routing by too
// low a number would never discover that more can run.
func (l *Learner) LearnedSlots() int64 { return l.slots.ceiling }

// AddBooking counts a request that this node has booked, with its bytes of prefill. isTimed says that a timer may end
// that prefill.
func (l *Learner) AddBooking(d *Size, prefill int64, isTimed bool) {
	l.speed.mix.add(d, prefill, isTimed)
	if d.Priority.LeavesHeadroom() {
		l.slots.setRequestTime(d.Forecast.Seconds)
	}
}

// AddOutput records the time from a request's booking to its first output.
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
	// gaugeNoise is the fraction of the memory that is added to both sides of the ratio, so that a nearly empty engine
	// changes it little.
	gaugeNoise = 0.02
	// ratioFade is the fraction by which the ratio decays towards 1 at each reading, as far as that reading allows.
	ratioFade = 0.05
	// The ratio stays between 1/maxRatio and maxRatio.
	maxRatio = 16.0
)

// gauge corrects the booked memory by the memory use that the engine reports. It does not learn the size of the memory,
// which is Engine.Memory. The zero value corrects nothing.
//
// A reading does not show how much of the responses has been generated, so it only bounds the ratio of true to booked
// memory. For example, 100 kB are booked for prompts and 100 kB for responses, and the engine uses 300 kB. The ratio is
// then between 1.5, if the responses are complete, and 3, if they have just begun. The ratio moves only as far as those
// bounds require.
type gauge struct {
	// ratio is above 1 for large images and for unexpectedly long responses. It is below 1 for a prefix that several
	// nodes have counted. 0 means 1.
	ratio float64
	// windowFactor is the memory of all sliding-window layers for each byte within the window. The ratio corrects what
	// this factor leaves unexplained.
	windowFactor float64
	// written is the memory of the responses at the last reading, and prompts is the booked memory of the prompts at
	// that time.
	written float64
	prompts int64
	// foreign is the memory of the requests that bypass the gateway.
	foreign float64
}

// read updates the correction from a reading.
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

// scale converts booked memory into the memory that the engine really takes.
func (g *gauge) scale(booked int64) float64 { return cmp.Or(g.ratio, 1) * float64(booked) }

// inUse returns the memory of the booked prompts, plus the memory of their responses at the last reading. The second
// part shrinks in proportion as requests end.
func (g *gauge) inUse(prompts int64) float64 {
	return g.scale(prompts) + g.written*min(float64(prompts)/float64(max(g.prompts, 1)), 1)
}

// BusyStepTokens is the mean prefill per engine step above which requests may be waiting for the step's token budget.
// It is half of vLLM's lowest default for --max-num-batched-tokens.
const BusyStepTokens = 1024

// Progress is the change of vLLM's metrics between two readings, in tokens.
type Progress struct {
	// Prefill counts the uncached tokens of the prompts that were completed.
	Prefill float64
	// Generated counts output tokens, and FirstTokens counts the responses that have begun. An embedding counts only in
	// FirstTokens.
	Generated, FirstTokens float64
	// CacheGrowth is how much the KV cache in use has grown. An unfinished prompt shows only here.
	CacheGrowth float64
}

// PromptsFillSteps reports whether the engine's steps had more than BusyStepTokens of prefill each. A step generates
// about one token for each running sequence. For example, 20 tokens for 4 sequences are 5 steps, and 10,000 tokens of
// prefill fill those steps. First tokens are not counted as steps, because any number of prompts may finish in one step
// without ever showing as running.
func (p Progress) PromptsFillSteps(running float64) bool {
	prefill := max(p.Prefill, p.CacheGrowth-p.Generated)
	return prefill*running > BusyStepTokens*max(p.Generated-p.FirstTokens, 0)
}
