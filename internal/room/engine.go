package room

import (
	"cmp"
	"math"
)

// Resource is one of the things that an engine can run out of. Its values appear in status.
type Resource string

// The resources.
const (
	Memory  Resource = "memory"
	Prefill Resource = "prefill"
	Slots   Resource = "slots"
)

const (
	// Units is the Share of a request that takes a whole engine.
	Units = 10_000
	// maxFits bounds Fits, and so the requests that are on their way to one engine at a time.
	maxFits = 256
	// nearlyEmpty is the part of its memory up to which an engine takes a request of any size. Earlier classes may never
	// leave it quite empty.
	nearlyEmpty = 0.2
	// queuedMemory is limits.queued for FitsQueued.
	queuedMemory = 0.5
	// usualMemory stands for an unknown one in a Share: 128,000 tokens.
	usualMemory = 512_000
)

// limits is how far the requests of one rank may fill an engine.
type limits struct {
	// fill is the part of the memory and of the slots.
	fill float64
	// mustFit keeps a request out until there is memory for all of it.
	mustFit bool
	// queued is how much may wait inside the engine beyond that, as a part of the memory.
	queued float64
	// answers is the part of the expected answers for which memory is kept. They are half written on average, and more
	// when many have begun together.
	answers float64
	// prefillSeconds is the outstanding prefill from which they wait.
	prefillSeconds float64
}

var limitsOf = [...]limits{
	Alone:  {fill: 1, answers: 0, prefillSeconds: 4},
	Equal:  {fill: 1, mustFit: true, answers: 0.5, prefillSeconds: 1}, // a tenant also pays for a wait inside the engine
	First:  {fill: 1, answers: 0, prefillSeconds: 30},                 // one long prompt of a later class must not stop it
	Middle: {fill: 0.9, mustFit: true, answers: 0.75, prefillSeconds: 5},
	Last:   {fill: 0.8, mustFit: true, answers: 0.75, prefillSeconds: 0.2},
}

// Engine is the state of one engine, with the requests of all nodes and those that bypass the gateway.
type Engine struct {
	// Memory is the size of its KV memory, 0 if that is unknown.
	Memory int64
	// Prompts is the memory of its requests' prompts, and Answers that of their whole expected answers.
	Prompts, Answers int64
	// Gauge corrects those two.
	Gauge Gauge
	// Shared is the part of Prompts that many conversations begin with.
	Shared int64

	// Prefill is what it has yet to compute. PrefillRate is how much that is a second, above 0.
	Prefill     int64
	PrefillRate float64
	// StepSeconds is the time of one of its steps, 0 if that is unknown.
	StepSeconds float64
	// Waiting is how many requests its last metrics have shown in its own queue.
	Waiting int64

	// Requests is how many it has, and Slots how many it runs at once, 0 if that is unknown.
	Requests, Slots int64
	// SlotsAreLearned says that only its queue has shown that number, which may be too low.
	SlotsAreLearned bool
}

// Fits returns how many more requests with that need the engine has room for, and the resource that allows the fewest. An
// empty engine has room for one at least.
func (e *Engine) Fits(n Need) (requests int, scarcest Resource) {
	return e.fits(n, &limitsOf[min(n.Rank, Last)])
}

// FitsQueued is Fits for a request that could run elsewhere, but is better off in this engine's own queue. It allows no
// more than Fits to a request that has to leave headroom.
//
// Learned slots don't bind a lone tenant here. A queue for prefill can teach too few, and conversations would lose their caches.
func (e *Engine) FitsQueued(n Need) int {
	l := limitsOf[min(n.Rank, Last)]
	if l.fill == 1 {
		l = limitsOf[First]
		l.queued = queuedMemory
	}
	engine := *e
	if n.Rank == Alone && e.SlotsAreLearned {
		engine.Slots = 0
	}
	requests, _ := engine.fits(n, &l)
	return requests
}

func (e *Engine) fits(n Need, l *limits) (requests int, scarcest Resource) {
	least, scarcest := e.fitsPrefill(n, l), Prefill
	if fits := e.fitsMemory(n, l); fits <= least && e.Memory > 0 {
		least, scarcest = fits, Memory
	}
	if fits := e.fitsSlots(l); fits <= least && e.Slots > 0 {
		least, scarcest = fits, Slots
	}
	if e.Requests == 0 {
		least = max(least, 1)
	}
	return int(min(max(least, 0), maxFits)), scarcest
}

// fitsMemory leaves a part of the memory beside the shared prefixes as headroom, since those stay while requests come and go.
// Behind long documents, a part of the whole memory would take half of the room for a batch's requests.
func (e *Engine) fitsMemory(n Need, l *limits) float64 {
	shared := float64(min(e.Shared, e.Memory/2))
	free := (l.fill+l.queued)*float64(e.Memory) + (1-l.fill)*shared - e.usedMemory(l.answers)
	size := max(float64(n.Prompt)+l.answers*float64(n.Answer), 1)
	if !l.mustFit {
		return math.Ceil(free / size)
	}
	return math.Floor(free / min(size, (l.fill-nearlyEmpty)*float64(e.Memory)))
}

// usedMemory is the memory in use once that part of the expected answers is written, or now if that is more.
func (e *Engine) usedMemory(answers float64) float64 {
	beyond := e.Gauge.beyond(e.Prompts)
	if beyond < 0 {
		return float64(e.Prompts) + answers*float64(e.Answers) + beyond
	}
	return float64(e.Prompts) + max(answers*float64(e.Answers), beyond)
}

// fitsPrefill allows work for two steps at least, since a prompt counts until its first token has come back. The speed may
// be learned too low. So where no headroom is at stake, the engine must confirm that it is behind.
func (e *Engine) fitsPrefill(n Need, l *limits) float64 {
	if l.fill == 1 && e.Waiting == 0 {
		return math.Inf(1)
	}
	free := max(l.prefillSeconds, 2*e.StepSeconds)*e.PrefillRate - float64(e.Prefill)
	return math.Ceil(free / float64(max(n.Prefill, 1)))
}

// fitsSlots exceeds a learned number a little, so that the engine's queue confirms it or more requests run.
func (e *Engine) fitsSlots(l *limits) float64 {
	slots := math.Floor(l.fill * float64(e.Slots))
	if l.fill == 1 && e.SlotsAreLearned {
		slots += max(math.Floor(slots/4), 2)
	}
	return slots - float64(e.Requests)
}

// Share returns what a request with a context of that size takes of the memory or of the slots, whichever is more: 1 to Units.
func (e *Engine) Share(context int64) int {
	return max(e.units(float64(context), 1), 1)
}

// Used returns the same for all of the engine's requests together: 0 to Units.
func (e *Engine) Used() int { return e.units(e.usedMemory(0.5), e.Requests) }

// UsedMemory returns the part of the memory that is in use or booked, which may exceed 1. It is 0 if the size is unknown.
func (e *Engine) UsedMemory() float64 {
	if e.Memory == 0 {
		return 0
	}
	return max(e.usedMemory(0), 0) / float64(e.Memory)
}

func (e *Engine) units(memory float64, requests int64) int {
	part := 0.0
	if e.Slots > 0 {
		part = float64(requests) / float64(e.Slots)
	}
	if e.Memory > 0 || e.Slots == 0 {
		part = max(part, memory/float64(cmp.Or(e.Memory, usualMemory)))
	}
	return int(math.Round(Units * min(part, 1)))
}
