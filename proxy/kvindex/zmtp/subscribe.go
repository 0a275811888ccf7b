package zmtp

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"time"

	"kvca/internal/random"
	"kvca/internal/timing"
)

// Handler gets what happens on a SUB socket. Calls for one connection come from one goroutine, in
// order: Connected, Messages, Disconnected. With Bind several connections call at the same time.
// While a call lasts nothing is read and no heartbeat is answered, so no call should block.
type Handler interface {
	// Connected is called after the handshake and the subscription, before any message. What was
	// published before is lost.
	Connected(c *Conn)
	// Message gets one message; the frames are valid during the call only.
	Message(c *Conn, frames [][]byte)
	// Disconnected comes once for each Connected, after the last message. A handler can force a
	// reconnect by closing c.
	Disconnected(c *Conn, err error)
}

const (
	minBackoff = 50 * time.Millisecond
	maxBackoff = 2 * time.Second
	// A failure that repeats is logged this often.
	repeatEvery = time.Minute
)

// Subscribe runs a SUB socket until ctx ends, and returns ctx's error, or at once the errors in the
// configuration. Every other failure is retried forever.
func Subscribe(ctx context.Context, c Config, h Handler) error {
	network, address, err := Address(c.Endpoint, c.Bind)
	for _, topic := range c.Subscribe {
		if len(topic) >= maxCommand {
			err = errors.Join(err, fmt.Errorf("subscribe: a topic of %d bytes: want less than %d", len(topic), maxCommand))
		}
	}
	if err != nil {
		return err
	}
	s := &subscriber{Config: c.withDefaults(), handler: h, network: network, address: address}
	attempt := s.connect
	if c.Bind {
		attempt = s.listen
	}
	s.retryLoop(ctx, attempt)
	return ctx.Err()
}

// subscriber is one run of Subscribe.
type subscriber struct {
	Config
	handler          Handler
	network, address string

	mu        sync.Mutex
	lastError string
	loggedAt  time.Time
}

// retryLoop repeats attempt with a growing backoff until ctx ends. A long-lived attempt resets the
// backoff.
func (s *subscriber) retryLoop(ctx context.Context, attempt func(context.Context)) {
	most := 2 * minBackoff
	for ctx.Err() == nil {
		start := time.Now()
		attempt(ctx)
		if time.Since(start) > maxBackoff+handshakeTimeout {
			most = 2 * minBackoff
		}
		timing.Sleep(ctx, minBackoff+random.N(most-minBackoff+1))
		most = min(2*most, maxBackoff)
	}
}

// connect makes one connection and serves it to its end.
func (s *subscriber) connect(ctx context.Context) {
	c, err := connect(ctx, s.Config, "SUB", s.network, s.address)
	if err != nil {
		s.failed(ctx, err)
		return
	}
	s.serve(c)
}

// serve subscribes to the topics, and hands over messages until the connection ends.
func (s *subscriber) serve(c *Conn) {
	for _, topic := range s.Subscribe {
		// A subscription is a message of the byte 1 and the topic.
		if err := c.Send(append([]byte{1}, topic...)); err != nil {
			c.Close()
			s.failed(c.ctx, fmt.Errorf("subscribe at %s: %w", s.Endpoint, err))
			return
		}
	}
	s.connected(c)
	s.handler.Connected(c)
	frames, err := c.Receive()
	for ; err == nil; frames, err = c.Receive() {
		s.handler.Message(c, frames)
	}
	c.Close()
	switch {
	case errors.Is(err, io.EOF):
		err = errors.New("closed by the peer")
	case errors.Is(err, net.ErrClosed):
		err = errors.New("closed by us")
	}
	if c.ctx.Err() == nil {
		s.Logger.Warn("event socket disconnected", "endpoint", s.Endpoint, "peer", c.Peer(), "err", err)
	}
	s.handler.Disconnected(c, err)
}

func (s *subscriber) connected(c *Conn) {
	s.mu.Lock()
	s.lastError = ""
	s.mu.Unlock()
	s.Logger.Info("event socket connected", "endpoint", s.Endpoint, "peer", c.Peer())
}

