package backend

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"sync"
	"time"

	"kvca/internal/timing"
	"kvca/proxy/backend/dialect"
	"kvca/proxy/backend/health"
	"kvca/proxy/backend/reported"
	"kvca/proxy/backend/upstream"
)

const (
	// An unhealthy backend is probed every downInterval, and after downSlowAfter every downSlow, so
	// that a backend that returns serves within 5 s.
	downInterval  = time.Second
	downSlow      = 2 * time.Second
	downSlowAfter = time.Minute

	modelsInterval = 5 * time.Second // adapters come and go at run time
	// leastModelsGap is the least time between requested readings of the model list.
	leastModelsGap = time.Second
	// modelsSlow is the longest pause before an unreadable model list is read again.
	modelsSlow = 30 * time.Second
	// emptyListGrace is how long an empty model list is ignored. Rolling updates cause such lists.
	emptyListGrace = time.Minute
	// noMetricsRetry is the time between scrapes of an engine without /metrics.
	noMetricsRetry = time.Minute
	busyTick       = 100 * time.Millisecond
	idleTick       = 500 * time.Millisecond
	// ticksPerCheck is the least number of ticks in a HealthInterval.
	ticksPerCheck = 4
	// slowStartSteps is the number of steps in which a slow start goes from 10 % to full speed.
	slowStartSteps = 20
	// leastProbeGap is the least time between requested probes.
	leastProbeGap = 100 * time.Millisecond
	// idleScrapeHealth is the number of health checks per scrape of an idle backend.
	idleScrapeHealth = 8
	// staleScrapes is the number of failed scrapes after which the earlier metrics are dropped.
	staleScrapes = 3
)

// watcher is a backend's goroutine. It reads the model list, checks health and scrapes metrics, one
// at a time. Only that goroutine uses its fields.
type watcher struct {
	*Backend
	healthPath      string
	generates       bool // a health check makes the engine generate a token
	maySleep        bool // the engine can unload its model when idle
	propertiesFixed bool // see dialect.Properties.Fixed
	warned          bool // an empty model list has been logged
	returning       bool // the backend is being inspected after an outage
	healthAsked     bool // a health check was requested, so a peer's can't replace it
	modelsAsked     bool // a reading of the model list was requested

	probedAt   time.Time
	scrapedAt  time.Time // the last scrape that had metrics
	nextHealth time.Time
	nextScrape time.Time
	nextModels time.Time
	modelsAt   time.Time // the last reading of the model list
	listedAt   time.Time // the last reading that had models

	ownScrapeAt   time.Time // when this node began its last scrape
	scrapeEndedAt time.Time // the end of the last applied scrape, this node's or a peer's
	scrapeStatus  int       // that scrape's status, as in observation.Scrape

	listWasCut   bool          // the last model list exceeded the bounds
	listTimedOut bool          // the last reading of the model list timed out
	modelsRetry  time.Duration // doubles while the model list can't be read
	scrapeEvery  time.Duration
	scrapeMisses int
	asleep       bool    // the last metrics said that the engine sleeps
	start        float64 // the start time of the engine's process; 0 if unknown
	lastStart    float64 // the start in the last scrape, perhaps of another process
	work         float64
	kvUsage      float64
	countsSteps  bool // see dialect.Load.CountsSteps

	byMetrics *dialect.Dialect // see dialect.Load.Dialect; it outlasts failed scrapes

	peaks  bookedPeaks
	shared sharedProbes

	check           progressCheck
	rankCheck       rankCheck
	contextCheck    contextCheck
	testRequest     *testRequest // nil unless one was started and has not been collected
	nextTestRequest time.Time
	pauseVersion    uint64 // the PauseState's version at the last check
	disputeDue      bool   // a peer suspects the backend, and a scrape has followed
}

