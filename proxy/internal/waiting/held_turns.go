package waiting

import (
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/state/collect"
)

// How a wait for a place ended, as label values.
const (
	waitPlace      = "place"
	waitLimit      = "limit"
	waitFull       = "full"
	waitReleased   = "released"
	waitClientGone = "client_gone"
)

// heldTurns counts the waits for a place.
type heldTurns struct {
	// lastAtLimit and lastFull are when a wait last ended for these reasons, in Unix nanoseconds.
	lastAtLimit, lastFull atomic.Int64
	ended                 *prometheus.CounterVec
	seconds               prometheus.Histogram
}

func newHeldTurns(reg prometheus.Registerer) *heldTurns {
	f := collect.With(reg)
	return &heldTurns{
		ended: f.CounterBy("kvca_session_waits_total",
			"Requests delayed by --session-wait, by what ended the wait: a free place, the limit, full (too many were held), released (a drain, a reload or an abort), or client_gone.",
			"reason", waitPlace, waitLimit, waitFull, waitReleased, waitClientGone),
		seconds: f.Histogram("kvca_session_wait_seconds", "Time for which --session-wait has held a turn.",
			[]float64{.1, .5, 1, 2.5, 5, 10, 30, 60, 120, 240, 600, 1800, 3600}),
	}
}

func (h *heldTurns) count(reason string, waited time.Duration) {
	h.ended.WithLabelValues(reason).Inc()
	h.seconds.Observe(waited.Seconds())
	switch reason {
	case waitLimit:
		h.lastAtLimit.Store(time.Now().UnixNano())
	case waitFull:
		h.lastFull.Store(time.Now().UnixNano())
	}
}

// ServedWithoutPlace returns when a turn was last served without a place: at the limit of its wait, and because too many
// were held. Each is the Unix epoch if that has never happened.
func (s *Service) ServedWithoutPlace() (atLimit, full time.Time) {
	return time.Unix(0, s.heldTurns.lastAtLimit.Load()), time.Unix(0, s.heldTurns.lastFull.Load())
}
