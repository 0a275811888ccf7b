package turn

import (
	"time"

	"kvca/internal/room"
	"kvca/proxy/tenant"
	"kvca/state"
)

const (
	// minWatchedUnits is the share of an engine from which a waiter's need is estimated again.
	minWatchedUnits = room.Units / 50
	// firstNeedCheck is when that happens first. Each further check comes after twice the time, so long queues cost little.
	firstNeedCheck = time.Second
)

// needWatch finds out that a waiter needs far less memory than at its arrival, because a request with the same prefix has
// begun. A burst behind a new document would else keep room for a copy free until its last question has gone. The watch
// belongs to the request's goroutine, and the zero value never reports a change.
type needWatch struct {
	prompt int64 // room.Need.Prompt as the queue has it
	due    time.Time
	pause  time.Duration
	timer  *time.Timer
}

// watchNeed signals changed whenever a check is due, until stop.
func watchNeed(w *tenant.Waiter, changed chan struct{}) needWatch {
	if w.Units < minWatchedUnits || w.Need.Prompt == 0 {
		return needWatch{}
	}
	n := needWatch{prompt: w.Need.Prompt, due: time.Now().Add(firstNeedCheck), pause: firstNeedCheck}
	n.timer = time.AfterFunc(firstNeedCheck, func() { state.Wake(changed) })
	return n
}

// hasHalved calls current only if a check is due.
func (n *needWatch) hasHalved(current func() room.Need) bool {
	if n.timer == nil || time.Now().Before(n.due) {
		return false
	}
	n.pause *= 2
	n.due = time.Now().Add(n.pause)
	n.timer.Reset(n.pause)
	return 2*current().Prompt < n.prompt
}

func (n *needWatch) stop() {
	if n.timer != nil {
		n.timer.Stop()
	}
}

// needsLess reports whether the waiter should enter the queue anew, with a smaller need.
func (w *waiter) needsLess(pool Pool) bool {
	return w.need.hasHalved(func() room.Need {
		q, _ := w.request.Candidates()
		return w.needOf(w.cfg.Router.Estimate(q, w.Backends(pool)))
	})
}
