package waiting

import (
	"time"

	"kvca/router"
	"kvca/router/queue"
	"kvca/router/queue/admission"
	"kvca/router/queue/room"
	"kvca/state"
)

// estimate returns what the request would take at this moment.
func (w *waiter) estimate() router.Estimate { return w.cfg.Router.Estimate(w.request.Candidates()) }

// addDemand sets a waiter's Demand. Under --max-active auto it also sets the waiter's size and head
// start.
func (w *waiter) addDemand(described *queue.Waiter) {
	q, backends := w.request.Candidates()
	e := w.cfg.Router.Estimate(q, backends)
	if w.cfg.Fleet.MayFailWhenFull() {
		w.cfg.Router.NoteWait(backends)
	}
	described.Demand = e.Demand
	if len(backends) > admission.MaxSmallPool && w.cfg.Queue.WaitingInClass(described.Class) < admission.ShortQueue {
		described.Demand = w.cfg.Router.WithFavorites(e.Demand, q, backends)
	}
	described.Units = e.Units
	described.Need = e.Least
	if e.Units > 0 {
		precedence := room.Precedence(e.Prefill, w.cfg.Queue.MaxWait())
		described.Cached = func() float64 { return precedence }
	}
}

// demandWatch detects that a waiter's prompt has turned out to be shared, by estimating its demand
// again with exponential backoff. It belongs to the request's goroutine. The zero value never
// reports a change.
type demandWatch struct {
	demand *admission.Demand // as the scheduler has it
	due    time.Time
	pause  time.Duration
	timer  *time.Timer
}

// watchDemand signals changed whenever a check is due, until stop.
func watchDemand(d *admission.Demand, changed chan struct{}) demandWatch {
	if !d.IsWorthReview() {
		return demandWatch{}
	}
	w := demandWatch{demand: d, due: time.Now().Add(admission.FirstReview), pause: admission.FirstReview}
	w.timer = time.AfterFunc(admission.FirstReview, func() { state.Wake(changed) })
	return w
}

// isOutdated calls estimate only if a check is due.
func (w *demandWatch) isOutdated(estimate func() router.Estimate) bool {
	if w.timer == nil || time.Now().Before(w.due) {
		return false
	}
	w.pause *= 2
	w.due = time.Now().Add(w.pause)
	w.timer.Reset(w.pause)
	return estimate().Demand.Outdates(w.demand)
}

func (w *demandWatch) stop() {
	if w.timer != nil {
		w.timer.Stop()
	}
}
