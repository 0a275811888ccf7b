// Package logbuffer keeps a program independent of its logs. A [Writer] takes lines without waiting for their reader, a [LineWriter]
// leaves no half line behind when a disk is full, and [Losses] remembers for the node's status what a log has lost.
package logbuffer

import (
	"bytes"
	"errors"
	"io"
	"sync"
	"sync/atomic"
	"time"
)

// Writer is an io.Writer that never waits and never fails. It copies each write into a buffer, which one goroutine writes out at
// once. A write that does not fit is dropped whole, and counted. It is safe for concurrent use.
type Writer struct {
	out      *LineWriter
	maxBytes int
	losses   Losses

	full, failed atomic.Int64 // lines
	onRecovery   atomic.Pointer[func(lostLines int64)]

	mu      sync.Mutex
	pending []byte
	closed  bool

	wake chan struct{} // something is pending, or the Writer is closed
	done chan struct{} // the goroutine has ended
}

// errTooSlow is the cause of lines that found the buffer full.
var errTooSlow = errors.New("its reader is too slow, or has stalled")

// New starts a Writer, which the caller must close. maxBytes bounds the buffer that fills, and the one that is being written.
func New(out io.Writer, maxBytes int) *Writer {
	w := &Writer{out: NewLineWriter(out), maxBytes: maxBytes, wake: make(chan struct{}, 1), done: make(chan struct{})}
	go w.writeLoop()
	return w
}

// OnRecovery has report called when the output works again after a loss, so that the log can name its own gap. It runs on the
// Writer's goroutine, and may write to the Writer.
func (w *Writer) OnRecovery(report func(lostLines int64)) { w.onRecovery.Store(&report) }

// Write implements io.Writer. It always returns len(p) and nil.
func (w *Writer) Write(p []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.closed || len(w.pending)+len(p) > w.maxBytes {
		w.drop(&w.full, p, errTooSlow)
		return len(p), nil
	}
	w.pending = append(w.pending, p...)
	w.wakeLoop()
	return len(p), nil
}

func (w *Writer) wakeLoop() {
	select {
	case w.wake <- struct{}{}:
	default:
	}
}

func (w *Writer) drop(counter *atomic.Int64, text []byte, cause error) {
	lines := int64(max(bytes.Count(text, newline), 1))
	counter.Add(lines)
	w.losses.Add(lines, cause)
}

func (w *Writer) writeLoop() {
	defer close(w.done)
	var batch []byte
	var reported int64 // lost lines
	for closed := false; !closed; {
		<-w.wake
		w.mu.Lock()
		batch, w.pending = w.pending, batch[:0]
		closed = w.closed
		w.mu.Unlock()
		if len(batch) == 0 {
			continue
		}
		if n, err := w.out.Write(batch); err != nil {
			w.drop(&w.failed, batch[n:], err)
			continue
		}
		lost := w.full.Load() + w.failed.Load()
		if report := w.onRecovery.Load(); lost > reported && report != nil && w.hasCaughtUp() {
			(*report)(lost - reported)
			reported = lost
		}
	}
}

// hasCaughtUp reports whether nothing is pending, so that the line about a gap finds room.
func (w *Writer) hasCaughtUp() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.pending) == 0
}

// Dropped returns how many lines found the buffer full, and how many the output refused.
func (w *Writer) Dropped() (full, failed int64) { return w.full.Load(), w.failed.Load() }

// RecentLoss is [Losses.Recent] for both kinds of dropped lines.
func (w *Writer) RecentLoss() Loss { return w.losses.Recent() }

// Close waits up to timeout for the pending lines. If the output has stalled, the goroutine stays in its write, which nothing can
// interrupt. Later writes are dropped.
func (w *Writer) Close(timeout time.Duration) {
	w.mu.Lock()
	w.closed = true
	w.mu.Unlock()
	w.wakeLoop()
	select {
	case <-w.done:
	case <-time.After(timeout):
	}
}
