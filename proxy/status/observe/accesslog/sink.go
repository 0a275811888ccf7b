package accesslog

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/internal/collect"
	"kvca/internal/logbuffer"
)

// checkEvery is the minimum time between checks for rotation.
const checkEvery = time.Second

// sink is the file, or standard output. Its lock is held during a write, which may stall, so only
// the writer waits for it.
type sink struct {
	path string // "" for standard output
	// reopenDue asks the next write to reopen the file.
	reopenDue atomic.Bool

	mu      sync.Mutex
	out     *logbuffer.LineWriter
	file    *os.File // nil for standard output
	checked time.Time
}

func openSink(path string, standard io.Writer) (*sink, error) {
	if path == Stdout {
		return &sink{out: logbuffer.NewLineWriter(cmp.Or[io.Writer](standard, os.Stdout))}, nil
	}
	s := &sink{path: path}
	return s, s.open(time.Now())
}

// Check reports whether Open could write to path. It leaves no file behind, because one created by
// root could lock the service's user out.
func Check(path string) error {
	if path == Stdout {
		return nil
	}
	info, err := os.Stat(path)
	switch {
	case errors.Is(err, os.ErrNotExist):
		probe, err := os.CreateTemp(filepath.Dir(path), ".kvca-check-*")
		if err != nil {
			return fmt.Errorf("%s can't be made: %w", path, errors.Unwrap(err))
		}
		probe.Close()
		return os.Remove(probe.Name())
	case err != nil:
		return err
	case info.Mode()&os.ModeNamedPipe != 0:
		return errNamedPipe(path)
	}
	file, err := os.OpenFile(path, os.O_APPEND|os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	return file.Close()
}

func errNamedPipe(path string) error {
	return fmt.Errorf("%s is a named pipe: name a file, or %q for standard output", path, Stdout)
}

// open opens the file and closes the previous one. The caller holds mu once the sink is shared.
func (s *sink) open(now time.Time) error {
	// Opening a pipe waits for its reader.
	if info, err := os.Stat(s.path); err == nil && info.Mode()&os.ModeNamedPipe != 0 {
		return errNamedPipe(s.path)
	}
	file, err := os.OpenFile(s.path, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o640)
	if err != nil {
		return err
	}
	if s.file != nil {
		s.file.Close() // writes are unbuffered, so nothing is lost
	}
	s.out, s.file, s.checked = logbuffer.AppendingTo(file), file, now
	return nil
}

// reopen opens the file again. During a write it leaves that to the next one.
func (s *sink) reopen(now time.Time) error {
	if !s.mu.TryLock() {
		s.reopenDue.Store(true)
		return nil
	}
	defer s.mu.Unlock()
	if s.path == "" {
		return nil
	}
	return s.open(now)
}

// write writes whole lines, and returns the size of those that the output has accepted. If a
// rotated file can't be replaced, it keeps using it and returns the error.
func (s *sink) write(lines []byte, now time.Time) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var moved error
	if due := s.reopenDue.Swap(false); s.path != "" && (due || now.Sub(s.checked) >= checkEvery) {
		s.checked = now
		if due || s.rotated() {
			moved = s.open(now)
		}
	}
	n, err := s.out.Write(lines)
	return n, cmp.Or(err, moved)
}

// rotated reports whether the path no longer leads to the open file.
func (s *sink) rotated() bool {
	there, err := os.Stat(s.path)
	if err != nil {
		return errors.Is(err, os.ErrNotExist)
	}
	open, err := s.file.Stat()
	return err == nil && !os.SameFile(there, open)
}

// close may be called again.
func (s *sink) close() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.file == nil {
		return nil
	}
	err := s.file.Close()
	s.path, s.file, s.out = "", nil, logbuffer.NewLineWriter(io.Discard)
	return err
}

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
	n, err := l.sink.write(batch, time.Now())
	l.metrics.lines.Add(float64(bytes.Count(batch[:n], []byte{'\n'})))
	if lost := bytes.Count(batch[n:], []byte{'\n'}); lost > 0 {
		l.metrics.failed.Add(float64(lost))
		l.metrics.losses.Add(int64(lost), err)
	}
	switch {
	case err == nil && failing:
		l.cfg.Logger.Info("access log writes have recovered", "path", l.cfg.Path)
	case err == nil || failing:
	case n == len(batch):
		l.cfg.Logger.Error("access log can't be reopened: lines go to the rotated file", "path", l.cfg.Path, "error", err)
	default:
		l.cfg.Logger.Error("access log can't be written: lines are lost", "path", l.cfg.Path, "error", err)
	}
	return err != nil
}

type metrics struct {
	lines                prometheus.Counter
	full, failed, closed prometheus.Counter
	losses               logbuffer.Losses // of full and failed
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