func (b *Backend) watch(ctx context.Context) {
	defer close(b.done)
	defer b.Jobs.close()
	w := &watcher{Backend: b, healthPath: dialect.HealthPath, scrapeEvery: b.pool.config.ScrapeInterval}
	defer w.awaitTestRequest()
	defer w.rankCheck.tests.Wait()
	defer w.contextCheck.stop()
	w.withProbePermit(ctx, w.firstProbe)
	close(b.checked)
	timer := time.NewTimer(w.untilNext())
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-b.inbox.wake:
			w.handleWake()
		case done := <-b.inbox.listRequests:
			hasFixedModels := w.IsProvider() && len(w.Config().Models) > 0
			// Each reading that times out would delay the health check that finds the engine
			// frozen.
			if !w.listTimedOut && !hasFixedModels {
				w.withProbePermit(ctx, func(ctx context.Context) { w.readModels(ctx, false) })
			}
			done <- struct{}{}
		case r := <-b.inbox.observations:
			w.takeObservation(ctx, r)
			w.advanceTime(time.Now())
			w.checkProgress(ctx)
		case result := <-w.contextCheck.running:
			w.finishContextCheck(result, time.Now())
		case <-timer.C:
			w.takeWaitingObservations(ctx)
			w.withProbePermit(ctx, w.tick)
			w.checkProgress(ctx)
		}
		w.checkContexts(ctx, time.Now())
		timer.Reset(w.untilNext())
	}
}

// firstProbe is the discovery that readiness waits for.
func (w *watcher) firstProbe(ctx context.Context) {
	defer w.pool.finishDiscovery(w.Backend)
	ctx, cancel := context.WithTimeout(ctx, w.pool.config.DiscoveryTimeout)
	defer cancel()
	w.probe(ctx)
}

// tick runs the probes that are due. While the pool is still checking its first backends, healthy
// backends postpone their probes.
func (w *watcher) tick(ctx context.Context) {
	now := time.Now()
	if (w.pool.adding.Load() || w.pool.discovering.Load()) && w.isHealthy() {
		w.postpone(now)
	}
	if w.IsProvider() {
		w.postponeProviderProbes(now)
	}
	if !now.Before(w.dueHealth()) {
		w.probe(ctx)
	}
	if w.isHealthy() && !now.Before(w.dueScrape()) {
		if w.inbox.suspected.Swap(false) {
			w.disputeDue = true
		}
		w.scrape(ctx)
	}
	if w.isHealthy() && !now.Before(w.nextModels) {
		w.readModels(ctx, false)
	}
	w.advanceTime(now)
}

// advanceTime does what needs no probe: jobs expire, and the speed of a slow start grows.
func (w *watcher) advanceTime(now time.Time) {
	w.Jobs.expire(now)
	w.updateCondition(func(*health.Condition, time.Time) {})
}

func (w *watcher) isHealthy() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.cond.IsUp()
}

// probe checks the backend's health. A backend that comes back is inspected first, so that its
// models and its generation are right when requests return to it.
func (w *watcher) probe(ctx context.Context) {
	onlyPath := w.beginHealthCheck()
	timeout := w.probeTimeout()
	if w.generates {
		timeout *= generatingChecks
	}
	limit, cancel := context.WithTimeout(ctx, timeout)
	v, err := w.checkHealth(limit)
	cancel()
	switch {
	// Only a backend that may be returning needs a closer look. onlyPath says that a peer checks
	// the engine for this node, and that this check only tests the network path.
	case w.isHealthy(), w.asleep && onlyPath:
	case v == health.ProbeOK:
		w.inspectEngine(ctx)
	case v == health.ProbeTimeout && w.healthPath == dialect.HealthPath && !w.probedAt.Before(w.nextModels):
		w.readModels(ctx, false) // the engine's dialect decides which path to check
	}
	if v == health.ProbeOK && w.asleep {
		v, err = health.ProbeAsleep, errAsleep
	}
	if v == health.ProbeOK {
		w.checkPause(ctx)
		w.verifyWeights(ctx)
	}
	w.recordProbe(ctx, v, err)
	w.pool.entering.end(w.Backend, w.probedAt)
	w.planHealth()
	w.shareHealth()
}

// errAsleep is why an engine that passes health checks gets no requests. They would wait until it
// wakes up.
var errAsleep = errors.New("the engine is asleep: send it POST /wake_up")

func (w *watcher) recordProbe(ctx context.Context, v health.ProbeResult, err error) {
	if v != health.ProbeOK && (ctx.Err() == context.Canceled || upstream.IsOutOfResources(err)) {
		return // the watcher is ending, or the gateway is out of resources
	}
	excused := w.servedSinceProbe.Swap(false)
	if v != health.ProbeOK {
		w.count.probeFailures.Add(1)
	}
	if v == health.ProbeOK && !w.isHealthy() {
		w.client.MarkProgress() // work left undone before the outage does not count
	}
	w.updateCondition(func(c *health.Condition, now time.Time) { c.ApplyProbe(v, err, excused, now) })
	w.resumeTransfers()
	if v != health.ProbeOK && !w.isHealthy() {
		w.forgetAddress()
	}
}

