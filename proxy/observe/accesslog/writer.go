package accesslog

import (
	"bytes"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/state/collect"
)

// flushAfter is how long lines are batched before a write.
const flushAfter = 200 * time.Millisecond

// writeLoop is the writer's goroutine.
func (l *Log) writeLoop() {
	defer close(l.done)
	var spare []byte
	failing := false
	for open := true; open; {
		open = l.waitForBatch()
		l.mu.Lock()
		batch := l.pending
		l.pending = spare[:0]
		l.mu.Unlock()
		failing = l.flush(batch, failing)
		spare = batch
	}
}

// waitForBatch waits until a batch is due. It returns false when the log is closing.
func (l *Log) waitForBatch() bool {
	select {
	case <-l.stop:
		return false
	case <-l.wake:
	}
	select {
	case <-l.stop:
		return false
	case <-l.halfFull:
	case <-time.After(flushAfter):
	}
	return true
}

// flush writes a batch and reports whether writing fails. It logs only the first failure and the
// recovery.
func (l *Log) flush(batch []byte, failing bool) bool {
	if len(batch) == 0 {
		return failing
	}
	lines := float64(bytes.Count(batch, []byte{'\n'}))
	if err := l.sink.write(batch, time.Now()); err != nil {
		l.metrics.failed.Add(lines)
		if !failing {
			l.cfg.Logger.Error("access log can't be written: lines are lost", "path", l.cfg.Path, "error", err)
		}
		return true
	}
	l.metrics.lines.Add(lines)
	if failing {
		l.cfg.Logger.Info("access log writes have recovered", "path", l.cfg.Path)
	}
	return false
}

type metrics struct {
	lines                prometheus.Counter
	full, failed, closed prometheus.Counter
}

func newMetrics(reg prometheus.Registerer) *metrics {
	f := collect.With(reg)
	dropped := f.CounterVec("kvca_access_log_dropped_total",
		"Lost access log lines, by reason: full (the disk is too slow), write (a write failed), closed (after shutdown).", "reason")
	return &metrics{
		lines:  f.Counter("kvca_access_log_lines_total", "Lines of the access log that were written."),
		full:   dropped.WithLabelValues("full"),
		failed: dropped.WithLabelValues("write"),
		closed: dropped.WithLabelValues("closed"),
	}
}
