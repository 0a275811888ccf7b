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

	"github.com/prometheus/client_golang/prometheus"

	"kvca/internal/collect"
	"kvca/internal/ratelog"
	"kvca/state"
)

// Config configures a Listener.
type Config struct {
	// Name identifies the listener in logs and metrics, such as "listen" or "admin".
	Name string
	// TLS is nil for plain HTTP.
	TLS *tls.Config
	// MaxConnections limits open connections; 0 means no limit. At the limit, a new connection
	// evicts the longest idle one, or waits if none is idle. If it is too low, clients keep
	// reconnecting. If it is too high, they use up the descriptors needed for backends.
	MaxConnections int
	// IdleTimeout is how long a connection may stay without a request. Default: [IdleTimeout].
	IdleTimeout time.Duration
	// OutOfDescriptors, if not nil, is called when Accept fails for lack of file descriptors. It
	// may close idle connections of all listeners.
	OutOfDescriptors func()
	// Metrics may be nil.
	Metrics *Metrics
	// Logger may be nil.
	Logger *slog.Logger
}

// Listener limits client connections and terminates TLS for an http.Server prepared by Attach.
type Listener struct {
	net.Listener
	cfg     Config
	metrics listenerMetrics
	closing sync.Once
	closed  chan struct{}
	// changed wakes a waiting Accept when a permit may be free.
	changed chan struct{}

	unused atomic.Int64 // see Unused

	mu      sync.Mutex
	permits connPermits

	// Only Accept uses the remaining fields.
	evicted  int // connections closed for others since that was last logged
	failed   int // connections not accepted since that was last logged
	logLimit ratelog.Limiter
}

// NewListener wraps l. Closing the result closes l.
func NewListener(l net.Listener, cfg Config) *Listener {
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	return &Listener{
		Listener: l, cfg: cfg, metrics: cfg.Metrics.of(cfg.Name), permits: connPermits{max: cfg.MaxConnections},
		closed: make(chan struct{}), changed: make(chan struct{}, 1), logLimit: ratelog.Limiter{Every: time.Minute},
	}
}

// Accept returns the next *Conn once a permit is free, without waiting for client data. Only one
// goroutine may call it at a time.
func (l *Listener) Accept() (net.Conn, error) {
	transport, err := l.Listener.Accept()
	if err != nil {
		l.acceptFailed(err)
		return nil, err
	}
	if err := l.waitForPermit(); err != nil {
		transport.Close()
		return nil, err
	}
	c := newConn(transport, l)
	l.unused.Add(1)
	l.mu.Lock()
	l.permits.setIdle(c, time.Now())
	l.mu.Unlock()
	return c, nil
}

// waitForPermit takes a connection permit. It fails only if the listener is closed.
func (l *Listener) waitForPermit() error {
	for {
		now := time.Now()
		l.mu.Lock()
		evicted, retry, ok := l.permits.acquire(now)
		l.mu.Unlock()
		if evicted != nil {
			evicted.transport.Close()
			l.metrics.closedForLimit.Inc()
			l.evicted++
			l.warnEvicted(now)
		}
		if ok {
			if evicted == nil {
				l.metrics.open.Inc()
			}
			return nil
		}
		if retry == 0 && l.logLimit.Allow("busy", now) {
			l.cfg.Logger.Warn("all client connections have requests in flight: new ones wait; raise --max-client-connections",
				slog.String("listener", l.cfg.Name), slog.Int("limit", l.cfg.MaxConnections))
		}
		if err := l.waitForChange(retry); err != nil {
			return err
		}
	}
}

func (l *Listener) warnEvicted(now time.Time) {
	if !l.logLimit.Allow("evicted", now) {
		return
	}
	l.cfg.Logger.Warn("client connections are at their limit: the longest idle ones are closed to make room",
		slog.String("listener", l.cfg.Name), slog.Int("limit", l.cfg.MaxConnections), slog.Int("closed", l.evicted))
	l.evicted = 0
}

