package room

// usualWindow is the assumed length of a sliding window, in bytes: 1,024 tokens. No engine reports the true length.
const usualWindow = 4096

// Windows is the part of some prompts and responses that lies within the sliding window of its sequence, in bytes.
//
// Layers with a sliding window keep only the end of each sequence. So they make a short sequence take far more memory
// than its length suggests, but hardly affect a long one. For example, a model has five such layers for each layer of
// full attention, and a window of 1,000 tokens. A sequence of 500 tokens then takes the memory of 3,000, and a sequence
// of 10,000 tokens takes the memory of 15,000.
//
// No engine reports that ratio of five, the window factor. So a Need excludes the windows, the nodes add up how much of
// their sequences lies within a window, and the gauge learns the factor from the memory in use.
type Windows struct{ Prompts, Answers int64 }

// Windows returns the part of the request that lies within the window. A response adds nothing once the window is full.
func (n Need) Windows() Windows {
	most := max(n.Sequences, 1) * usualWindow
	prompt := min(n.Prompt, most)
	return Windows{Prompts: prompt, Answers: min(n.Answer, most-prompt)}
}

// Add adds other the given number of times, which may be negative.
func (w *Windows) Add(other Windows, times int64) {
	w.Prompts += times * other.Prompts
	w.Answers += times * other.Answers
}

// withWindows returns the memory of some prompts and responses in all layers.
func (g *gauge) withWindows(prompts, answers int64, w Windows) (allPrompts, allAnswers int64) {
	return prompts + int64(g.windowFactor*float64(w.Prompts)), answers + int64(g.windowFactor*float64(w.Answers))
}

// ofNeed returns the memory that is booked for a request in all layers.
func (g *gauge) ofNeed(n Need) (prompt, answer int64) {
	return g.withWindows(n.Prompt, n.Answer, n.Windows())
}

// ofEngine is ofNeed for all requests of an engine.
func (g *gauge) ofEngine(e *Engine) (prompts, answers int64) {
	return g.withWindows(e.Prompts, e.Answers, e.Windows)
}

// readWindows changes the window factor only as far as the memory in use requires. The engine holds at least
// computedPart of the prompts, and at most all prompts and responses.
func (g *gauge) readWindows(e *Engine, used, computedPart float64) {
	if !e.HasWindows {
		g.windowFactor = 0
		return
	}
	if e.Windows.Prompts == 0 { // no booked request has reported its windows
		return
	}
	noise := gaugeNoise * float64(e.Memory)
	factorFor := func(booked, inWindows float64) float64 {
		return (used - booked + g.windowFactor*noise) / (inWindows + noise)
	}
	least := factorFor(float64(e.Prompts+e.Answers), float64(e.Windows.Prompts+e.Windows.Answers))
	most := factorFor(computedPart*float64(e.Prompts), computedPart*float64(e.Windows.Prompts))
	g.windowFactor = min(max(min(g.windowFactor, most), least, 0), maxRatio)
}
