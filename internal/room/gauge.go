package room

import "cmp"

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
	// written is the memory of the answers at the last reading, when so many prompts were booked.
	written float64
	prompts int64
	// foreign is the memory of the requests that bypass the gateway.
	foreign float64
}

// read takes a reading of an engine.
func (g *gauge) read(e *Engine, r *Reading) {
	if !(r.Usage > 0) || e.Memory == 0 {
		*g = gauge{ratio: g.fadedRatio()}
		return
	}
	used := min(r.Usage, 1) * float64(e.Memory)
	// Waiting requests have no memory yet, and a pending prompt may get its memory only as it is computed.
	runningPart := float64(r.Running) / float64(max(r.Running+r.Waiting, e.Sequences, 1))
	computed := max(min(runningPart*float64(e.Prompts), float64(e.Prompts-e.Prefill)), 0)

	g.foreign = 0
	if e.Foreign > 0 {
		ownPart := float64(e.Sequences) / float64(e.Sequences+e.Foreign)
		g.foreign = max(used-min(max(ownPart*used, g.scale(e.Prompts)), g.scale(e.Prompts+e.Answers)), 0)
		used -= g.foreign
	}
	noise := gaugeNoise * float64(e.Memory)
	least := (used + noise) / (float64(e.Prompts+e.Answers) + noise)
	most := (used + noise) / (computed + noise)
	g.ratio = min(max(min(g.fadedRatio(), most), least, 1/maxRatio), maxRatio)

	g.prompts = e.Prompts
	if r.Waiting == 0 {
		computed = float64(e.Prompts)
	}
	g.written = max(used-g.ratio*computed, 0)
}

func (g *gauge) fadedRatio() float64 { return 1 + (1-ratioFade)*(g.scale(1)-1) }

// scale returns the memory that the engine takes for so much booked memory.
func (g *gauge) scale(booked int64) float64 { return cmp.Or(g.ratio, 1) * float64(booked) }

// inUse returns the memory of so many booked prompts, and of what their answers had at the last reading. That shrinks as requests end.
func (g *gauge) inUse(prompts int64) float64 {
	return g.scale(prompts) + g.written*min(float64(prompts)/float64(max(g.prompts, 1)), 1)
}
