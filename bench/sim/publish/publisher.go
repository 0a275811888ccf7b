package publish

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"

	"kvca/proxy/kvindex/zmtp"
)

// Publisher is a simulated engine's event sockets. Its methods are safe from any
// goroutine.
type Publisher struct {
	c           Config
	pub, router net.Listener // nil where there is none
	stop        context.CancelFunc
	running     sync.WaitGroup
	replaying   chan struct{} // holds one token while a replay is sent

	mu          sync.Mutex
	life        context.Context    // the connections' context, which ends at Restart or Close
	cut         context.CancelFunc // ends life
	next        uint64
	ring        ring
	faults      faults
	held        *batch // the first of two that are to be swapped
	subscribers map[*subscriber]struct{}
	lost        uint64 // batches that didn't fit a subscriber's queue
}

// batch is one numbered payload.
type batch struct {
	seq     uint64
	payload []byte
}

// New opens the sockets. If the PUB socket connects instead of binding, it keeps retrying until
// Close, whether or not anyone listens.
func New(c Config) (*Publisher, error) {
	if err := c.Validate(); err != nil {
		return nil, err
	}
	c = c.withDefaults()
	ctx, stop := context.WithCancel(context.Background())
	p := &Publisher{
		c: c, stop: stop,
		replaying:   make(chan struct{}, 1),
		ring:        ring{bound: c.Buffer},
		faults:      faults{},
		subscribers: map[*subscriber]struct{}{},
	}
	p.life, p.cut = context.WithCancel(context.Background())
	if err := p.open(ctx); err != nil {
		p.Close()
		return nil, err
	}
	return p, nil
}

// open binds what is to be bound and starts the sockets.
func (p *Publisher) open(ctx context.Context) error {
	var err error
	if p.c.binds() {
		if p.pub, err = p.listen(ctx, p.c.Endpoint); err != nil {
			return fmt.Errorf("bind the PUB: %w", err)
		}
	}
	if p.c.Replay != "" {
		if p.router, err = p.listen(ctx, p.c.Replay); err != nil {
			return fmt.Errorf("bind the ROUTER: %w", err)
		}
	}
	if p.pub != nil {
		p.running.Go(func() { p.accept(ctx, p.pub, "PUB", p.serveSubscriber) })
	} else {
		p.running.Go(func() { p.connect(ctx) })
	}
	if p.router != nil {
		p.running.Go(func() { p.accept(ctx, p.router, "ROUTER", p.serveReplays) })
	}
	return nil
}

// Publish numbers a batch and queues it for every subscriber. The payload is
// copied.
func (p *Publisher) Publish(payload []byte) {
	p.mu.Lock()
	defer p.mu.Unlock()
	b := batch{seq: p.next, payload: bytes.Clone(payload)}
	p.next++
	if first := p.held; first != nil {
		p.held = nil
		p.ring.push(b)
		p.send(b)
		p.send(*first)
		return
	}
	fault := p.faults.take(Lost, Hole, Twice, Swapped)
	if fault != Hole {
		p.ring.push(b)
	}
	switch fault {
	case Lost, Hole:
	case Swapped:
		p.held = &b
	case Twice:
		p.send(b)
		p.send(b)
	default:
		p.send(b)
	}
}

// send queues a batch for all subscribers whose topics match. The caller holds mu.
func (p *Publisher) send(b batch) {
	for s := range p.subscribers {
		if !s.offer(b, p.c.Topic, p.c.Queue) {
			p.lost++
		}
	}
}

// Fault arms a fault for the next n batches, pairs of batches or replays, as the
// kind says. It adds to what is armed already.
func (p *Publisher) Fault(kind Fault, n int) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.faults.arm(kind, n)
}

// Restart simulates a new engine at the same address: it closes all connections, resets the
// sequence numbers to 0, empties the replay buffer and clears all faults.
func (p *Publisher) Restart() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.cut()
	p.life, p.cut = context.WithCancel(context.Background())
	p.next, p.ring, p.held, p.faults = 0, ring{bound: p.c.Buffer}, nil, faults{}
	p.subscribers = map[*subscriber]struct{}{}
}

// Subscribers is how many connections have subscribed to the topic.
func (p *Publisher) Subscribers() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	n := 0
	for s := range p.subscribers {
		if s.wants(p.c.Topic) {
			n++
		}
	}
	return n
}

// Dropped is how many batches did not fit a subscriber's queue, in all.
func (p *Publisher) Dropped() uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.lost
}

// Endpoint returns the address that subscribers connect to. If the PUB socket connects instead of
// binding, it returns the configured endpoint.
func (p *Publisher) Endpoint() string {
	if p.pub == nil {
		return p.c.Endpoint
	}
	return endpointOf(p.pub)
}

// ReplayEndpoint returns the address for replay requests, or "" if replay is off.
func (p *Publisher) ReplayEndpoint() string {
	if p.router == nil {
		return ""
	}
	return endpointOf(p.router)
}

