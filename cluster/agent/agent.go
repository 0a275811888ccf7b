package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"kvca/cluster/link"
	"kvca/cluster/wire"
	"kvca/state"
	"kvca/state/ring"
)

// The versions of the protocol between agents and nodes that this agent speaks.
const (
	minProtocol = 1
	maxProtocol = 1
)

// Agent streams its replicas to a node.
type Agent struct {
	cfg      Config
	log      *slog.Logger
	replicas []*Replica
	byID     map[wire.SourceID]*Replica
	changed  chan struct{}
	epochs   atomic.Uint64
	status   atomic.Pointer[Status]
	token    atomic.Pointer[[]byte] // see SetToken
}

// New returns an agent whose replicas can be fed at once. Run streams them.
func New(cfg Config) (*Agent, error) {
	if err := cfg.validate(); err != nil {
		return nil, err
	}
	a := &Agent{cfg: cfg, log: cfg.Logger, byID: make(map[wire.SourceID]*Replica), changed: make(chan struct{}, 1)}
	a.status.Store(new(Status))
	a.token.Store(&cfg.Token)
	memory := &memory{maxBytes: cfg.MaxBytes, onFull: sync.OnceFunc(func() {
		a.log.Warn("memory limit reached, so the nodes don't learn of some blocks: raise --max-bytes", "max_bytes", cfg.MaxBytes)
	})}
	for _, b := range cfg.Backends {
		for rank := range b.Ranks {
			id := wire.SourceID{Key: ring.Key(b.ID), Rank: rank}
			if other := a.byID[id]; other != nil {
				return nil, fmt.Errorf("agent: backends %q and %q have the same key: rename one", other.backend, b.ID)
			}
			m := newReplica(b.ID, id, memory, a.wake)
			a.replicas, a.byID[id] = append(a.replicas, m), m
		}
	}
	return a, nil
}

// Sink returns the replica that receives the events of a backend's rank.
func (a *Agent) Sink(backend string, rank int) (*Replica, error) {
	m := a.byID[wire.SourceID{Key: ring.Key(backend), Rank: rank}]
	if m == nil {
		return nil, fmt.Errorf("agent: backend %q rank %d: not among the agent's backends", backend, rank)
	}
	return m, nil
}

// SetToken replaces Config.Token for the next link. A node ends the current one when its own file
// changes. SetToken fails, and changes nothing, unless the token has 16 to 1,024 bytes. Any
// goroutine may call it.
func (a *Agent) SetToken(token []byte) error {
	if len(token) < minToken || len(token) > maxToken {
		return fmt.Errorf("a token of %d bytes: want %d to %d, as in the nodes' file", len(token), minToken, maxToken)
	}
	a.token.Store(new(slices.Clone(token)))
	return nil
}

func (a *Agent) wake() { state.Wake(a.changed) }

// Pauses between two links.
const (
	minPause = 50 * time.Millisecond
	maxPause = 2 * time.Second
	// refusedPause follows a refusal, which only a change of configuration can fix.
	refusedPause = 3 * time.Second
	// stableAfter is the uptime of a link after which the backoff starts over.
	stableAfter = 5 * time.Second
)

// Run streams until ctx ends, and waits for its goroutines.
func (a *Agent) Run(ctx context.Context) error {
	pause := minPause
	for i := rand.IntN(len(a.cfg.Nodes)); ; i++ {
		began := time.Now()
		err := a.call(ctx, a.cfg.Nodes[i%len(a.cfg.Nodes)])
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if time.Since(began) >= stableAfter {
			pause = minPause
		}
		a.logFailure(err)
		wait := pause/2 + rand.N(pause/2)
		if pause = min(2*pause, maxPause); link.Refused(err) {
			wait = refusedPause/2 + rand.N(refusedPause/2)
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(wait):
		}
	}
}

// call keeps one link with a node until it ends.
func (a *Agent) call(ctx context.Context, addr string) error {
	s := &stream{a: a, addr: addr}
	return link.Call(ctx, link.CallConfig{
		Addr: addr, Name: a.cfg.Name, Token: *a.token.Load(), MinProtocol: minProtocol, MaxProtocol: maxProtocol,
		Dial: a.cfg.Dial, TLS: a.cfg.TLS, Receiver: s, Logger: a.log,
	})
}

