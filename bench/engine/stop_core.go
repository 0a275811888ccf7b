package engine

// coreState is what the engine core does with requests on the way to its end.
type coreState int

const (
	coreServing  coreState = iota
	coreDraining           // goes on with its requests, and aborts new ones
	coreSilent             // has ended, and its requests get no word
	coreFailed             // has ended, and its requests get errCoreLost
)

// setCore applies a state to the requests in the engine and to those that come later.
func (d *driver) setCore(state coreState) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.advance()
	d.core = state
	if state == coreDraining {
		return
	}
	for id, t := range d.tickets {
		d.engine.Cancel(id)
		if state == coreFailed {
			t.notify()
		}
	}
}

// reject does with a new request what a core does that has stopped serving. The caller holds mu.
func (d *driver) reject(id uint64) {
	t := d.tickets[id]
	switch d.core {
	case coreDraining:
		t.abort()
		delete(d.tickets, id)
	case coreFailed:
		t.notify()
	}
}

func (d *driver) hasCoreFailed() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.core == coreFailed
}
