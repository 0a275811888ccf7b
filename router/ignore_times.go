package router

// IgnoreTimes says that the request's begin and end measure nothing of its engine: the answer is only
// a receipt, or it is streamed when the request said otherwise, or the reverse. No estimate learns
// from a time that passes after this call.
func (t *Ticket) IgnoreTimes() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.timing.prefill = 0
	t.timing.departures = 0
	t.expectation.loads = false
}