// waitForChange waits until a permit may be free, or for limit if that is not 0.
func (l *Listener) waitForChange(limit time.Duration) error {
	var late <-chan time.Time
	if limit > 0 {
		late = time.After(limit)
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
	if l.failed++; l.logLimit.Allow("failed", time.Now()) {
		l.cfg.Logger.Error(message, slog.String("listener", l.cfg.Name), slog.Int("times", l.failed), slog.String("error", err.Error()))
		l.failed = 0
	}
}

// CloseIdle closes the longest idle quarter of the idle connections, rounded up.
func (l *Listener) CloseIdle() {
	now := time.Now()
	l.mu.Lock()
	var evicted []*Conn
	for range (l.permits.idle.length + l.permits.unauthorized.length + 3) / 4 {
		c, _ := l.permits.evict(now)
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

// Close closes the listener and aborts a waiting Accept.
func (l *Listener) Close() error {
	l.closing.Do(func() { close(l.closed) })
	return l.Listener.Close()
}

// Unused is the number of open connections whose first request has not reached the handler yet.
func (l *Listener) Unused() int64 { return l.unused.Load() }

// notify wakes a waiting Accept.
func (l *Listener) notify() { state.Wake(l.changed) }

// IdleTimeout is how long the listener waits for a connection's first request. Give its HTTP server
// the same for later ones.
func (l *Listener) IdleTimeout() time.Duration { return cmp.Or(l.cfg.IdleTimeout, IdleTimeout) }

// Metrics is shared by all listeners of a process. A nil *Metrics counts nothing.
type Metrics struct {
	expiry      *prometheus.GaugeVec
	reloads     *prometheus.CounterVec
	connections *prometheus.GaugeVec
	closed      *prometheus.CounterVec
}

// NewMetrics registers the metrics; reg may be nil.
func NewMetrics(reg prometheus.Registerer) *Metrics {
	f := collect.With(reg)
	return &Metrics{
		expiry:      f.GaugeVec("kvca_tls_certificate_expiry_seconds", "Unix time of the earliest expiry in the listener's certificate chain.", "listener"),
		reloads:     f.CounterBy("kvca_tls_reload_total", "Times that changed certificate files were read, by result: ok or failed.", "result", "ok", "failed"),
		connections: f.GaugeVec("kvca_client_connections", "Open connections of the listener.", "listener"),
		closed: f.CounterVec("kvca_client_connections_closed_total",
			"Idle connections that were closed to accept new ones, by the limit that was reached: connections or descriptors.", "listener", "reason"),
	}
}

func (m *Metrics) reloaded(err error) {
	result := "ok"
	if err != nil {
		result = "failed"
	}
	m.reloads.WithLabelValues(result).Inc()
}

// listenerMetrics are the metrics of one listener.
type listenerMetrics struct {
	open prometheus.Gauge
	// Idle connections that were closed because of --max-client-connections, and
	// because the process had no file descriptor left.
	closedForLimit, closedForDescriptors prometheus.Counter
}

func (m *Metrics) of(listener string) listenerMetrics {
	if m == nil {
		m = NewMetrics(nil)
	}
	return listenerMetrics{
		m.connections.WithLabelValues(listener),
		m.closed.WithLabelValues(listener, "connections"),
		m.closed.WithLabelValues(listener, "descriptors"),
	}
}

// minIdleTime is how long a connection must be idle before it can be evicted, so that a request on
// its way has arrived. A connection that last got a 401 can be evicted at once.
const minIdleTime = time.Second

// connPermits counts a listener's connections and orders the idle ones for eviction. The caller
// locks it and supplies the time.
type connPermits struct {
	max  int // 0 for no bound
	open int
	// idle connections have no request in flight, nor one that has begun to arrive. Those in
	// unauthorized got a 401 as their last response.
	idle, unauthorized idleQueue
}

// acquire takes a permit, evicting an idle connection if needed, which the caller must close. If
// none can be evicted, ok is false and retry is the time until one can, or 0 if all are busy.
func (p *connPermits) acquire(now time.Time) (evicted *Conn, retry time.Duration, ok bool) {
	if p.max > 0 && p.open >= p.max {
		evicted, retry = p.evict(now)
		if evicted == nil {
			return nil, retry, false
		}
	}
	p.open++
	return evicted, 0, true
}

// evict frees the permit of the longest idle connection, unauthorized ones first. retry is as for
// acquire.
func (p *connPermits) evict(now time.Time) (c *Conn, retry time.Duration) {
	if c = p.firstUnauthorized(now); c == nil {
		if c, retry = p.longestIdle(now); c == nil {
			return nil, retry
		}
	}
	p.release(c)
	return c, 0
}

// firstUnauthorized returns an evictable connection that last got a 401. A recently active HTTP/2
// connection may be retrying with a key, so it moves to the ordinary queue.
func (p *connPermits) firstUnauthorized(now time.Time) *Conn {
	for c := p.unauthorized.first; c != nil; c = p.unauthorized.first {
		if now.Sub(c.lastRead) >= minIdleTime {
			return c
		}
		c.unauthorized.Store(false)
		p.setIdle(c, now)
	}
	return nil
}

// longestIdle returns an evictable ordinary connection. A recently active HTTP/2 connection may
// have begun a request, so it moves to the back.
func (p *connPermits) longestIdle(now time.Time) (c *Conn, retry time.Duration) {
	for c = p.idle.first; c != nil; c = p.idle.first {
		if retry = minIdleTime - now.Sub(c.idleSince); retry > 0 {
			return nil, retry
		}
		if now.Sub(c.lastRead) >= minIdleTime {
			return c, 0
		}
		p.setIdle(c, now)
	}
	return nil, 0
}

// release frees a connection's permit. It is idempotent.
func (p *connPermits) release(c *Conn) {
	if c.released {
		return
	}
	p.setBusy(c)
	c.released = true
	p.open--
}

// setIdle moves a connection to the back of its idle queue.
func (p *connPermits) setIdle(c *Conn, now time.Time) {
	if c.released {
		return
	}
	p.setBusy(c)
	c.idleSince, c.queue = now, &p.idle
	if c.unauthorized.Load() {
		c.queue = &p.unauthorized
	}
	c.queue.push(c)
}

// setBusy protects a connection from eviction.
func (p *connPermits) setBusy(c *Conn) {
	if c.queue != nil {
		c.queue.remove(c)
		c.queue = nil
	}
}

// idleQueue is an intrusive list, longest idle first.
type idleQueue struct {
	first, last *Conn
	length      int
}

func (q *idleQueue) push(c *Conn) {
	if c.previous, c.next = q.last, nil; q.last == nil {
		q.first = c
	} else {
		q.last.next = c
	}
	q.last = c
	q.length++
}

func (q *idleQueue) remove(c *Conn) {
	if c.previous == nil {
		q.first = c.next
	} else {
		c.previous.next = c.next
	}
	if c.next == nil {
		q.last = c.previous
	} else {
		c.next.previous = c.previous
	}
	c.previous, c.next = nil, nil
	q.length--
}
