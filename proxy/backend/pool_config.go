package backend

import (
	"cmp"
	"context"
	"log/slog"
	"net"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/proxy/backend/upstream"
)

// PoolConfig says how backends are watched and connected to. A zero value of a field means its
// default, unless the field says otherwise. NewPool does not validate it, since the flags do.
type PoolConfig struct {
	// HealthInterval is the time between two health checks of a backend that is up. Default 2 s. A
	// shorter interval costs CPU on both sides. A longer one sends more requests to an engine whose
	// port is open and whose core is dead.
	HealthInterval time.Duration

	// HealthTimeout bounds one check. Default 2 s. A shorter timeout mistakes busy engines for dead
	// ones. A longer one delays the detection of an engine that hangs. A backend that has begun a
	// response since the last check is not blamed for a late check.
	HealthTimeout time.Duration

	// ScrapeInterval is the time between two readings of the metrics of a backend that is busy.
	// Default 1 s. An idle backend is read less and less often, down to every eighth health check.
	// A shorter interval costs more CPU, up to 0.3 ms per reading. A longer one lets traffic that
	// bypasses the gateway go unseen.
	ScrapeInterval time.Duration

	// ConnectTimeout bounds name lookup and connect, each. Default 2 s. A shorter timeout fails on
	// distant links. A longer one keeps a request waiting on a host that is gone. A TLS handshake
	// is the engine's work, and has LostAfter.
	ConnectTimeout time.Duration

	// HeaderTimeout bounds the wait for response headers. Default 0: none, since a
	// queued prefill may take minutes. Any bound cuts off the longest prompts
	// first.
	HeaderTimeout time.Duration

	// LostAfter is how long a backend with requests may send nothing at all, or make no progress,
	// before its requests are ended. Default 45 s. A shorter time disconnects servers that do one
	// thing at a time. A longer one keeps clients waiting on a frozen engine.
	LostAfter time.Duration

	// UpgradeTimeout bounds the wait for the response to a WebSocket's handshake. Default 10 s: no
	// prefill comes before it. A longer timeout lets a backend that never responds use up the limit
	// of WebSockets.
	UpgradeTimeout time.Duration

	// IdleTimeout is how long a connection to a backend is kept unused. Default 4 s. At or above
	// the engine's own keep-alive (5 s in uvicorn) requests meet connections that the engine is
	// closing. Far below it, light traffic opens a new connection for each request.
	IdleTimeout time.Duration

	// MaxConns bounds the connections to one backend. Default 1024. A request that finds none free
	// waits, as long as its context lasts. A limit that is too high lets one slow engine exhaust
	// the gateway's file descriptors.
	MaxConns int

	// BreakerFailures is how many failures in a row open a backend's circuit breaker. Default 3.
	// With 1 a single bad response ejects a backend. With a high number, a broken engine fails that
	// many requests first.
	BreakerFailures int

	// SlowStart is the time in which a backend that returns from an outage grows from 10 % of its
	// weight to 100 %. Default 10 s. A negative value disables it. The backend's cache is empty, so
	// with too short a time the whole queue falls on it. With too long a time, the other backends
	// carry its share for longer than they need to.
	SlowStart time.Duration

	// DiscoveryTimeout bounds the first probe of a backend, for which readiness waits. Default 3 s.
	// With a shorter timeout, the gateway may return 404 for models that a slow engine serves. With
	// a longer one, a backend that is down delays the node's start.
	DiscoveryTimeout time.Duration

	// Zone is where this node runs. Backends of another zone are marked as remote, for policies
	// that avoid cross-zone traffic. Default: none, and no backend is remote.
	Zone string

	// Dial connects to backends. Default: TCP with keep-alive. Backends inside the process, and
	// tests, set their own.
	Dial func(ctx context.Context, network, address string) (net.Conn, error)

	// Resolver caches the addresses of backends that are given by name. Default: a name is looked
	// up at each connect, so a failing name server causes an outage.
	Resolver Resolver

	// OnChange is called after a backend was added or removed, or its health or models changed,
	// from any goroutine and without a lock held. It must return at once. Default: none.
	OnChange func()

	// OnObservation gets what this node's probes find, for the peers' Pool.TakeObservation. It is
	// called from each backend's watcher, and must return at once. Default: none.
	OnObservation func(id string, body []byte)

	// Logger gets one line per event that an operator would act on. Default: none.
	Logger *slog.Logger

	// Registerer gets the pool's metrics. Default: none.
	Registerer prometheus.Registerer
}

// Resolver turns names into addresses; *dns.Resolver is one.
type Resolver interface {
	// Dialer wraps a dial function that takes addresses, so that it takes names too.
	Dialer(dial func(ctx context.Context, network, address string) (net.Conn, error)) func(ctx context.Context, network, address string) (net.Conn, error)
	// Forget drops the addresses of a host, because a backend did not respond there.
	Forget(host string)
}

func (c PoolConfig) withDefaults() PoolConfig {
	c.HealthInterval = cmp.Or(c.HealthInterval, 2*time.Second)
	c.HealthTimeout = cmp.Or(c.HealthTimeout, 2*time.Second)
	c.ScrapeInterval = cmp.Or(c.ScrapeInterval, time.Second)
	c.ConnectTimeout = cmp.Or(c.ConnectTimeout, 2*time.Second)
	c.LostAfter = cmp.Or(c.LostAfter, 45*time.Second)
	c.UpgradeTimeout = cmp.Or(c.UpgradeTimeout, 10*time.Second)
	c.IdleTimeout = cmp.Or(c.IdleTimeout, 4*time.Second)
	c.SlowStart = cmp.Or(c.SlowStart, 10*time.Second)
	c.DiscoveryTimeout = cmp.Or(c.DiscoveryTimeout, 3*time.Second)
	c.MaxConns = cmp.Or(c.MaxConns, 1024)
	c.BreakerFailures = cmp.Or(c.BreakerFailures, 3)
	if c.Dial == nil {
		c.Dial = (&net.Dialer{Timeout: c.ConnectTimeout, KeepAliveConfig: upstream.KeepAlive}).DialContext
	}
	if c.OnChange == nil {
		c.OnChange = func() {}
	}
	c.Logger = cmp.Or(c.Logger, slog.New(slog.DiscardHandler))
	return c
}

// idleScrapeInterval is the longest time between two scrapes of an engine that has metrics.
func (c *PoolConfig) idleScrapeInterval() time.Duration {
	return max(idleScrapeHealth*c.HealthInterval, c.ScrapeInterval)
}
