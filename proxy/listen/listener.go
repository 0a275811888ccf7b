package listen

import (
	"cmp"
	"crypto/tls"
	"errors"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// Config configures a Listener.
type Config struct {
	// Name is the listener's in logs and metrics, such as "listen" or "admin".
	Name string
	// TLS is what clients have to speak; nil for plain HTTP.
	TLS *tls.Config
	// MaxConnections bounds the open connections, 0 for no bound. Beyond it, the longest
	// idle connection is closed for each new one, and new ones wait while none is idle.
	// Too low a bound has clients connect again and again; too high a one lets them take
	// the file descriptors that connections to backends need.
	MaxConnections int
	// IdleTimeout is how long a connection may stay without a request. Default: [IdleTimeout].
	IdleTimeout time.Duration
	// OutOfDescriptors is called where a connection can't be accepted because the
	// process has no file descriptor left; it may close idle connections of all
	// listeners. It may be nil.
	OutOfDescriptors func()
	// Metrics may be nil.
	Metrics *Metrics
	// Logger may be nil.
	Logger *slog.Logger
}

// Listener accepts connections of clients for an http.Server that was prepared by
// Attach. It bounds them, and takes TLS off them.
type Listener struct {
	net.Listener
	cfg     Config
	metrics listenerMetrics
	closing sync.Once
	closed  chan struct{}
	// changed has a value once a place may have become free for an Accept that waits.
	changed chan struct{}

	mu     sync.Mutex
	places places

	// What follows belongs to Accept.
	evicted             int // connections closed for others since that was last logged
	failed              int // connections not accepted since that was last logged
	logEvicted, logBusy logInterval
	logFailed           logInterval
}

// NewListener wraps l, which it closes with itself.
func NewListener(l net.Listener, cfg Config) *Listener {
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	return &Listener{
		Listener: l, cfg: cfg, metrics: cfg.Metrics.of(cfg.Name), places: places{max: cfg.MaxConnections},
		closed: make(chan struct{}), changed: make(chan struct{}, 1),
	}
}

// Accept returns the next connection, a *Conn, as soon as there is a place for it. It
// does not wait for anything that the client sends. One goroutine may call it at a time,
// as http.Server does.
func (l *Listener) Accept() (net.Conn, error) {
	transport, err := l.Listener.Accept()
	if err != nil {
		l.acceptFailed(err)
		return nil, err
	}
	if err := l.waitForPlace(); err != nil {
		transport.Close()
		return nil, err
	}
	c := newConn(transport, l)
	l.mu.Lock()
	l.places.setIdle(c, time.Now())
	l.mu.Unlock()
	return c, nil
}

// waitForPlace takes a place for a connection. It fails only once the listener is closed.
func (l *Listener) waitForPlace() error {
	for {
		now := time.Now()
		l.mu.Lock()
		evicted, retry, ok := l.places.take(now)
		l.mu.Unlock()
		if evicted != nil {
			evicted.transport.Close()
			l.metrics.closedForLimit.Inc()
			l.evicted++
			l.warnOfEviction(now)
		}
		if ok {
			if evicted == nil {
				l.metrics.open.Inc()
			}
			return nil
		}
		if retry == 0 && l.logBusy.allow(now) {
			l.cfg.Logger.Warn("all client connections have requests in flight: new ones wait; raise --max-client-connections",
				slog.String("listener", l.cfg.Name), slog.Int("limit", l.cfg.MaxConnections))
		}
		if err := l.waitForChange(retry); err != nil {
			return err
		}
	}
}

func (l *Listener) warnOfEviction(now time.Time) {
	if !l.logEvicted.allow(now) {
		return
	}
	l.cfg.Logger.Warn("client connections are at their limit: the longest idle ones are closed to make room",
		slog.String("listener", l.cfg.Name), slog.Int("limit", l.cfg.MaxConnections), slog.Int("closed", l.evicted))
	l.evicted = 0
}

// waitForChange waits until a place may be free, for at most limit if that is not 0.
func (l *Listener) waitForChange(limit time.Duration) error {
	var late <-chan time.Time
	if limit > 0 {
		timer := time.NewTimer(limit)
		defer timer.Stop()
		late = timer.C
	}
	select {
	case <-l.changed:
	case <-late:
	case <-l.closed:
		return &net.OpError{Op: "accept", Net: "tcp", Addr: l.Addr(), Err: net.ErrClosed}
	}
	return nil
}

// acceptFailed logs why no connection can be accepted. The server tries again.
func (l *Listener) acceptFailed(err error) {
	if errors.Is(err, net.ErrClosed) {
		return
	}
	message := "client connection not accepted"
	if errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE) {
		message = "client connection not accepted: out of file descriptors; idle connections are closed; raise the limit (LimitNOFILE, ulimit -n)"
		if l.cfg.OutOfDescriptors != nil {
			l.cfg.OutOfDescriptors()
		}
	}
	if l.failed++; l.logFailed.allow(time.Now()) {
		l.cfg.Logger.Error(message, slog.String("listener", l.cfg.Name), slog.Int("times", l.failed), slog.String("error", err.Error()))
		l.failed = 0
	}
}

// CloseIdle closes a quarter of the connections that are idle, the longest idle ones,
// and at least one if there is any.
func (l *Listener) CloseIdle() {
	now := time.Now()
	l.mu.Lock()
	var evicted []*Conn
	for range (l.places.idle.length + l.places.unauthorized.length + 3) / 4 {
		c, _ := l.places.evict(now)
		if c == nil {
			break
		}
		evicted = append(evicted, c)
	}
	l.mu.Unlock()
	for _, c := range evicted {
		c.transport.Close()
		l.metrics.open.Dec()
		l.metrics.closedForDescriptors.Inc()
	}
	l.notify()
}

// Close ends the listener, and an Accept that waits for a place.
func (l *Listener) Close() error {
	l.closing.Do(func() { close(l.closed) })
	return l.Listener.Close()
}

// notify has an Accept that waits look for a place again.
func (l *Listener) notify() {
	select {
	case l.changed <- struct{}{}:
	default:
	}
}

// logInterval lets one line a minute into the log.
type logInterval struct{ last atomic.Int64 }

func (i *logInterval) allow(now time.Time) bool {
	last := i.last.Load()
	return now.UnixNano()-last >= int64(time.Minute) && i.last.CompareAndSwap(last, now.UnixNano())
}

// IdleTimeout is how long the listener waits for a connection's first request. Give its HTTP server
// the same for later ones.
func (l *Listener) IdleTimeout() time.Duration { return cmp.Or(l.cfg.IdleTimeout, IdleTimeout) }
