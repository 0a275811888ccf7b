package backend

import (
	"cmp"
	"net/http"
	"time"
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

// metricsFreshness keeps for status since when the router has had no usable metrics of an engine.
type metricsFreshness struct {
	unreadable int       // scrapes in a row
	badSince   time.Time // zero while the metrics are in order
	gapAt      time.Time // when the router last did without them
	stale      string    // as Status.StaleMetrics
}

// noteGap records a scrape after which the router does without metrics, for that cause.
func (f *metricsFreshness) noteGap(cause string, now time.Time) {
	f.badSince = cmp.Or(f.badSince, now)
	f.gapAt = now
	if now.Sub(f.badSince) >= staleAfter {
		f.stale = cause
	}
}

// ReportComputed says that the backend has computed a prompt, which its metrics should show.
func (b *Backend) ReportComputed() { b.facts.NoteComputed() }

// noteFreshness takes the outcome of a scrape, after it is applied. An error status counts only for an engine that has had
// metrics: a hosted API may refuse the path for good.
func (w *watcher) noteFreshness(status int, err error) {
	now, isFrozen := time.Now(), w.facts.HasFrozenMetrics()
	w.mu.Lock()
	defer w.mu.Unlock()
	switch f := &w.engine.freshness; {
	case err != nil, status != http.StatusOK && !noMetrics(status) && !w.scrapedAt.IsZero():
		f.badSince = cmp.Or(f.badSince, now)
		f.unreadable++
		if f.unreadable >= staleScrapes {
			f.noteGap(MetricsUnreadable, now)
		}
	case isFrozen:
		f.unreadable = 0
		f.noteGap(MetricsFrozen, now)
	default:
		*f = metricsFreshness{gapAt: f.gapAt}
	}
}
