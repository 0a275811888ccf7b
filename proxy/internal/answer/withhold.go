package answer

// withholding keeps an engine's error or abort from the client until the gateway has judged it, since the gateway may
// send its own error in that place. So a line of a stream waits for its line feed, and an event's name for its data.
// No whole event waits. Of an unstreamed answer the last bytes wait for its end.
type withholding struct {
	// guarded says that the answer is a success of a known API. Nothing is withheld of others.
	guarded   bool
	withheld  int  // how many of the last bytes so far
	suspended bool // see Scanner.Suspended
	// passedMidEvent says that the bytes before those end inside an event.
	passedMidEvent bool
}

// Suspended reports whether an error event or an abort waits to be judged. The client gets nothing from there on,
// unless Resume is called.
func (w *Scanner) Suspended() bool { return w.suspended }

// Resume lets the client have the error event or the abort as the engine has sent it.
func (w *Scanner) Resume() {
	w.suspended = false
	w.passLines()
}

// suspend withholds all from the current event on.
func (w *Scanner) suspend() { w.suspended = w.guarded }

// passLines releases the whole lines so far, unless the answer is suspended.
func (w *Scanner) passLines() {
	if !w.suspended {
		w.withheld = len(w.partialLine)
		w.passedMidEvent = w.midEvent
	}
}

func (w *Scanner) withheldBytes() int {
	if !w.guarded {
		return 0
	}
	return w.withheld
}

// MidEvent reports whether what the client may have so far ends inside an event.
func (w *Scanner) MidEvent() bool { return w.passedMidEvent || !w.guarded && w.withheld > 0 }
