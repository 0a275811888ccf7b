package backend

import (
	"time"

	"kvca/proxy/backend/dialect"
	"kvca/proxy/backend/reported"
)

// markRestarted starts a new generation, which invalidates what was learned about the cache.
func (w *watcher) markRestarted(sign string) {
	w.engine.Update(func(e *reported.Engine) {
		e.Generation++
		e.Restarts++
		e.RankLimit = reported.RankLimit{}
	})
	w.returnsExperts.Store(false)
	w.contextCheck.stop()
	w.contextCheck = contextCheck{}
	w.propertiesFixed = false
	w.shared.modelsDigest = 0
	w.pool.registry.Void(w.facts)
	w.Jobs.releaseAll()
	w.client.MarkProgress()
	w.pool.log.Warn("backend restarted", "backend", w.config.ID, "sign", sign)
}

// process says whether two scrapes reached the same engine process.
type process uint8

const (
	processUnknown process = iota
	processSame
	processNew
)

// maxWorkerStartGap is how far apart, in seconds, the workers of one engine may start.
const maxWorkerStartGap = 60

// startPrecision is by how many seconds two readings of one process's start may differ.
const startPrecision = 0.5

// detectRestart compares the engine's process with the process in the last scrape. An earlier start
// time means another worker behind the same address, not a restart. After an outage, a much earlier
// one means that an older engine has taken over the address.
func (w *watcher) detectRestart(load dialect.Load) (p process) {
	defer func() {
		if w.work = load.Work; p == processNew {
			w.start = load.Start
		}
		w.start = max(w.start, load.Start)
	}()
	switch {
	case load.Start > 0 && w.start > 0 && load.Start > w.start+startPrecision:
		return processNew
	case load.Start > 0 && w.returning && load.Start < w.start-maxWorkerStartGap:
		return processNew
	case load.Start > 0 && w.start > 0:
		return processSame
	case load.Start == 0 && load.Work < w.work:
		// Otherwise a model has been unloaded with its counters.
		if _, perModel := w.Reported().ModelMetricsPaths(); !perModel {
			return processNew
		}
	}
	return processUnknown
}

// markNewProcess is markRestarted for an engine whose process has ended. An engine that unloads its
// model when idle only seems to have restarted.
func (w *watcher) markNewProcess(sign string) {
	now := time.Now()
	w.mu.Lock()
	if !w.cond.IsOutagePlanned(now) && !w.maySleep {
		w.history.restarts.add(now)
	}
	startedAt := w.estimateStart(now)
	w.mu.Unlock()
	w.engine.Update(func(e *reported.Engine) {
		e.Process = reported.Process{StartedAt: startedAt, ListedAt: e.Process.ListedAt}
	})
	w.JudgeWeights()
	w.markRestarted(sign)
}

// estimateStart returns reported.Inventory.StartedAt for a process that has just been found to be
// new. The engine's clock counts only within what this node has seen. w.mu is held.
func (w *watcher) estimateStart(now time.Time) time.Time {
	reportedAt := w.reportedStart(now)
	switch {
	case w.cond.IsDown() && reportedAt.Before(w.cond.ChangedAt()):
		return w.cond.ChangedAt()
	case reportedAt.IsZero():
		return w.scrapedAt
	}
	return reportedAt
}

// reportedStart returns the start of the process according to the engine's metrics, but no later
// than now. It is zero if the metrics lack it.
func (w *watcher) reportedStart(now time.Time) time.Time {
	if w.start <= 0 {
		return time.Time{}
	}
	return time.UnixMilli(int64(min(w.start*1000, float64(now.UnixMilli()))))
}

// noteFirstStart records the start of a process that ran before this node first saw it.
func (w *watcher) noteFirstStart() {
	if w.start > 0 && w.Reported().Process.StartedAt.IsZero() {
		w.engine.Update(func(e *reported.Engine) { e.Process.StartedAt = w.reportedStart(time.Now()) })
	}
}

// noteProcess counts a scrape that has reached a far older process than the one before. start is 0
// if unknown.
func (w *watcher) noteProcess(start float64) {
	if start > 0 && start < w.lastStart-maxWorkerStartGap {
		w.mu.Lock()
		w.history.processSwitches.add(time.Now())
		w.mu.Unlock()
	}
	w.lastStart = start
}
