package soak

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"syscall"
	"time"

	"kvca/bench/load"
	"kvca/bench/testbed"
	"kvca/proxy"
)

// lostAfter is the nodes' --lost-after. It exceeds every pause that must fail no request.
const lostAfter = 8 * time.Second

// freezeBackend stops an engine until the nodes have ended or moved all its requests.
func freezeBackend(ctx context.Context, w *World, r *rand.Rand, e *Event) error {
	b := w.anyBackend(r, e)
	return errors.Join(b.Signal(syscall.SIGSTOP), w.awaitAbandoned(ctx, e), b.Signal(syscall.SIGCONT))
}

// dropHost plays a loss of power: the engine sends nothing, acknowledges nothing, and starts anew.
func dropHost(ctx context.Context, w *World, r *rand.Rand, e *Event) error {
	b := w.anyBackend(r, e)
	err := errors.Join(b.Signal(syscall.SIGSTOP), w.lab.DropPort(ctx, b.Config.Port, true), w.awaitAbandoned(ctx, e))
	b.Kill()
	return errors.Join(err, w.lab.DropPort(ctx, b.Config.Port, false), b.Start(w.life, w.env))
}

// stopScheduler is the fault of an engine that passes its health checks and computes nothing, until the
// nodes have ended or moved all its requests.
func stopScheduler(state load.SchedulerState) func(context.Context, *World, *rand.Rand, *Event) error {
	return func(ctx context.Context, w *World, r *rand.Rand, e *Event) error {
		url := w.anyBackend(r, e).URLs[0]
		if err := load.SetScheduler(ctx, url, state); err != nil {
			return err
		}
		return errors.Join(w.awaitNoticed(ctx, e), w.awaitAbandoned(ctx, e), load.SetScheduler(ctx, url, load.Running))
	}
}

// awaitNoticed waits until one node finds the event's backend unhealthy. Another node may get a slot
// there only afterwards, and needs as long again.
func (w *World) awaitNoticed(ctx context.Context, e *Event) error {
	return testbed.AwaitNodes(ctx, w.Cluster.Nodes, func(ctx context.Context, nodes []*testbed.Node) error {
		statuses, err := testbed.Statuses(ctx, nodes)
		for _, s := range statuses {
			if s != nil && slices.ContainsFunc(s.Backends, func(b proxy.BackendStatus) bool { return b.ID == e.Target && b.Health == "unhealthy" }) {
				return nil
			}
		}
		return cmp.Or(err, fmt.Errorf("no node finds %s unhealthy", e.Target))
	})
}

// awaitAbandoned waits until the event's backend is unhealthy and has no requests, on all nodes.
func (w *World) awaitAbandoned(ctx context.Context, e *Event) error {
	err := testbed.AwaitNodes(ctx, w.Cluster.Nodes, testbed.EachBackend(func(b proxy.BackendStatus) bool {
		return b.ID != e.Target || b.Health == "unhealthy" && b.Active == 0
	}))
	e.Detail = fmt.Sprintf("without requests after %.1f s", time.Since(e.Began).Seconds())
	return err
}

// answerWith is the fault of a backend that answers in one wrong way for some seconds.
func answerWith(kind load.Garbage) func(context.Context, *World, *rand.Rand, *Event) error {
	return func(ctx context.Context, w *World, r *rand.Rand, e *Event) error {
		url := w.anyBackend(r, e).URLs[0]
		e.Detail = kind.String()
		if err := load.SetGarbage(ctx, url, kind); err != nil {
			return err
		}
		return errors.Join(load.Sleep(ctx, between(r, time.Second, 3*time.Second)), load.SetGarbage(ctx, url, load.Sound))
	}
}

// replaceFleet fills the queue, adds new engines and drains all old ones. Then it goes back.
func replaceFleet(ctx context.Context, w *World, _ *rand.Rand, e *Event) error {
	spare := &testbed.Fakes{Config: w.engines[0].Config}
	spare.Config.Port, spare.Config.Backends = 0, 2
	if err := spare.Start(w.life, w.env); err != nil {
		return err
	}
	defer spare.Close()
	for _, step := range []func() error{
		func() error { return w.reconfigure(ctx, 1, nil) },
		func() error { return w.drainEngines(ctx, 2, true) },
		func() error { return w.awaitWaiters(ctx, e) },
		func() error { return w.reconfigure(ctx, 1, spare.URLs) },
		func() error { return w.drainEngines(ctx, 0, true) },
		func() error { return load.Sleep(ctx, 2*time.Second) },
		func() error { return w.drainEngines(ctx, 0, false) },
		func() error { return testbed.AwaitNodes(ctx, w.Cluster.Nodes, backendsHealthy) },
		func() error { return w.reconfigure(ctx, w.MaxActive, nil) },
		func() error { return testbed.AwaitNodes(ctx, w.Cluster.Nodes, enginesIdle(spare)) },
	} {
		if err := step(); err != nil {
			return err
		}
	}
	return w.recordBodies(ctx, spare)
}

// reconfigure sets --max-active and further backends, and waits until all nodes can use those.
func (w *World) reconfigure(ctx context.Context, maxActive int, spareURLs []string) error {
	w.maxActive, w.spareURLs = maxActive, spareURLs
	if err := w.reloadNodes(); err != nil {
		return err
	}
	listed := func(ctx context.Context, nodes []*testbed.Node) error {
		statuses, err := testbed.Statuses(ctx, nodes)
		for _, s := range statuses {
			if want := backendCount + len(spareURLs); err == nil && len(s.Backends) != want {
				return fmt.Errorf("a node has %d backends, want %d", len(s.Backends), want)
			}
		}
		return err
	}
	started := testbed.EachBackend(func(b proxy.BackendStatus) bool { return b.Health != "starting" })
	return testbed.AwaitNodes(ctx, w.Cluster.Nodes, listed, started)
}

// drainEngines drains or undrains the usual backends from that index on.
func (w *World) drainEngines(ctx context.Context, first int, on bool) (err error) {
	for i := first; i < backendCount; i++ {
		err = errors.Join(err, w.Cluster.Nodes[0].DrainBackend(ctx, testbed.BackendID(i), on))
	}
	return err
}

// awaitWaiters waits until half of the clients are in the queue.
func (w *World) awaitWaiters(ctx context.Context, e *Event) error {
	return testbed.AwaitNodes(ctx, w.Cluster.Nodes, func(ctx context.Context, nodes []*testbed.Node) error {
		n, err := testbed.SumMetric(ctx, nodes, "kvca_queue_waiting")
		e.Detail = fmt.Sprintf("%.0f waiters", n)
		if want := w.Clients.Workers / 2; err == nil && int(n) < want {
			return fmt.Errorf("%s, want %d", e.Detail, want)
		}
		return err
	})
}
