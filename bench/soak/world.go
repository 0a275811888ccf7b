package soak

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"kvca/bench/load"
	"kvca/bench/testbed"
)

// HealTime is how long the cluster may take to recover from a fault.
const HealTime = 30 * time.Second

// World is a cluster and what can be done to it.
type World struct {
	Cluster *testbed.Cluster
	Engines []*Engine
	// Net cuts the network between nodes; nil where that can't be done.
	Net Net
	// Log is the pipe that the first node writes its access log to.
	Log *Pipe
	// Starved is the node that may have few descriptors, as many as Descriptors.
	Starved     *testbed.Node
	Descriptors int
	// Configure writes the configuration file of all nodes, another one for each n.
	Configure func(n int) error
	// Noise is a command that sends garbage to the addresses behind it.
	Noise []string
	// Dir takes logs.
	Dir     string
	History History
	// OnEvent is called with each fault that is over.
	OnEvent func(Event)

	configured int
	noises     int
	// life is the context of restarted processes, which outlive the fault.
	life context.Context
	// pids are the nodes' process ids, for Watch.
	pids []atomic.Int64
}

// recordPIDs records the nodes' process ids, which change with a restart.
func (w *World) recordPIDs() {
	for i, n := range w.Cluster.Nodes {
		w.pids[i].Store(int64(n.PID))
	}
}

// Watch returns the most resident memory that a process of each node had until ctx
// ended. It may run beside Run.
func (w *World) Watch(ctx context.Context) []int64 {
	peak := make([]int64, len(w.pids))
	for load.Sleep(ctx, 500*time.Millisecond) == nil {
		for i := range peak {
			if use, err := testbed.UsageOf(int(w.pids[i].Load())); err == nil { // else it is between two lives
				peak[i] = max(peak[i], use.RSS)
			}
		}
	}
	return peak
}

// Begin is called once before anything else, when the cluster runs. What is started
// again ends with ctx.
func (w *World) Begin(ctx context.Context) {
	w.life = ctx
	w.pids = make([]atomic.Int64, len(w.Cluster.Nodes))
	w.recordPIDs()
}

// Run injects faults one at a time, with pauses, until ctx ends. Each fault runs once before any
// repeats. It returns an error if a fault can't be injected or the cluster does not recover.
func (w *World) Run(ctx context.Context, seed uint64, pause time.Duration, faults []Fault) error {
	r := rand.New(rand.NewPCG(seed, 99))
	for {
		for _, i := range r.Perm(len(faults)) {
			if err := load.Sleep(ctx, pause/2+upTo(r, pause)); err != nil {
				return nil // the time is over
			}
			if err := w.do(faults[i], r); err != nil {
				return err
			}
		}
	}
}

// do does one fault to its end, also where the time is over meanwhile.
func (w *World) do(f Fault, r *rand.Rand) error {
	ctx, cancel := context.WithTimeout(w.life, 2*time.Minute)
	defer cancel()
	e := &Event{Fault: f.Name, Began: time.Now()}
	err := f.Do(ctx, w, r, e)
	w.recordPIDs()
	if e.Ended.IsZero() {
		e.Ended = time.Now()
	}
	if err == nil {
		_, err = testbed.Await(ctx, HealTime, w.healed)
	}
	e.Healed = time.Now()
	w.History.event(e)
	if w.OnEvent != nil {
		w.OnEvent(*e)
	}
	if err != nil {
		return fmt.Errorf("%s (%s %s): %w", e.Fault, e.Target, e.Detail, err)
	}
	return nil
}

// healed returns an error if the cluster has not fully recovered.
func (w *World) healed(ctx context.Context) error {
	if err := errors.Join(testbed.Whole(ctx, w.Cluster.Nodes), testbed.Owned(ctx, w.Cluster.Nodes)); err != nil {
		return err
	}
	all, err := testbed.Statuses(ctx, w.Cluster.Nodes)
	if err != nil {
		return err
	}
	var faults []error
	for _, s := range all {
		for _, b := range s.Backends {
			if b.Health != "healthy" {
				faults = append(faults, fmt.Errorf("%s finds %s %s", s.Node, b.ID, b.Health))
			}
		}
	}
	return errors.Join(faults...)
}

