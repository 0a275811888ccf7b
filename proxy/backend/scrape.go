package backend

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"time"

	"kvca/internal/timing"
	"kvca/proxy/backend/dialect"
	"kvca/proxy/backend/health"
	"kvca/proxy/backend/observation"
	"kvca/proxy/backend/reported"
	"kvca/proxy/backend/upstream"
	"kvca/router/fleet"
)

// scrape reads the engine's metrics into the facts that decisions read. The result says whether the
// engine's process is the same as at the last scrape, a new one, or unknown.
func (w *watcher) scrape(ctx context.Context) process {
	if w.letsSleep() { // a scrape would keep an idle llama.cpp awake
		w.planScrape(http.StatusOK, dialect.Load{})
		return processUnknown
	}
	ctx, cancel := context.WithTimeout(ctx, w.pool.config.HealthTimeout)
	defer cancel()
	w.ownScrapeAt = time.Now()
	s, err := w.fetchMetrics(ctx)
	w.planScrape(s.Status, s.Load)
	if ctx.Err() != context.Canceled {
		w.shareScrape(s, w.ownScrapeAt)
	}
	return w.applyScrape(ctx, &s, err)
}

// fetchMetrics asks the engine for its metrics, or for its load if it has none. With an error, the
// Status is 0. Booked is how many sequences the gateway had there when it asked, or more if the
// gauges may count some that have ended. MetricsStatus is the status of the metrics page, and
// differs from Status only if the load came from another path.
func (w *watcher) fetchMetrics(ctx context.Context) (observation.Scrape, error) {
	d := w.Dialect()
	s := observation.Scrape{Booked: w.ownSequences()}
	w.peaks.add(w.pool.registry.TakePeak(w.facts))
	status, err := w.Metrics.readMetrics(ctx, w.getStream, &s.Load)
	s.MetricsStatus = status
	if noMetrics(status) && d.LoadsPath != "" {
		status, err = w.get(ctx, d.LoadsPath, func(body []byte) (err error) { s.Load, err = d.ParseLoads(body); return err })
	}
	if err == nil {
		s.Status = status
	}
	// The load may include any number of the gateway's sequences up to the peak. Choose the number
	// that leaves the bypass traffic unchanged. Otherwise, leaving capacity for foreign requests
	// would hide them.
	peak := w.peaks.behind(&s.Load, w.pool.registry.TakePeak(w.facts))
	if counted := min(peak, reportedRequests(&s.Load)-w.facts.Bypass()); counted > w.ownSequences() {
		s.Booked = max(s.Booked, counted)
	}
	return s, err
}

// applyScrape records the outcome of a scrape, which is this node's or a peer's.
func (w *watcher) applyScrape(ctx context.Context, s *observation.Scrape, err error) process {
	w.scrapeEndedAt = time.Now()
	w.scrapeStatus = s.Status
	if s.MetricsStatus != 0 {
		w.noteExposition(s.MetricsStatus, s.Load.Counters)
	}
	defer w.noteFreshness(s.Status, err)
	switch {
	case s.Status == http.StatusOK:
		w.scrapeMisses = 0
		return w.applyMetrics(s.Load, s.Booked)
	case noMetrics(s.Status):
		w.asleep = false // another engine has the address
		w.countsSteps = false
		w.byMetrics = nil
		w.publishLoad(dialect.Load{}, 0)
		w.publishCache(dialect.Load{})
	default:
		w.scrapeFailed(ctx, s.Status, err)
	}
	return processUnknown
}

// noteExposition records whether the engine has metrics, and their counters.
func (w *watcher) noteExposition(status int, counters dialect.Counters) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.history.lacksMetrics = noMetrics(status)
	if status == http.StatusOK {
		w.history.counters.add(counters, time.Now())
	}
}

// beginModelMetrics follows the first model list of an engine that has metrics for each model. The
// scrape before that list was rejected.
func (w *watcher) beginModelMetrics() {
	w.noteExposition(http.StatusOK, dialect.Counters{})
	w.nextScrape = time.Now()
}

// noMetrics reports whether the engine has no metrics, or was started without them: llama.cpp
// returns 501 then, and 400 in router mode until its models are known.
func noMetrics(status int) bool {
	return isMissingPath(status) || status == http.StatusNotImplemented || status == http.StatusBadRequest
}

func (w *watcher) scrapeFailed(ctx context.Context, status int, err error) {
	if ctx.Err() == context.Canceled {
		return
	}
	w.count.scrapeFailures.Add(1)
	w.facts.SetBypass(w.facts.Bypass() / 2) // the bypass traffic takes slots, and may have ended
	if w.scrapeMisses++; w.scrapeMisses >= staleScrapes {
		w.publishLoad(dialect.Load{}, 0)
	}
	if err == nil {
		err = fmt.Errorf("status %d", status)
	}
	w.pool.log.Debug("cannot read backend metrics", "backend", w.config.ID, "error", err)
	if upstream.IsRefused(err) {
		w.inbox.probeNow()
	}
}

// planScrape sets the time of the next scrape: soon while the backend is busy, and later and later
// while it is idle.
func (w *watcher) planScrape(status int, load dialect.Load) {
	busy := load.Running+load.Waiting > 0 || w.pool.registry.Active(w.facts) > 0
	switch {
	// Metrics that were just there may be back at once.
	case noMetrics(status) && time.Since(w.scrapedAt) >= noMetricsRetry:
		w.scrapeEvery = noMetricsRetry
	case busy || w.scrapeEvery == noMetricsRetry:
		w.scrapeEvery = w.pool.config.ScrapeInterval
	default:
		w.scrapeEvery = min(2*w.scrapeEvery, w.pool.config.idleScrapeInterval())
	}
	w.nextScrape = time.Now().Add(timing.Jitter(w.scrapeEvery))
}

