package zmtp

import (
	"cmp"
	"context"
	"log/slog"
	"net"
	"time"
)

// Config describes one socket. A zero value of a field means its default.
type Config struct {
	// Endpoint is tcp://host:port or ipc:///path. With Bind it is listened on, and
	// the host may be *; else it is connected to.
	Endpoint string

	// Bind lets publishers connect to us: what an engine needs whose own endpoint
	// names a host, since such an engine connects.
	Bind bool

	// Subscribe holds the prefixes of topics that are wanted. Default: one empty
	// one, which is everything.
	Subscribe []string

	// MaxFrame bounds one frame, in bytes. Default 64 MiB. A frame beyond it ends
	// the connection: too small, and a full batch can never be received.
	MaxFrame int

	// MaxMessage bounds the frames of one message together, in bytes. Default
	// 128 MiB.
	MaxMessage int

	// Heartbeat is the interval of our PINGs. Default 5 s; negative: none. A peer that has ever
	// answered one is dropped after three intervals of silence, and is asked to do the same with
	// us. If it is too short, a paused peer is taken for dead.
	Heartbeat time.Duration

	// WriteTimeout bounds one Send. Default 5 s. A peer that doesn't read for as
	// long is dropped.
	WriteTimeout time.Duration

	// Failed is called with each attempt that ended before Connected, from the
	// goroutine that made it. Default: none.
	Failed func(error)

	// Dial connects. Default Connect, which looks a name up each time.
	Dial func(ctx context.Context, network, address string) (net.Conn, error)

	// Listen binds. Default: the package's Listen.
	Listen func(ctx context.Context, network, address string) (net.Listener, error)

	// Logger gets one line per event that an operator would act on. Default: none.
	Logger *slog.Logger
}

const (
	defaultMaxFrame   = 64 << 20
	defaultMaxMessage = 128 << 20
	defaultHeartbeat  = 5 * time.Second

	connectTimeout   = 5 * time.Second
	handshakeTimeout = 5 * time.Second
	writeTimeout     = 5 * time.Second

	maxPublishers = 16
)

func (c Config) withDefaults() Config {
	if len(c.Subscribe) == 0 {
		c.Subscribe = []string{""}
	}
	c.MaxFrame = cmp.Or(c.MaxFrame, defaultMaxFrame)
	c.MaxMessage = cmp.Or(c.MaxMessage, max(defaultMaxMessage, c.MaxFrame))
	c.Heartbeat = cmp.Or(c.Heartbeat, defaultHeartbeat)
	c.WriteTimeout = cmp.Or(c.WriteTimeout, writeTimeout)
	if c.Failed == nil {
		c.Failed = func(error) {}
	}
	if c.Dial == nil {
		c.Dial = Connect
	}
	if c.Listen == nil {
		c.Listen = Listen
	}
	c.Logger = cmp.Or(c.Logger, slog.New(slog.DiscardHandler))
	return c
}
