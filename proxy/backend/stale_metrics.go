package backend

import (
	"net/http"
	"time"

	"kvca/proxy/internal/dialect"
)

// The values of Status.StaleMetrics.
const (
	// MetricsUnreadable says that readings time out or fail.
	MetricsUnreadable = "unreadable"
	// MetricsFrozen says that readings stay the same although the engine answers requests.
	MetricsFrozen = "frozen"
)

// staleAfter is how long metrics must be out of order before status says so. Some engines update theirs every ten seconds.
const staleAfter = 15 * time.Second

// metricsFreshness follows whether an engine's metrics describe the present. It serves status, and not routing.
type metricsFreshness struct {
	last metricsFigures
	// badReadings have come without a good one in between, the first of them at badSince.
	badReadings int
	badSince    time.Time
	gapAt       time.Time // of the latest bad reading from the staleScrapes-th on
	stale       string    // as Status.StaleMetrics
}

// metricsFigures are those of which one at least changes when an engine computes.
type metricsFigures struct{ work, running, waiting, kvUsage float64 }

func (f *metricsFreshness) noteBad(how string, now time.Time) {
	if f.badReadings == 0 {
		f.badSince = now
	}
	f.badReadings++
	if f.badReadings < staleScrapes {
		return
	}
	f.gapAt = now
	if now.Sub(f.badSince) >= staleAfter {
		f.stale = how
	}
}

// ReportComputed says that the backend has computed a prompt, which its metrics should show.
func (b *Backend) ReportComputed() {
	if !b.computedSinceScrape.Load() {
		b.computedSinceScrape.Store(true)
	}
}

// noteFreshness takes the outcome of a scrape, before it is applied. Gauges alone may stay the same by chance, so only metrics with
// a counter can be frozen. An error status counts only for an engine that has had metrics: a hosted API may refuse the path for good.
func (w *watcher) noteFreshness(status int, load dialect.Load, err error) {
	hasComputed := w.computedSinceScrape.Swap(false)
	figures := metricsFigures{load.Work, load.Running, load.Waiting, load.KVUsage}
	w.mu.Lock()
	defer w.mu.Unlock()
	switch f := &w.engine.freshness; {
	case err != nil, status != http.StatusOK && !noMetrics(status) && !w.scrapedAt.IsZero():
		f.last = metricsFigures{}
		f.noteBad(MetricsUnreadable, time.Now())
	case load.Work == 0, figures != f.last:
		*f = metricsFreshness{last: figures, gapAt: f.gapAt}
	case hasComputed:
		f.noteBad(MetricsFrozen, time.Now())
	}
}