// logFailure logs why there is no link, once for each reason.
func (a *Agent) logFailure(err error) {
	if err == nil {
		err = errors.New("the link ended")
	}
	if was := a.status.Swap(&Status{Problem: err.Error()}); was.Problem != err.Error() {
		a.log.Warn("forwarder is not connected to any node", "error", err)
	}
}

func (a *Agent) linked(node, addr string) {
	a.status.Store(&Status{Node: node})
	a.log.Info("forwarder is streaming events", "node", node, "address", addr)
}

// Status describes an agent's link.
type Status struct {
	// Node is the node that it streams to. Without a link it is empty, and Problem says why.
	Node, Problem string
}

// Status describes the agent as it is now.
func (a *Agent) Status() Status { return *a.status.Load() }

// Config sets the nodes that an agent streams to, and the backends that it describes.
type Config struct {
	// Nodes are the link addresses of nodes, HOST:PORT; the agent begins with one at
	// random and goes on to the next where that one fails.
	Nodes []string
	// Name and Token are its credential. The token is proved, never sent.
	Name  string
	Token []byte
	// TLS protects the link; nil for none: then tokens of prompts can be read on
	// the way.
	TLS link.TLS
	// Backends are what it describes. A node takes only those that it has in the
	// agent's credential.
	Backends []Backend
	// MaxBytes bounds the memory of all blocks together; default 512 MiB. A block
	// of 16 tokens takes about 300 bytes. Less than the engines' caches need leaves
	// out the blocks that come last.
	MaxBytes int64

	Logger *slog.Logger
	// Dial replaces sockets in tests.
	Dial func(ctx context.Context, addr string) (net.Conn, error)
}

// Backend is one engine.
type Backend struct {
	// ID is the backend's id at the nodes.
	ID string
	// Ranks is how many data-parallel ranks it has; default 1.
	Ranks int
}

const defaultMaxBytes = 512 << 20

func (c *Config) validate() error {
	c.MaxBytes = cmp.Or(c.MaxBytes, defaultMaxBytes)
	c.Logger = cmp.Or(c.Logger, slog.New(slog.DiscardHandler))
	var faults state.Faults
	faults.Want(len(c.Nodes) > 0, "agent: Nodes is empty, want at least one node's link address")
	for _, n := range c.Nodes {
		_, _, err := net.SplitHostPort(n)
		faults.Want(err == nil, "agent: node %q: want HOST:PORT", n)
	}
	faults.Want(c.Name != "" && len(c.Name) <= maxAgentName, "agent: Name has %d bytes, want 1 to %d", len(c.Name), maxAgentName)
	faults.Want(len(c.Token) >= minToken && len(c.Token) <= maxToken, "agent: Token has %d bytes, want %d to %d, as in the nodes' file", len(c.Token), minToken, maxToken)
	faults.Want(c.MaxBytes > 0, "agent: MaxBytes is %d, want more than 0", c.MaxBytes)
	faults.Want(len(c.Backends) > 0, "agent: Backends is empty, want at least one")
	c.Backends = slices.Clone(c.Backends)
	seen := make(map[string]bool)
	for i := range c.Backends {
		b := &c.Backends[i]
		b.Ranks = cmp.Or(b.Ranks, 1)
		faults.Want(b.ID != "" && len(b.ID) <= wire.MaxWord, "agent: a backend id of %d bytes, want 1 to %d", len(b.ID), wire.MaxWord)
		faults.Want(!seen[b.ID], "agent: backend %q is listed twice", b.ID)
		faults.Want(b.Ranks > 0 && b.Ranks <= maxRanks, "agent: backend %q: Ranks is %d, want 1 to %d", b.ID, b.Ranks, maxRanks)
		seen[b.ID] = true
	}
	return errors.Join(faults...)
}

// maxRanks is more than engines have.
const maxRanks = 1024
