package waiting

import (
	"time"

	"kvca/internal/admission"
	"kvca/router"
	"kvca/state"
)

// demandWatch finds out that a waiter's prompt has turned out to be shared. It belongs to the request's goroutine, and the zero
// value never reports a change.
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