// generatingChecks multiplies the timeout of a health check that makes the engine generate a token.
// SGLang's /health polls for the result once a second.
const generatingChecks = 3

// probeTimeout is how long a health check, or a reading of the model list, may take.
func (w *watcher) probeTimeout() time.Duration {
	if w.IsProvider() {
		return providerChecks * w.pool.config.HealthTimeout
	}
	return w.pool.config.HealthTimeout
}

// checkHealth runs one health check. An engine without /health is asked for its models.
func (w *watcher) checkHealth(ctx context.Context) (health.ProbeResult, error) {
	if w.IsProvider() && w.Dialect() == dialect.Generic {
		return w.checkProvider(ctx)
	}
	status, err := w.get(ctx, w.healthPath, nil)
	for err == nil && isMissingPath(status) && w.healthPath != dialect.ModelsPath {
		if w.asksReadyPath() {
			w.healthPath, w.generates = dialect.HealthPath, true
		} else {
			w.healthPath = dialect.ModelsPath
		}
		status, err = w.get(ctx, w.healthPath, nil)
	}
	return w.explainProbe(status, err)
}

// explainProbe is classifyProbe, with advice for a backend that wants a client certificate.
func (w *watcher) explainProbe(status int, err error) (health.ProbeResult, error) {
	result, err := classifyProbe(status, err)
	if status/100 == 4 && w.client.LacksCertificate() {
		err = fmt.Errorf("%w; %s", err, upstream.MissingCertificateAdvice)
	}
	return result, err
}

// asksReadyPath reports whether health checks go to the dialect's ReadyPath.
func (w *watcher) asksReadyPath() bool { return w.healthPath == w.Dialect().ReadyPath }

// detectDialect finds out which engine the backend is. If the dialect has changed, later probes use
// the new dialect's paths.
func (w *watcher) detectDialect(cards []dialect.ModelCard) {
	before := w.Dialect()
	found := dialect.Detect(cards, w.byMetrics)
	if found == before {
		return
	}
	w.engine.Update(func(e *reported.Engine) { e.Dialect = found })
	w.healthPath = cmp.Or(found.ReadyPath, dialect.HealthPath)
	w.generates = false
	w.maySleep = false
	w.propertiesFixed = false
	if found.MetricsPath() != before.MetricsPath() || found.LoadsPath != "" && w.scrapeEvery == noMetricsRetry {
		w.nextScrape = time.Now()
	}
	w.pool.updateModels(w.Backend) // their spellings follow the dialect
}

// inspectEngine reads a backend's metrics and models before it is used, for the first time or
// again.
func (w *watcher) inspectEngine(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, w.probeTimeout())
	defer cancel()
	w.mu.Lock()
	suspect := w.cond.MayHaveRestarted()
	w.returning = w.cond.HasBeenAvailable()
	w.mu.Unlock()
	w.engine.Update(func(e *reported.Engine) { e.Process.Unbroken = false })
	same := w.scrape(ctx)
	w.returning = false
	w.propertiesFixed = false
	if suspect && same == processUnknown {
		w.markNewProcess("refused connections")
		same = processNew
	}
	w.readModels(ctx, same == processNew)
}

