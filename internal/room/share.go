package room

import (
	"math"
)

const (
	// Units is the Share of a request that takes a whole engine.
	Units = 10_000
	// usualMemory stands for an unknown one in a Share: 128,000 tokens.
	usualMemory = 512_000
	// usualWindow is the length of a sliding window, which no engine tells: 1,024 tokens.
	usualWindow = 4096
	// scarceMemory and scarceSlots are the parts in use from which a reading counts that resource as the scarce one.
	scarceMemory = 0.8
	scarceSlots  = 0.93
	// scarcePrefill is the same in seconds of pending prefill.
	scarcePrefill = 0.15
	// scarcityWeight is how much the last reading counts in a scarcity.
	scarcityWeight = 0.2
)

// scarcity has, for each resource, the part of the recent readings at which it was the one that had run out.
type scarcity struct{ memory, slots, prefill float64 }

func (s *scarcity) add(lacking Resource) {
	next := func(part float64, of Resource) float64 {
		if of == lacking {
			return part + scarcityWeight*(1-part)
		}
		return part - scarcityWeight*part
	}
	*s = scarcity{memory: next(s.memory, Memory), slots: next(s.slots, Slots), prefill: next(s.prefill, Prefill)}
}

// lacking returns the resource that has run out at a reading, or "". Prompts are also pending while they wait for the other two.
func (e *Engine) lacking(r *Reading) Resource {
	switch {
	case e.Slots > 0 && float64(e.Sequences) >= scarceSlots*float64(e.Slots):
		return Slots
	case e.untold.ceiling > 0 && float64(r.Running) >= scarceSlots*float64(e.untold.ceiling):
		return Slots
	case e.Memory > 0 && e.bookedMemory() >= scarceMemory*float64(e.Memory):
		return Memory
	case float64(e.Prefill) >= scarcePrefill*e.PrefillRate:
		return Prefill
	}
	return ""
}

// Share returns a request's part of the resource that the engine has mostly lacked of late: 1 to Units. If there is none, it is
// the larger of its parts of the memory and of the slots. The request holds that need for so many seconds, 0 if that is unknown.
func (e *Engine) Share(held Need, seconds float64) int {
	const mostly = 0.5
	memory, sequences := e.trueMemory(held), max(held.Sequences, 1)
	switch {
	case e.scarcity.prefill > mostly && seconds > 0:
		return max(unitsOf(float64(held.Prefill)/max(e.throughput, e.PrefillRate/maxLead)/seconds), 1)
	case e.scarcity.memory > mostly && e.Memory > 0:
		sequences = 0
	case e.scarcity.slots > mostly && e.KnownSlots() > 0:
		memory = 0
	}
	return max(e.units(memory, sequences), 1)
}

// trueMemory gives a request its part of what the gauge shows beyond the booked memory. Sliding windows take no more for a long
// sequence than for one that just fills them.
func (e *Engine) trueMemory(held Need) float64 {
	own, all := held.Prompt+held.Answer, e.Prompts+e.Answers
	beyond := e.gauge.scale(all) - float64(all)
	if !e.HasWindows || beyond <= 0 {
		return e.gauge.scale(own)
	}
	inWindows := func(memory, sequences int64) float64 { return float64(min(memory, max(sequences, 1)*usualWindow)) }
	return float64(own) + beyond*inWindows(own, held.Sequences)/inWindows(all, e.Sequences)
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
