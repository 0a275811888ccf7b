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

// PoolConfig says how backends are watched and connected to. A zero value of a
// field means its default, unless the field says otherwise. NewPool does not validate it: the flags do.
type PoolConfig struct {
	// HealthInterval is the time between two health checks of a backend that is
	// up. Default 2 s. Shorter costs processor time on both sides; longer sends
	// more requests to an engine whose port is open and whose core is dead.
	HealthInterval time.Duration

	// HealthTimeout bounds one check. Default 2 s. Shorter takes busy engines for dead ones; longer
	// delays the detection of one that hangs. A backend that has begun an answer since the last
	// check is not blamed for a late one.
	HealthTimeout time.Duration

	// ScrapeInterval is the time between two readings of the metrics of a backend
	// that works. Default 1 s. An idle backend is read ever less often, down to
	// every eighth health check. Shorter costs up to 0.3 ms of processor time a
	// reading; longer lets traffic that bypasses the gateway go unseen.
	ScrapeInterval time.Duration

	// ConnectTimeout bounds name lookup and connect, each. Default 2 s. Shorter fails over distant links; longer
	// keeps a request waiting on a host that is gone. A TLS handshake is the engine's work, and has LostAfter.
	ConnectTimeout time.Duration

	// HeaderTimeout bounds the wait for response headers. Default 0: none, since a
	// queued prefill may take minutes. Any bound cuts off the longest prompts
	// first.
	HeaderTimeout time.Duration

	// LostAfter is how long a backend with requests may answer nothing at all, or make no progress,
	// before they are ended. Default 45 s. Shorter cuts off servers that do one thing at a time;
	// longer keeps clients waiting on a frozen engine.
	LostAfter time.Duration

	// UpgradeTimeout bounds the wait for the answer to a WebSocket's handshake.
	// Default 10 s: no prefill comes before it. Longer lets a backend that never
	// answers hold places among the WebSockets.
	UpgradeTimeout time.Duration

	// IdleTimeout is how long a connection to a backend is kept unused. Default
	// 4 s. At or above the engine's own keep-alive (5 s in uvicorn) requests meet
	// connections that the engine is closing; far below it, light traffic
	// connects anew for each request.
	IdleTimeout time.Duration

	// MaxConns bounds the connections to one backend. Default 1024. A request that
	// finds none free waits, as long as its context lasts; too many let one slow
	// engine exhaust the gateway's file descriptors.
	MaxConns int

	// BreakerFailures is how many failures in a row open a backend's breaker.
	// Default 3. With 1 a single bad answer ejects a backend; with many a broken
	// engine answers as many clients with errors.
	BreakerFailures int

	// SlowStart is the time in which a backend that returns from an outage grows
	// from a tenth of its weight to the whole. Default 10 s; negative: none. Its
	// cache is empty: at once, and the whole queue falls on it; too slow, and the
	// others carry its share for longer than they need to.
	SlowStart time.Duration

	// DiscoveryTimeout bounds the first look at a backend, for which readiness
	// waits. Default 3 s. Shorter may answer 404 for models that a slow engine
	// serves; longer delays the node's start by a backend that is down.
	DiscoveryTimeout time.Duration

	// Zone is where this node runs. Backends of another zone are marked as remote, for
	// policies that spare the way there. Default: none, and none is remote.
	Zone string

	// Dial connects to backends. Default: TCP with keep-alive. Backends inside the
	// process, and tests, put theirs here.
	Dial func(ctx context.Context, network, address string) (net.Conn, error)

	// Resolver keeps the addresses of backends that are given by name. Default: a name is
	// looked up at each connect, so that a name server that fails is an outage.
	Resolver Resolver

	// OnChange is called after a backend came or went, or its health or models changed, from
	// any goroutine and without a lock held. It must return at once. Default: none.
	OnChange func()

	// OnObservation gets what this node's probes find, for the peers' Pool.TakeObservation. It is called
	// from each backend's watcher, and must return at once. Default: none.
	OnObservation func(id string, body []byte)

	// Logger gets one line per event that an operator would act on. Default: none.
	Logger *slog.Logger

	// Registerer gets the pool's metrics. Default: none.
	Registerer prometheus.Registerer
}

// Resolver turns names into addresses; *dns.Resolver is one.
type Resolver interface {
	// Dialer makes a dial that connects to addresses connect to names too.
	Dialer(dial func(ctx context.Context, network, address string) (net.Conn, error)) func(ctx context.Context, network, address string) (net.Conn, error)
	// Forget drops the addresses of a host: a backend did not answer there.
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