// readModels reads the engine's model list. What was known stays if it can't be read. A list with
// other base models shows that another engine has the address, and counts as a restart. fresh says
// that the caller has counted one already.
func (w *watcher) readModels(ctx context.Context, fresh bool) {
	w.beginModelReading()
	w.modelsAsked = false
	w.nextModels = w.modelsAt.Add(timing.Jitter(modelsInterval))
	ctx, cancel := context.WithTimeout(ctx, w.probeTimeout())
	defer cancel()
	w.testNewKey(ctx)
	cards, err := w.fetchCards(ctx)
	w.listTimedOut = err != nil && ctx.Err() != nil
	if err != nil {
		w.pool.log.Debug("cannot read backend models", "backend", w.config.ID, "error", err)
		w.modelsRetry = min(max(2*w.modelsRetry, downInterval), modelsSlow)
		w.nextModels = time.Now().Add(timing.Jitter(w.modelsRetry))
		if len(w.Reported().Models.Names()) == 0 {
			w.updateCondition(func(c *health.Condition, _ time.Time) { c.SetModelListError(err.Error()) })
		}
		return
	}
	w.modelsRetry = 0
	w.updateCondition(func(c *health.Condition, _ time.Time) { c.SetModelListError("") })
	if len(cards) > 0 {
		w.listedAt = w.modelsAt
	} else if time.Since(w.listedAt) < emptyListGrace {
		return
	}
	_, hadModelMetrics := w.Reported().ModelMetricsPaths()
	seemedNIM := w.Reported().MayBeNIM()
	w.detectDialect(cards)
	w.readRole(ctx)
	w.readVersion(ctx)
	w.readProperties(ctx, cards)
	if len(cards) == 0 && len(w.Config().Models) == 0 && !w.warned {
		w.warned = true
		w.pool.log.Warn("backend lists no models: configure them", "backend", w.config.ID)
	}
	if !fresh && w.Reported().Models.IsOtherEngine(cards) {
		w.markRestarted("other models")
	}
	// names says that the served names have changed, and bases that they, or the cards' ids,
	// parents or aliases, have.
	names, bases := w.setCards(cards, w.modelsAt)
	if _, perModel := w.Reported().ModelMetricsPaths(); perModel && !hadModelMetrics {
		w.beginModelMetrics()
	}
	if w.Reported().MayBeNIM() && !seemedNIM && w.scrapeEvery == noMetricsRetry {
		w.nextScrape = time.Now() // the scrape before this list did not try NIM's path
	}
	if bases {
		w.JudgeWeights() // before it gets requests for a new name
		w.pool.updateModels(w.Backend)
	}
	if names {
		w.pool.log.Info("backend models changed", "backend", w.config.ID, "models", w.Reported().Models.Names())
	}
	w.shareModels()
}

// handleWake schedules the probe, and perhaps the reading of the model list, that was asked for.
func (w *watcher) handleWake() {
	w.healthAsked = true
	if asked := w.probedAt.Add(leastProbeGap); asked.Before(w.nextHealth) {
		w.nextHealth = asked
	}
	if w.inbox.suspected.Load() {
		w.nextScrape = w.nextHealth // an engine that has gone to sleep must get no test request
	}
	if !w.inbox.relist.Swap(false) {
		return
	}
	w.modelsAsked = true
	w.shared.modelsDigest = 0
	if asked := w.modelsAt.Add(leastModelsGap); asked.Before(w.nextModels) {
		w.nextModels = asked
	}
}

// postpone puts off what is due by one interval.
func (w *watcher) postpone(now time.Time) {
	next := now.Add(timing.Jitter(w.pool.config.HealthInterval))
	for _, due := range []*time.Time{&w.nextHealth, &w.nextScrape, &w.nextModels} {
		if due.Before(next) {
			*due = next
		}
	}
}

// planHealth schedules the next health check. It counts from the start of the last check, so that a
// check that times out does not delay the next.
func (w *watcher) planHealth() {
	interval := timing.Jitter(w.healthInterval())
	w.nextHealth = w.probedAt.Add(interval)
	if soonest := time.Now().Add(interval / 4); w.nextHealth.Before(soonest) {
		w.nextHealth = soonest
	}
}

// healthInterval is the time to the next check.
func (w *watcher) healthInterval() time.Duration {
	usual := w.pool.config.HealthInterval
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case w.cond.IsUp():
		return usual
	case time.Since(w.cond.ChangedAt()) < downSlowAfter:
		return min(usual, downInterval)
	}
	return downSlow
}

// untilNext is the time to the watcher's next task.
func (w *watcher) untilNext() time.Duration {
	next := w.dueHealth()
	earlier := func(t time.Time) {
		if t.Before(next) {
			next = t
		}
	}
	if w.isHealthy() {
		earlier(w.dueScrape())
		earlier(w.nextModels)
	}
	w.mu.Lock()
	slow := w.cond.IsStartingSlowly()
	until, open := w.cond.OpenUntil()
	w.mu.Unlock()
	if slow {
		earlier(time.Now().Add(max(w.pool.config.SlowStart/slowStartSteps, time.Millisecond)))
	}
	if open && until.After(time.Now()) && until.Before(w.nextHealth) {
		w.nextHealth = until
		earlier(until)
	}
	return max(min(w.untilTick(next), w.untilNextTurn()), 0)
}

// untilTick is the time to next, rounded up to a tick that the pool's watchers share:
// waking the process costs more than a probe, so idle backends are probed together.
func (w *watcher) untilTick(next time.Time) time.Duration {
	tick := busyTick
	if w.idle() {
		tick = idleTick
	}
	tick = min(tick, w.pool.config.HealthInterval/ticksPerCheck)
	since := next.Sub(w.pool.started)
	return time.Until(w.pool.started.Add((since + tick - 1) / tick * tick))
}

