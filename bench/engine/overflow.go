package engine

// ShareContext makes the engine fail all running requests when they outgrow its memory, as llama.cpp does where slots share one
// context. No request then waits for memory, or is preempted. Call it before the first Submit.
func (e *Engine) ShareContext() { e.sharesContext = true }

// overflow fails the running requests, and empties the step that was being planned for them.
func (e *Engine) overflow(b *batch) {
	for _, s := range e.running {
		e.leave(s)
		e.failOverflowed(s)
	}
	e.running = nil
	e.shown = gauges{}
	*b = batch{budget: e.p.MaxBatchedTokens}
}

func (e *Engine) failOverflowed(s *seq) {
	s.account.countOverflow(s)
	delete(e.live, s.ID)
	e.refused = append(e.refused, s)
}
