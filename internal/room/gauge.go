package room

// Gauge is how an engine's last report of its memory has differed from the prompts that were booked on it. It shows more
// for the answers so far, for pictures and for foreign requests. It shows less for sliding windows, and for a prefix that
// several nodes have counted. The zero value corrects nothing.
type Gauge struct {
	difference float64
	// prompts were booked at that time. It is 0 if the difference does not end with them.
	prompts int64
}

// ReadGauge returns the engine's next Gauge after it has reported that part of its memory as in use. hasForeign says that
// requests bypass the gateway.
func (e *Engine) ReadGauge(usage float64, hasForeign bool) Gauge {
	if !(usage > 0) || e.Memory == 0 {
		return Gauge{}
	}
	g := Gauge{difference: usage*float64(e.Memory) - float64(e.Prompts), prompts: e.Prompts}
	uncomputed := float64(min(e.Prefill, e.Prompts))
	switch {
	case e.Waiting > 0: // those requests have no memory yet, whether they are new, cached or preempted
		g.difference += max(uncomputed, float64(e.Prompts)*float64(e.Waiting)/float64(max(e.Requests, e.Waiting)))
	case g.difference < 0: // a prompt may get its memory only as it is computed
		g.difference = min(g.difference+uncomputed, 0)
	}
	if g.difference > 0 && hasForeign {
		g.prompts = 0
	}
	return g
}

// beyond returns the memory in use beyond so many prompts. It may be negative, and shrinks as requests end.
func (g Gauge) beyond(prompts int64) float64 {
	if prompts >= g.prompts {
		return g.difference
	}
	return g.difference * float64(prompts) / float64(g.prompts)
}
