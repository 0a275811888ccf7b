package soak

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"math/rand/v2"
	"slices"
	"syscall"
	"time"

	"kvca/bench/testbed"
	"kvca/proxy"
)

// RollingRestart restarts every node and then every backend, one by one and as an operator would.
// These steps excuse no failure.
func RollingRestart() iter.Seq[Fault] {
	var steps []Fault
	for i := range nodeCount {
		steps = append(steps, Fault{"a node is restarted", func(ctx context.Context, w *World, _ *rand.Rand, e *Event) error {
			return w.restartNode(ctx, w.Cluster.Nodes[i], e)
		}})
	}
	for i := range backendCount {
		steps = append(steps, Fault{"a backend is restarted", func(ctx context.Context, w *World, _ *rand.Rand, e *Event) error {
			e.Target = testbed.BackendID(i)
			return w.restartBackend(ctx, w.engines[i], e.Target)
		}})
	}
	return slices.Values(steps)
}

func (w *World) restartNode(ctx context.Context, n *testbed.Node, e *Event) error {
	e.Target = n.Place.Name
	if err := errors.Join(n.Signal(syscall.SIGTERM), n.Wait(ctx)); err != nil {
		return err
	}
	drained := time.Since(e.Began)
	ready, err := n.Restart(w.life, testbed.SettleTime)
	e.Detail = fmt.Sprintf("ended after %.1f s, ready %.1f s after its start", drained.Seconds(), ready.Seconds())
	return err
}

func (w *World) restartBackend(ctx context.Context, engine *testbed.Fakes, id string) error {
	admin := w.Cluster.Nodes[0]
	if err := admin.DrainBackend(ctx, id, true); err != nil {
		return err
	}
	drained := testbed.EachBackend(func(b proxy.BackendStatus) bool { return b.ID != id || b.Health == "draining" && b.Active == 0 })
	if err := testbed.AwaitNodes(ctx, w.Cluster.Nodes, drained); err != nil {
		return err
	}
	engine.Close()
	return errors.Join(engine.Start(w.life, w.env), admin.DrainBackend(ctx, id, false))
}