// dueScrape brings the next scrape forward when an idle backend has work again. A peer that probes
// for this node does so in its place.
func (w *watcher) dueScrape() time.Time {
	if w.isCovered(observation.Metrics) && w.isCovered(observation.Health) {
		return w.nextScrape
	}
	if usual := w.pool.config.ScrapeInterval; w.scrapeEvery > usual && w.scrapeEvery < noMetricsRetry && w.pool.registry.Active(w.facts) > 0 {
		return w.nextScrape.Add(usual - w.scrapeEvery)
	}
	return w.nextScrape
}

// applyMetrics records what the engine said. activeBefore is the number of the gateway's requests
// there when it was asked.
func (w *watcher) applyMetrics(load dialect.Load, activeBefore int64) process {
	load.DropImpossibleCache(w.Reported().Models.Cards())
	w.noteCounters(load)
	w.noteProcess(load.Start)
	p := w.detectRestart(load)
	if p == processNew {
		w.markNewProcess("metrics")
	}
	w.noteFirstStart()
	w.scrapedAt = time.Now()
	w.publishLoad(load, activeBefore)
	w.byMetrics = load.Dialect
	w.detectDialect(w.Reported().Models.Cards())
	// A process keeps its connector.
	if p == processNew || load.Connector > w.Reported().Role.Connector {
		w.engine.Update(func(e *reported.Engine) { e.Role.Connector = load.Connector })
	}
	w.publishRole()
	if w.asleep = load.Asleep; w.asleep && w.isHealthy() {
		w.recordProbe(context.Background(), health.ProbeAsleep, errAsleep)
	}
	w.publishCache(load)
	return p
}

// publishLoad passes a reading to the router. Only requests beyond the gateway's own count as
// bypass, both those that the reading may include and the current ones.
func (w *watcher) publishLoad(load dialect.Load, activeBefore int64) {
	before := &w.Reported().Load
	metrics := load.RoomSince(before)
	hasMoved := before.CountsSteps && (load.Work != before.Work || load.KVUsage != before.KVUsage)
	w.engine.Update(func(e *reported.Engine) {
		if load.CountsSteps && (hasMoved || e.SteppedAt.IsZero()) {
			e.SteppedAt = time.Now()
		}
		e.Load = load
	})
	w.mu.Lock()
	w.history.kvUsage.add(load.KVUsage, time.Now())
	w.mu.Unlock()
	requests := reportedRequests(&load)
	if load.Known {
		w.Jobs.releaseFinished(w.pool.registry.Active(w.facts)-requests, time.Now())
	}
	w.publishRanks()
	active := w.ownSequences()
	w.facts.ApplyScrape(fleet.Scrape{
		EngineMetrics: metrics, KVUsage: load.KVUsage, Work: load.Work, Bypass: requests - max(activeBefore, active), BookedSince: active - activeBefore,
		NeverHits: load.Counters.Queries > 0 && load.Counters.Hits == 0,
	})
}

func reportedRequests(load *dialect.Load) int64 {
	const most = 1 << 20 // larger values are implausible
	return int64(min(load.Running+load.Waiting, most))
}

// sequenceCounter is implemented by a Registry that counts a request's inputs and choices, as
// router.Router does.
type sequenceCounter interface {
	Sequences(b *fleet.Backend) int64
}

// ownSequences is how many requests the engine counts for the requests from the gateway.
func (w *watcher) ownSequences() int64 {
	if counter, ok := w.pool.registry.(sequenceCounter); ok {
		return counter.Sequences(w.facts)
	}
	return w.pool.registry.Active(w.facts)
}

// The values of Status.StaleMetrics.
const (
	// MetricsUnreadable says that readings time out or fail.
	MetricsUnreadable = "unreadable"
	// MetricsFrozen says that readings stay the same although the engine serves requests.
	MetricsFrozen = "frozen"
)

// staleAfter is how long metrics must be faulty before status says so. Some engines update theirs
// every ten seconds.
const staleAfter = 15 * time.Second

// metricsFreshness records, for status, since when the router has had no usable metrics of an
// engine.
type metricsFreshness struct {
	unreadable int       // scrapes in a row
	badSince   time.Time // zero while the metrics are usable
	gapAt      time.Time // when the router last had no metrics
	stale      string    // as Status.StaleMetrics
}

// noteGap records a scrape after which the router has no metrics, for that cause.
func (f *metricsFreshness) noteGap(cause string, now time.Time) {
	f.badSince = cmp.Or(f.badSince, now)
	f.gapAt = now
	if now.Sub(f.badSince) >= staleAfter {
		f.stale = cause
	}
}

// ReportComputed records that the backend has computed a prompt, which its metrics should show.
func (b *Backend) ReportComputed() { b.facts.NoteComputed() }

// noteFreshness records the outcome of a scrape, after it is applied. An error status counts only
// for an engine that has had metrics: a hosted API may reject the path permanently.
func (w *watcher) noteFreshness(status int, err error) {
	now, isFrozen := time.Now(), w.facts.HasFrozenMetrics()
	w.mu.Lock()
	defer w.mu.Unlock()
	switch f := &w.history.freshness; {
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
