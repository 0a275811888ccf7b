package upstream

import (
	"context"
	"crypto/tls"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"time"
)

// Config describes the way to one backend. It has no defaults: the pool fills every member that is not
// marked as optional, and backend.PoolConfig explains the limits.
type Config struct {
	// Backend is the backend's ID, for errors and logs.
	Backend string
	// Base is what targets are joined to. Its scheme is http, https or h2c.
	Base *url.URL
	// TLS is nil unless the scheme is https.
	TLS *tls.Config
	// Dial connects to HOST:PORT, and looks up a name.
	Dial DialFunc

	MaxConns       int
	ConnectTimeout time.Duration
	HeaderTimeout  time.Duration // 0 for none
	IdleTimeout    time.Duration
	UpgradeTimeout time.Duration
	LostAfter      time.Duration

	// ProbeHeader goes with Probe, AskAside and pings.
	ProbeHeader http.Header
	// PingPath is asked of a backend that is silent. The engine must answer it without its scheduler.
	PingPath string

	// OnRefused is called when a request's connect is refused or has no route, before Do returns.
	OnRefused func(err error)
	// HasOtherBackend reports whether another backend could take a request for the model. It is called
	// under the stall watch's lock, and must not call the Client.
	HasOtherBackend func(model string) bool
	// ClosesPortLast reports whether a refused connect shows that the engine will finish none of its requests.
	ClosesPortLast func() bool

	Logger *slog.Logger
}

// DialFunc is the signature of net.Dialer.DialContext.
type DialFunc = func(ctx context.Context, network, address string) (net.Conn, error)
