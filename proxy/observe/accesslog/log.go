package accesslog

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"kvca/proxy/observe"
	"kvca/state"
)

// Log is an access log; it implements observe.Observer.
type Log struct {
	cfg     Config
	client  *addressMask
	sink    *sink
	metrics *metrics
	random  func() float64
	unread  perSecondLimit // limits lines for requests refused on their headers
	scratch sync.Pool      // of *[]byte: lines are formatted outside the lock

	mu      sync.Mutex
	pending []byte // lines that wait to be written
	closed  bool

	wake     chan struct{} // something is pending
	halfFull chan struct{} // the buffer is half full
	stop     chan struct{}
	done     chan struct{} // the writer has ended
}

// Open begins to log.
func Open(cfg Config) (*Log, error) {
	s, err := openSink(cfg.Path, cfg.Output)
	if err != nil {
		return nil, fmt.Errorf("open access log: %w", err)
	}
	return start(cfg, s, newMetrics(cfg.Registerer)), nil
}

func start(cfg Config, s *sink, m *metrics) *Log {
	l := &Log{
		cfg: cfg, client: newAddressMask(cfg.Client, cfg.Key), sink: s, metrics: m, random: rand.Float64,
		scratch: sync.Pool{New: func() any { b := make([]byte, 0, maxLine); return &b }},
		wake:    make(chan struct{}, 1), halfFull: make(chan struct{}, 1),
		stop: make(chan struct{}), done: make(chan struct{}),
	}
	go l.writeLoop()
	return l
}

// Ended implements observe.Observer. It never waits for the file.
func (l *Log) Ended(r *observe.Record) {
	kept := l.reasonToLog(r)
	if kept == "" {
		return
	}
	b := l.scratch.Get().(*[]byte)
	*b = l.format((*b)[:0], r, kept)
	l.enqueue(*b)
	l.scratch.Put(b)
}

// Why a request has a line.
const (
	keptSample = "sample"
	keptError  = "error"
	keptSlow   = "slow"
)

// reasonToLog returns why the request is logged, or "" to skip it.
func (l *Log) reasonToLog(r *observe.Record) string {
	failed := r.Status < 100 || r.Status >= 400 || r.Code != "" || r.End == observe.EndRefused || r.End == observe.EndBroken
	switch {
	case failed && (!refusedUnread(r) || l.unread.allow(time.Now())):
		return keptError
	case l.cfg.Slow > 0 && r.Duration >= l.cfg.Slow:
		return keptSlow
	case l.cfg.Ratio >= 1 || l.cfg.Ratio > 0 && l.random() < l.cfg.Ratio:
		return keptSample
	}
	return ""
}

// refusedUnread reports whether the request was refused on its headers alone, for example for an
// invalid key. A client can send such requests almost for free.
func refusedUnread(r *observe.Record) bool {
	return r.Status >= 400 && r.Status < 500 && r.Tenant == "" && r.BodyBytes == 0 && r.Attempts == 0
}

// maxUnread is how many of those are logged as errors per second. The rest are sampled.
const maxUnread = 10

// perSecondLimit allows maxUnread events per second.
type perSecondLimit struct {
	mu     sync.Mutex
	second int64 // Unix
	passed int   // in it
}

func (s *perSecondLimit) allow(now time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if second := now.Unix(); second != s.second {
		s.second, s.passed = second, 0
	}
	s.passed++
	return s.passed <= maxUnread
}

// enqueue appends a line to what is pending, or drops it.
func (l *Log) enqueue(line []byte) {
	l.mu.Lock()
	before := len(l.pending)
	switch {
	case l.closed:
		l.mu.Unlock()
		l.metrics.closed.Inc()
		return
	case before+len(line) > l.cfg.MaxBytes:
		l.mu.Unlock()
		l.metrics.full.Inc()
		return
	}
	l.pending = append(l.pending, line...)
	after := len(l.pending)
	l.mu.Unlock()
	if before == 0 {
		state.Wake(l.wake)
	}
	if half := l.cfg.MaxBytes / 2; before < half && after >= half {
		state.Wake(l.halfFull)
	}
}

// Reopen reopens the file after rotation. Pending lines go to the new file.
func (l *Log) Reopen() error {
	if err := l.sink.reopen(time.Now()); err != nil {
		return fmt.Errorf("reopen access log: %w", err)
	}
	return nil
}

// Close flushes pending lines, waiting until ctx ends at most. Later lines are dropped.
func (l *Log) Close(ctx context.Context) error {
	l.mu.Lock()
	again := l.closed
	l.closed = true
	l.mu.Unlock()
	if !again {
		close(l.stop)
	}
	select {
	case <-l.done:
		return l.sink.close()
	case <-ctx.Done():
		return fmt.Errorf("close access log: pending lines could not be written in time: %w", ctx.Err())
	}
}
