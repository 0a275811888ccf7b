package zmtp

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net"
	"strconv"
	"strings"
	"time"
)

// Config describes one socket. A zero value of a field means its default.
type Config struct {
	// Endpoint is tcp://host:port or ipc:///path. With Bind it is listened on, and the host may be
	// *. Otherwise it is connected to.
	Endpoint string

	// Bind lets publishers connect to this socket. An engine needs that if its own endpoint has a
	// host, since such an engine connects instead of listening.
	Bind bool

	// Subscribe holds the prefixes of topics that are wanted. Default: one empty prefix, which
	// matches everything.
	Subscribe []string

	// MaxFrame bounds one frame, in bytes. Default 64 MiB. A frame beyond it ends the connection,
	// so if it is too small, a full batch can never be received.
	MaxFrame int

	// MaxMessage bounds the frames of one message together, in bytes. Default
	// 128 MiB.
	MaxMessage int

	// Heartbeat is the interval of this side's PINGs. Default 5 s; negative: none. A peer that has
	// ever answered one is dropped after three intervals of silence, and is asked to do the same
	// with this side. If it is too short, a paused peer is treated as dead.
	Heartbeat time.Duration

	// WriteTimeout bounds one Send. Default 5 s. A peer that doesn't read for that long is dropped.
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

// Address gives the network and address, as package net takes them, of an endpoint as ZeroMQ writes
// it: tcp://host:port, where IPv6 may be written without its brackets, or ipc:///path. To bind, the
// host may be * and the port * or 0.
func Address(endpoint string, bind bool) (network, address string, err error) {
	scheme, rest, _ := strings.Cut(endpoint, "://")
	switch scheme {
	case "tcp":
		address, err = tcpAddress(endpoint, rest, bind)
		return "tcp", address, err
	case "ipc":
		if rest == "" || rest == "@" || strings.Contains(rest, "*") {
			return "", "", fmt.Errorf("endpoint: %q names no path: want something like ipc:///run/engine/events", endpoint)
		}
		return "unix", rest, nil
	}
	return "", "", fmt.Errorf("endpoint: %.200q can't be used: want tcp://host:port or ipc:///path", endpoint)
}

func tcpAddress(endpoint, rest string, bind bool) (string, error) {
	colon := strings.LastIndexByte(rest, ':')
	if colon < 0 {
		return "", fmt.Errorf("endpoint: %q has no port: want tcp://host:port", endpoint)
	}
	host, port := rest[:colon], rest[colon+1:]
	if inner, ok := strings.CutPrefix(host, "["); ok && strings.HasSuffix(inner, "]") {
		host = inner[:len(inner)-1]
	}
	if strings.ContainsAny(host, "/[] \t\r\n") {
		return "", fmt.Errorf("endpoint: %q: %q is not a host: want tcp://host:port", endpoint, host)
	}
	if bind && host == "*" {
		host = ""
	} else if host == "" || host == "*" {
		return "", fmt.Errorf("endpoint: %q has no host: want one to connect to, or tcp://*:port to bind", endpoint)
	}
	if bind && port == "*" {
		port = "0"
	}
	n, err := strconv.ParseUint(port, 10, 16)
	if err != nil || (n == 0 && !bind) {
		return "", fmt.Errorf("endpoint: %q: %q is not a port: want 1 to 65535", endpoint, port)
	}
	return net.JoinHostPort(host, port), nil
}