// endpointOf returns the endpoint at which this host can connect to a listener.
func endpointOf(l net.Listener) string {
	switch addr := l.Addr().(type) {
	case *net.UnixAddr:
		return "ipc://" + addr.Name
	case *net.TCPAddr:
		if addr.IP.IsUnspecified() {
			return fmt.Sprintf("tcp://127.0.0.1:%d", addr.Port)
		}
	}
	return "tcp://" + l.Addr().String()
}

// Close closes the sockets, and drops queued batches. It may be called again.
func (p *Publisher) Close() error {
	p.stop()
	p.mu.Lock()
	p.cut()
	p.mu.Unlock()
	var errs []error
	for _, l := range []net.Listener{p.pub, p.router} {
		if l != nil {
			if err := l.Close(); err != nil && !errors.Is(err, net.ErrClosed) {
				errs = append(errs, err)
			}
		}
	}
	p.running.Wait()
	return errors.Join(errs...)
}

// Config describes an engine's event sockets. A zero value of a field means its
// default.
type Config struct {
	// Endpoint is the PUB socket's endpoint. As in vLLM, it is bound if it contains * or ::, or is
	// ipc://, and otherwise connected to. Port 0 or * picks a free port.
	Endpoint string

	// Bind binds the PUB whatever the endpoint looks like.
	Bind bool

	// Replay is the ROUTER's endpoint, which is always bound. Default: no replay.
	Replay string

	// Topic goes out with each batch. Default: empty.
	Topic string

	// Buffer is how many batches can be replayed. Default 10,000.
	Buffer int

	// Queue is how many batches may wait for one subscriber. Default 100,000.
	Queue int

	// OldReplay omits the topic from replays, as vLLM did until v0.25 and SGLang does.
	OldReplay bool

	// Dial and Listen make the connections. Default: TCP and Unix sockets. Tests can substitute an
	// in-memory network.
	Dial   func(ctx context.Context, network, address string) (net.Conn, error)
	Listen func(ctx context.Context, network, address string) (net.Listener, error)
}

const (
	defaultBuffer = 10_000
	defaultQueue  = 100_000
)

func (c Config) withDefaults() Config {
	c.Buffer = cmp.Or(c.Buffer, defaultBuffer)
	c.Queue = cmp.Or(c.Queue, defaultQueue)
	if c.Listen == nil {
		c.Listen = zmtp.Listen
	}
	return c
}

// binds says whether the PUB is bound.
func (c Config) binds() bool {
	return c.Bind || strings.Contains(c.Endpoint, "*") || strings.Contains(c.Endpoint, "::") ||
		strings.HasPrefix(c.Endpoint, "ipc://")
}

// Validate returns all errors in the configuration, joined into one.
func (c Config) Validate() error {
	var faults []error
	_, _, err := zmtp.Address(c.Endpoint, c.binds())
	faults = append(faults, err)
	if c.Replay != "" {
		if _, _, err := zmtp.Address(c.Replay, true); err != nil {
			faults = append(faults, fmt.Errorf("replay: %w", err))
		}
	}
	if c.Buffer < 0 || c.Queue < 0 {
		faults = append(faults, fmt.Errorf("buffer, queue: %d, %d: want 1 or more, or 0 for the default", c.Buffer, c.Queue))
	}
	return errors.Join(faults...)
}

// wire is the configuration of one connection. vLLM's sockets send no heartbeats.
func (c Config) wire() zmtp.Config {
	return zmtp.Config{Endpoint: c.Endpoint, Heartbeat: -1, Dial: c.Dial}
}

// Fault is a way in which batches or replays go wrong.
type Fault string

const (
	// Lost batches are numbered and kept for a replay, but not sent.
	Lost Fault = "lost"
	// Hole batches are numbered and neither sent nor kept: no replay has them.
	Hole Fault = "hole"
	// Twice batches are sent two times in a row.
	Twice Fault = "twice"
	// Swapped pairs of batches are sent in the wrong order. The first of a pair
	// waits for the second.
	Swapped Fault = "swapped"
	// ShortReplay replays stop after half of the batches, without an end.
	ShortReplay Fault = "short-replay"
)

const maxArmed = 1 << 30

// faults counts, for each kind, how often it is still to happen.
type faults map[Fault]int

func (f faults) arm(kind Fault, n int) error {
	switch kind {
	case Lost, Hole, Twice, Swapped, ShortReplay:
	default:
		return fmt.Errorf("fault: %q is none: want %q, %q, %q, %q or %q", kind, Lost, Hole, Twice, Swapped, ShortReplay)
	}
	if n < 1 || n > maxArmed-f[kind] {
		return fmt.Errorf("fault: %q %d times can't be: want 1 to %d", kind, n, maxArmed-f[kind])
	}
	f[kind] += n
	return nil
}

// take consumes and returns the first of the kinds that is armed, or returns "".
func (f faults) take(kinds ...Fault) Fault {
	for _, kind := range kinds {
		if f[kind] > 0 {
			f[kind]--
			return kind
		}
	}
	return ""
}