// idle reports whether the backend is so quiet that a later probe would miss nothing.
func (w *watcher) idle() bool {
	w.mu.Lock()
	calm := w.cond.IsCalm()
	w.mu.Unlock()
	return calm && w.scrapeEvery > w.pool.config.ScrapeInterval && w.pool.registry.Active(w.facts) == 0
}

const (
	maxProbeBytes = 4 << 20 // limits any response to a probe, except metrics
	keepBuffer    = 1 << 20 // larger buffers are not kept
)

var errTooLong = fmt.Errorf("response exceeds %d bytes", maxProbeBytes)

// buffers are shared by all watchers, since few of them read at the same time.
var buffers = sync.Pool{New: func() any { return new(bytes.Buffer) }}

// get asks the engine for a path on the watcher's own connection and hands the response to read,
// whose argument is valid only during the call.
func (w *watcher) get(ctx context.Context, path string, read func(body []byte) error) (status int, err error) {
	return w.getStream(ctx, path, func(body io.Reader) error {
		buf := buffers.Get().(*bytes.Buffer)
		defer recycle(buf)
		_, err := buf.ReadFrom(io.LimitReader(body, maxProbeBytes+1))
		switch {
		case err == nil && buf.Len() > maxProbeBytes:
			return errTooLong
		case err == nil && read != nil:
			return read(buf.Bytes())
		}
		return err
	})
}

// getStream is the pageGetter on the watcher's own connection.
func (w *watcher) getStream(ctx context.Context, path string, read func(body io.Reader) error) (status int, err error) {
	resp, err := w.sendProbe(ctx, path)
	if err != nil {
		return 0, err
	}
	if resp.StatusCode == http.StatusUnauthorized && !w.HasServed() {
		w.showRefusedKey(path, resp.StatusCode)
	}
	return readPage(resp, read)
}

// readPage hands the body of a 200 to read, drains any other, and closes it.
func readPage(resp *http.Response, read func(body io.Reader) error) (status int, err error) {
	defer func() { _ = resp.Body.Close() }()
	if resp.StatusCode == http.StatusOK {
		err = read(resp.Body)
	} else {
		_, err = io.Copy(io.Discard, io.LimitReader(resp.Body, maxProbeBytes))
	}
	if err != nil {
		return 0, err
	}
	return resp.StatusCode, nil
}

func recycle(buf *bytes.Buffer) {
	if buf.Cap() <= keepBuffer {
		buf.Reset()
		buffers.Put(buf)
	}
}

// classifyProbe classifies the response to a health check.
func classifyProbe(status int, err error) (health.ProbeResult, error) {
	switch {
	// A rate limit shows that the server runs.
	case err == nil && (status/100 == 2 || status == http.StatusTooManyRequests):
		return health.ProbeOK, nil
	case err == nil && status == http.StatusServiceUnavailable:
		return health.ProbeLoading, errors.New("health check answered 503: the engine is loading, paused or has failed")
	case err == nil && status == http.StatusLoopDetected:
		return health.ProbeBad, errLoop
	case err == nil:
		return health.ProbeBad, fmt.Errorf("health check answered %d", status)
	case upstream.IsRefused(err):
		return health.ProbeRefused, err
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, os.ErrDeadlineExceeded):
		return health.ProbeTimeout, fmt.Errorf("health check: %w", err)
	}
	return health.ProbeBad, fmt.Errorf("health check: %w", err)
}

// isMissingPath reports whether the engine has no such path.
func isMissingPath(status int) bool {
	return status == http.StatusNotFound || status == http.StatusMethodNotAllowed
}

// withProbePermit runs work when a slot is free, or at once when ctx has ended. The wait does not
// count toward the deadlines that work sets. The slots bound how many of the pool's watchers probe
// at once. Work that outlasts the limiter's limit releases its permit and continues.
func (w *watcher) withProbePermit(ctx context.Context, work func(context.Context)) {
	t := w.pool.probeLimiter
	positions := t.others
	if w.isHealthy() {
		positions = t.healthy
	}
	select {
	case positions <- struct{}{}:
	case <-ctx.Done():
		work(ctx)
		return
	}
	var once sync.Once
	end := func() { once.Do(func() { <-positions }) }
	defer end()
	defer time.AfterFunc(t.limit(), end).Stop()
	began := time.Now()
	work(ctx)
	if w.isHealthy() {
		t.observe(time.Since(began))
	}
}