// Rest waits until there is no load anywhere. The clients have ended.
func (w *World) Rest(ctx context.Context) error {
	for _, goal := range []struct {
		what string
		is   func(context.Context) error
	}{
		{"the cluster is whole", w.healed},
		{"no node knows of any load", func(ctx context.Context) error { return testbed.AtRest(ctx, w.Cluster.Nodes) }},
		{"no backend has a request", w.idle},
	} {
		if _, err := testbed.Await(ctx, HealTime, goal.is); err != nil {
			return fmt.Errorf("wait until %s: %w", goal.what, err)
		}
	}
	return nil
}

// sameTime is how long all maps may take to be reported equal. Every ten seconds a node compares
// its map with one peer's, and reports the difference until it next compares with that peer. So
// after HealTime, one pair in ten would still show an old result.
const sameTime = 2 * time.Minute

// Same waits until all maps are the same, which they can be only while no location
// expires: a comparison leaves out what is about to.
func (w *World) Same(ctx context.Context) error {
	_, err := testbed.Await(ctx, sameTime, func(ctx context.Context) error { return testbed.SameMaps(ctx, w.Cluster.Nodes) })
	return err
}

// Agree waits until all nodes believe the same of each of the prompts, and that most of
// them are held by a backend. It returns how many are.
func (w *World) Agree(ctx context.Context, bodies [][]byte) (held int, err error) {
	if len(bodies) == 0 {
		return 0, errors.New("no prompt was answered of late")
	}
	_, err = testbed.Await(ctx, HealTime, func(ctx context.Context) error {
		held = 0
		for i, body := range bodies {
			is, err := w.agree(ctx, body)
			if err != nil {
				return fmt.Errorf("prompt %d of %d: %w", i+1, len(bodies), err)
			}
			if is {
				held++
			}
		}
		return nil
	})
	if err == nil && held <= len(bodies)/2 {
		err = errors.New("most are held by no backend")
	}
	return held, err
}

// agree returns an error if two nodes disagree on which backends hold how much of a prompt, and
// reports whether any holds some. Where they would send it is not compared: the policy two-phase
// asks only for the load when a conversation begins, and all are idle.
func (w *World) agree(ctx context.Context, body []byte) (is bool, err error) {
	var first string
	for i, n := range w.Cluster.Nodes {
		d, err := n.Explain(ctx, body)
		if err != nil {
			return false, err
		}
		held := fmt.Sprintf("of %d blocks", d.ChainBlocks)
		for _, c := range d.Candidates {
			is = is || c.MatchedBlocks > 0
			if c.MatchedBlocks > 0 || !c.Eligible {
				held += fmt.Sprintf(", %d at %s (eligible: %t)", c.MatchedBlocks, c.Backend, c.Eligible)
			}
		}
		if i == 0 {
			first = held
		}
		if held != first {
			return false, fmt.Errorf("%s believes %s, but %s %s", w.Cluster.Nodes[0].Place.Name, first, n.Place.Name, held)
		}
	}
	return is, nil
}

func (w *World) idle(ctx context.Context) error {
	var faults []error
	for _, e := range w.Engines {
		s, err := load.FetchFakeStats(ctx, e.URL)
		if err != nil {
			return err
		}
		if n := s.Backends[0].Active; n != 0 {
			faults = append(faults, fmt.Errorf("%s serves %d requests", e.ID, n))
		}
	}
	return errors.Join(faults...)
}

func upTo(r *rand.Rand, d time.Duration) time.Duration {
	return time.Duration(r.Int64N(int64(max(d, 1))))
}

// between draws a time.
func between(r *rand.Rand, least, most time.Duration) time.Duration {
	return least + upTo(r, most-least)
}
