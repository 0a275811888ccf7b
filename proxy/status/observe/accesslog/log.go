package accesslog

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/internal/logbuffer"
	"kvca/proxy/status/observe"
	"kvca/state"
)

// Log is an access log; it implements observe.Observer.
type Log struct {
	cfg      Config
	client   *addressMask
	sink     *sink
	metrics  *metrics
	sequence *sequence
	random   func() float64
	unread   perSecondLimit // limits lines for requests rejected on their headers
	scratch  sync.Pool      // of *[]byte: lines are formatted outside the lock

	mu      sync.Mutex
	pending []byte // lines that wait to be written
	closed  bool

	wake     chan struct{} // something is pending
	halfFull chan struct{} // the buffer is half full
	stop     chan struct{}
	done     chan struct{} // the writer has ended
}

// sequence numbers a node's requests from 1, in the order in which they end. A request without a
// line has a number too, so a reader of the log can count what is missing.
type sequence struct {
	started int64 // when the numbering began, in Unix milliseconds
	last    atomic.Int64
}

// Open begins to log.
func Open(cfg Config) (*Log, error) {
	s, err := openSink(cfg.Path, cfg.Output)
	if err != nil {
		return nil, fmt.Errorf("open access log: %w", err)
	}
	return start(cfg, s, newMetrics(cfg.Registerer), &sequence{started: time.Now().UnixMilli()}), nil
}

func start(cfg Config, s *sink, m *metrics, numbers *sequence) *Log {
	l := &Log{
		cfg: cfg, client: newAddressMask(cfg.Client, cfg.Key), sink: s, metrics: m, sequence: numbers, random: rand.Float64,
		scratch: sync.Pool{New: func() any { b := make([]byte, 0, maxLine); return &b }},
		wake:    make(chan struct{}, 1), halfFull: make(chan struct{}, 1),
		stop: make(chan struct{}), done: make(chan struct{}),
	}
	go l.writeLoop()
	return l
}

// Ended implements observe.Observer. It never waits for the file.
func (l *Log) Ended(r *observe.Record) {
	seq := l.sequence.last.Add(1)
	kept := l.reasonToLog(r)
	if kept == "" {
		return
	}
	b := l.scratch.Get().(*[]byte)
	*b = l.format((*b)[:0], r, kept, seq)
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

// refusedUnread reports whether the request was rejected on its headers alone, for example for an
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
	passed int   // events in that second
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

// errTooSlow is the cause of lines that found the buffer full.
var errTooSlow = errors.New("its disk or reader is too slow, or has stalled")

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
		l.metrics.losses.Add(1, errTooSlow)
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

// Reopen reopens the file after rotation. Pending lines go to the new file. It never waits for a
// write.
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

// Values of Config.Format and Config.Client.
const (
	JSON = "json"
	Text = "text"

	ClientFull    = "full"    // the address
	ClientNetwork = "network" // its /24, or /48 of IPv6
	ClientHash    = "hash"    // a keyed hash: the same for the same address
	ClientNone    = "none"
)

// Stdout is the path that stands for standard output.
const Stdout = "-"

// Config says what is logged and where. Start from DefaultConfig. Open does not validate it: the
// flags do.
type Config struct {
	// Path is the file that is appended to; "-" is standard output.
	Path string
	// Node is the node's name. If it is set, each line has the name and the request's sequence
	// number.
	Node string
	// ClusterSize returns the number of live nodes, for each line. It must not block. It is nil for
	// a node without a cluster.
	ClusterSize func() int
	// Format is "json" or "text". Default "json".
	Format string
	// Ratio is the share of requests without error that get a line, 0 to 1. A line is about 600
	// bytes. At 1, a busy gateway writes gigabytes a day. At 0, the log has only errors and slow
	// requests. Default 1.
	Ratio float64
	// Slow is the duration from which a request is always logged. Long responses are common, so a
	// low value defeats Ratio. Default 0: off.
	Slow time.Duration
	// Client is how the client's address is logged: one of the Client constants. Default "network".
	Client string
	// User adds the end user's name, truncated to 256 bytes. Default false, since it may be a
	// personal detail.
	User bool
	// Key makes address hashes equal across nodes and restarts. Default: random.
	Key []byte
	// MaxBytes bounds each of the two buffers. If it is too small, lines are dropped whenever the
	// disk pauses. Default 1 MiB.
	MaxBytes int
	// Logger reports write errors.
	Logger *slog.Logger
	// Registerer takes the metrics; nil for none.
	Registerer prometheus.Registerer
	// Output replaces standard output, in tests.
	Output io.Writer
}

// DefaultConfig returns the defaults. Path must still be set.
func DefaultConfig() Config {
	return Config{Format: JSON, Ratio: 1, Client: ClientNetwork, MaxBytes: 1 << 20, Logger: slog.Default()}
}

// Reloadable is an access log that can be switched on, changed and switched off while requests end.
// It implements observe.Observer, and is safe for concurrent use. The zero value logs nothing.
type Reloadable struct {
	mu      sync.RWMutex
	log     *Log     // nil while it is off
	metrics *metrics // registered with the first log, and shared by all later ones
	// sequence begins with the first Apply, and continues through all later ones.
	sequence sequence
}

// Apply puts cfg in effect; one without a Path switches the log off. It waits for the pending lines
// of the previous configuration until ctx ends. If the file can't be opened, it returns an error
// and changes nothing.
func (r *Reloadable) Apply(ctx context.Context, cfg Config) (err error) {
	var s *sink
	if cfg.Path != "" {
		if s, err = openSink(cfg.Path, cfg.Output); err != nil {
			return fmt.Errorf("open access log: %w", err)
		}
	}
	if previous := r.swap(cfg, s); previous != nil {
		_ = previous.Close(ctx) // lost lines are counted in metrics
	}
	return nil
}

// swap starts a log on s, unless that is nil. No line reaches the previous log afterwards.
func (r *Reloadable) swap(cfg Config, s *sink) (previous *Log) {
	r.mu.Lock()
	defer r.mu.Unlock()
	previous = r.log
	r.log = nil
	if r.sequence.started == 0 {
		r.sequence.started = time.Now().UnixMilli()
	}
	if s == nil {
		return previous
	}
	if r.metrics == nil {
		r.metrics = newMetrics(cfg.Registerer)
	}
	r.log = start(cfg, s, r.metrics, &r.sequence)
	return previous
}

// Ended implements observe.Observer. It never waits for the file.
func (r *Reloadable) Ended(record *observe.Record) {
	r.mu.RLock()
	defer r.mu.RUnlock()
	if r.log == nil {
		r.sequence.last.Add(1)
		return
	}
	r.log.Ended(record)
}

// RecentLoss returns the lines that were lost in the last minutes, including those under an earlier
// configuration.
func (r *Reloadable) RecentLoss() logbuffer.Loss {
	r.mu.RLock()
	defer r.mu.RUnlock()
	if r.metrics == nil {
		return logbuffer.Loss{}
	}
	return r.metrics.losses.Recent()
}

// Reopen is Log.Reopen. It does nothing while the log is off.
func (r *Reloadable) Reopen() error {
	r.mu.RLock()
	log := r.log
	r.mu.RUnlock()
	if log == nil {
		return nil
	}
	return log.Reopen()
}