// failed reports a failed attempt to Config.Failed. It logs a new error unless the last line is
// younger than maxBackoff, and the same error again after repeatEvery.
func (s *subscriber) failed(ctx context.Context, err error) {
	if ctx.Err() != nil {
		return
	}
	s.Failed(err)
	now := time.Now()
	s.mu.Lock()
	fresh := err.Error() != s.lastError && now.Sub(s.loggedAt) > maxBackoff
	fresh = fresh || now.Sub(s.loggedAt) > repeatEvery
	if fresh {
		s.lastError, s.loggedAt = err.Error(), now
	}
	s.mu.Unlock()
	if fresh {
		s.Logger.Warn("cannot connect to event socket", "endpoint", s.Endpoint, "bind", s.Bind, "err", err)
	}
}

// listen binds and serves the publishers that connect, until ctx ends.
func (s *subscriber) listen(ctx context.Context) {
	l, err := s.Listen(ctx, s.network, s.address)
	if err != nil {
		s.failed(ctx, fmt.Errorf("bind %s: %w", s.Endpoint, err))
		return
	}
	var publishers sync.WaitGroup
	defer publishers.Wait()
	unhook := context.AfterFunc(ctx, func() { l.Close() })
	defer unhook()
	defer l.Close()
	s.accept(ctx, l, &publishers)
}

// accept starts a goroutine for each publisher. Beyond maxPublishers a connection is closed at
// once. If it stayed in the backlog, it would look connected to its publisher.
func (s *subscriber) accept(ctx context.Context, l net.Listener, publishers *sync.WaitGroup) {
	room := make(chan struct{}, maxPublishers)
	for {
		nc, err := l.Accept()
		if ctx.Err() != nil {
			if err == nil {
				nc.Close()
			}
			return
		}
		if err != nil { // such as no file descriptor left; connected publishers stay
			s.failed(ctx, fmt.Errorf("accept at %s: %w", s.Endpoint, err))
			timing.Sleep(ctx, maxBackoff)
			continue
		}
		select {
		case room <- struct{}{}:
			publishers.Go(func() {
				defer func() { <-room }()
				s.serveAccepted(ctx, nc)
			})
		default:
			nc.Close()
			s.failed(ctx, fmt.Errorf("publisher at %s refused: the limit of %d connections is reached", s.Endpoint, maxPublishers))
		}
	}
}

// serveAccepted serves one publisher to its end.
func (s *subscriber) serveAccepted(ctx context.Context, nc net.Conn) {
	c, err := open(ctx, nc, s.Config, "SUB")
	if err != nil {
		s.failed(ctx, fmt.Errorf("handshake with a publisher at %s: %w", s.Endpoint, err))
		return
	}
	s.serve(c)
}

// keepAlive detects within 25 s that a host has vanished, even if its publisher sends no
// heartbeats.
var keepAlive = net.KeepAliveConfig{Enable: true, Idle: 10 * time.Second, Interval: 5 * time.Second, Count: 3}

// unsentTimeout is keepAlive's bound for when this side's PINGs are unacknowledged. TCP then sends
// no keep-alive, and would retry for 15 minutes.
const unsentTimeout = 25 * time.Second

// Connect is the default Dial: TCP with keep-alive, or a Unix socket.
func Connect(ctx context.Context, network, address string) (net.Conn, error) {
	d := net.Dialer{KeepAliveConfig: keepAlive}
	return d.DialContext(ctx, network, address)
}

// Listen binds a socket as ZeroMQ does: a Unix socket that a dead process has left
// behind is taken over.
func Listen(ctx context.Context, network, address string) (net.Listener, error) {
	c := net.ListenConfig{KeepAliveConfig: keepAlive}
	l, err := c.Listen(ctx, network, address)
	if network != "unix" || !errors.Is(err, syscall.EADDRINUSE) {
		return l, err
	}
	probe, dialErr := Connect(ctx, network, address)
	if dialErr == nil {
		probe.Close()
		return nil, err
	}
	info, statErr := os.Lstat(address)
	if !errors.Is(dialErr, syscall.ECONNREFUSED) || statErr != nil || info.Mode().Type() != os.ModeSocket {
		return nil, err
	}
	if removeErr := os.Remove(address); removeErr != nil {
		return nil, fmt.Errorf("replace a stale socket: %w", removeErr)
	}
	return c.Listen(ctx, network, address)
}
