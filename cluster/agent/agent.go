package agent

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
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
}

// New returns an agent whose replicas can be fed at once. Run streams them.
func New(cfg Config) (*Agent, error) {
	if err := cfg.validate(); err != nil {
		return nil, err
	}
	a := &Agent{cfg: cfg, log: cfg.Logger, byID: make(map[wire.SourceID]*Replica), changed: make(chan struct{}, 1)}
	a.status.Store(new(Status))
	memory := &memory{maxBytes: cfg.MaxBytes, onFull: sync.OnceFunc(func() {
		a.log.Warn("memory limit reached, so nodes miss some blocks: raise --max-bytes", "max_bytes", cfg.MaxBytes)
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
		Addr: addr, Name: a.cfg.Name, Token: a.cfg.Token, MinProtocol: minProtocol, MaxProtocol: maxProtocol,
		Dial: a.cfg.Dial, TLS: a.cfg.TLS, Receiver: s, Logger: a.log,
	})
}

// logFailure logs why there is no link, once for each reason.
func (a *Agent) logFailure(err error) {
	if err == nil {
		err = errors.New("the link ended")
	}
	if was := a.status.Swap(&Status{Problem: err.Error()}); was.Problem != err.Error() {
		a.log.Warn("agent is not connected to any node", "error", err)
	}
}

func (a *Agent) linked(node, addr string) {
	a.status.Store(&Status{Node: node})
	a.log.Info("agent streams", "node", node, "address", addr)
}

// Status describes an agent's link.
type Status struct {
	// Node is the node that it streams to. Without a link it is empty, and Problem says why.
	Node, Problem string
}

// Status describes the agent as it is now.
func (a *Agent) Status() Status { return *a.status.Load() }
