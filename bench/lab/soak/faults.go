package soak

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"math/rand/v2"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"kvca/bench/lab/testbed"
	"kvca/bench/sim/load"
	"kvca/proxy/status/clusterstatus"
)

// nodeStopped is the fault of a node that hangs. It excuses no failure.
const nodeStopped = "a node is stopped and goes on"

// Fault is one thing that goes wrong.
type Fault struct {
	Name string
	// Do injects the fault, waits and undoes it. It records the target in the event.
	Do func(ctx context.Context, w *World, r *rand.Rand, e *Event) error
}

// faults returns those that this machine allows, and reports the others.
func (w *World) faults() []Fault {
	if w.HasJoinedNode {
		return operatorFaults()
	}
	list := []Fault{
		{NodeKilled, killNode},
		{nodeStopped, stopNode},
		{BackendKilled, killBackend},
		{"a backend is stopped and goes on", stopBackend},
		{BackendGarbage, serveGarbage},
		{BackendFrozen, freezeBackend},
		{SchedulerHangs, stopScheduler(load.Hung)},
		{"a backend sleeps", stopScheduler(load.Asleep)},
		{BackendFailsLate, answerWith(load.LateError)},
		{"a backend refuses before it reads", answerWith(load.EarlyRefusal)},
		{"the fleet is replaced under a full queue", replaceFleet},
		{"the access log can't be written", blockLog},
		{NoDescriptors, exhaustDescriptors},
		{"garbage on the ports between nodes", makeNoise},
		{"the configuration is changed and read again", reload},
	}
	if w.lab != nil {
		list = append(list, Fault{"the network parts", partitionNode}, Fault{HostVanished, dropHost})
	} else {
		w.out.Printf("left out: partitions and vanished hosts, which need network namespaces\n")
	}
	if runtime.GOARCH == "amd64" {
		list = append(list, Fault{"a node's clock jumps", jumpClock})
	} else {
		w.out.Printf("left out: clock jumps, whose code is for amd64\n")
	}
	return list
}

// RandomFaults yields the faults whose names contain only, for a time and with pauses of that mean
// length. Each fault comes once before any repeats.
func (w *World) RandomFaults(only string, lasts, pause time.Duration) iter.Seq[Fault] {
	list := slices.DeleteFunc(w.faults(), func(f Fault) bool { return !strings.Contains(f.Name, only) })
	r := rand.New(rand.NewPCG(w.Clients.Seed, 98))
	return func(yield func(Fault) bool) {
		ctx, cancel := context.WithTimeout(w.life, lasts)
		defer cancel()
		for len(list) > 0 {
			for _, i := range r.Perm(len(list)) {
				if load.Sleep(ctx, between(r, pause/2, pause*3/2)) != nil || !yield(list[i]) {
					return
				}
			}
		}
	}
}

// between draws a time.
func between(r *rand.Rand, least, most time.Duration) time.Duration {
	return least + time.Duration(r.Int64N(int64(max(most-least, 1))))
}

func (w *World) anyBackend(r *rand.Rand, e *Event) *testbed.Fakes {
	i := r.IntN(len(w.engines))
	e.Target = testbed.BackendID(i)
	return w.engines[i]
}

func (w *World) anyNode(r *rand.Rand, e *Event) *testbed.Node {
	n := w.Cluster.Nodes[r.IntN(len(w.Cluster.Nodes))]
	e.Target = n.Place.Name
	return n
}

func killNode(ctx context.Context, w *World, r *rand.Rand, e *Event) error {
	n := w.anyNode(r, e)
	n.Kill()
	if err := load.Sleep(ctx, between(r, 200*time.Millisecond, 3*time.Second)); err != nil {
		return err
	}
	took, err := n.Restart(w.life, testbed.SettleTime)
	e.Detail = fmt.Sprintf("ready %v after its start", took.Round(time.Millisecond))
	return err
}

func stopNode(ctx context.Context, w *World, r *rand.Rand, e *Event) error {
	return suspend(ctx, w.anyNode(r, e).Child, r, e)
}

func stopBackend(ctx context.Context, w *World, r *rand.Rand, e *Event) error {
	return suspend(ctx, w.anyBackend(r, e).Child, r, e)
}

// suspend stops a process for some seconds. Its connections stay open.
func suspend(ctx context.Context, c *testbed.Child, r *rand.Rand, e *Event) error {
	lasts := between(r, time.Second, 5*time.Second)
	e.Detail = "for " + lasts.Round(time.Millisecond).String()
	return errors.Join(c.Signal(syscall.SIGSTOP), load.Sleep(ctx, lasts), c.Signal(syscall.SIGCONT))
}

func partitionNode(ctx context.Context, w *World, r *rand.Rand, e *Event) error {
	alone, lasts := w.anyNode(r, e), between(r, 2*time.Second, 6*time.Second)
	e.Detail = "alone for " + lasts.Round(time.Millisecond).String()
	w.lab.Isolate(slices.Index(w.Cluster.Nodes, alone))
	defer w.lab.Heal()
	return load.Sleep(ctx, lasts)
}

func killBackend(ctx context.Context, w *World, r *rand.Rand, e *Event) error {
	b := w.anyBackend(r, e)
	b.Kill()
	e.Ended = time.Now()
	if err := load.Sleep(ctx, between(r, 100*time.Millisecond, 3*time.Second)); err != nil {
		return err
	}
	return b.Start(w.life, w.env)
}

func serveGarbage(ctx context.Context, w *World, r *rand.Rand, e *Event) error {
	kinds := load.Garbages()
	return answerWith(kinds[r.IntN(len(kinds))])(ctx, w, r, e)
}

func blockLog(ctx context.Context, w *World, r *rand.Rand, e *Event) error {
	lasts := between(r, 2*time.Second, 5*time.Second)
	e.Target, e.Detail = w.Cluster.Nodes[0].Place.Name, "for "+lasts.Round(time.Millisecond).String()
	w.log.Block()
	defer w.log.Drain()
	return load.Sleep(ctx, lasts)
}

// jumps are where a clock is set; each is undone after a second or two.
var jumps = []time.Duration{time.Hour, -time.Hour, 400 * 24 * time.Hour, -20 * 365 * 24 * time.Hour, 30 * time.Second, -30 * time.Second}

func jumpClock(ctx context.Context, w *World, r *rand.Rand, e *Event) error {
	n, by := w.anyNode(r, e), jumps[r.IntN(len(jumps))]
	e.Detail = "by " + by.String()
	c, err := OpenClock(n.PID)
	if err != nil {
		return err
	}
	defer c.Close()
	if err := c.Move(by); err != nil {
		return err
	}
	return errors.Join(load.Sleep(ctx, between(r, time.Second, 3*time.Second)), c.Move(0))
}

// exhaustDescriptors takes the node's last descriptors by connections that say nothing.
func exhaustDescriptors(ctx context.Context, w *World, r *rand.Rand, e *Event) error {
	starved := w.Cluster.Nodes[nodeCount-1]
	e.Target = starved.Place.Name
	var clients flood
	defer func() {
		clients.close()
		e.Ended = time.Now().Add(aftermath) // the node's own pause between two tries to accept
	}()
	if err := clients.open(ctx, starved.Client, 2*maxDescriptors); err != nil {
		return err
	}
	e.Detail = fmt.Sprintf("%d idle connections for %d descriptors", len(clients), maxDescriptors)
	return load.Sleep(ctx, between(r, time.Second, 3*time.Second))
}

func reload(ctx context.Context, w *World, _ *rand.Rand, e *Event) error {
	w.version++
	e.Detail = fmt.Sprintf("version %d", w.version)
	return errors.Join(w.reloadNodes(), load.Sleep(ctx, time.Second))
}

// reloadNodes writes the configuration, and tells all nodes to read it.
func (w *World) reloadNodes() error {
	if err := w.writeConfig(); err != nil {
		return err
	}
	for _, n := range w.Cluster.Nodes {
		if err := n.Signal(syscall.SIGHUP); err != nil {
			return err
		}
	}
	return nil
}

// makeNoise sends garbage from within the network of the nodes.
func makeNoise(ctx context.Context, w *World, r *rand.Rand, e *Event) error {
	args := []string{w.env.Self, "noise"}
	if w.lab != nil {
		args = append(w.lab.Enter(r.IntN(nodeCount)), args...)
	}
	for _, n := range w.Cluster.Nodes {
		args = append(args, n.Gossip, n.Link)
	}
	text, err := exec.CommandContext(ctx, args[0], args[1:]...).CombinedOutput()
	e.Detail = string(text)
	return err
}

// lostAfter is the nodes' --lost-after. It exceeds every pause that must fail no request.
const lostAfter = 8 * time.Second

// freezeBackend stops an engine until the nodes have ended or moved all its requests.
func freezeBackend(ctx context.Context, w *World, r *rand.Rand, e *Event) error {
	b := w.anyBackend(r, e)
	return errors.Join(b.Signal(syscall.SIGSTOP), w.awaitAbandoned(ctx, e, 0), b.Signal(syscall.SIGCONT))
}

// dropHost plays a loss of power: the engine sends nothing, acknowledges nothing, and starts anew.
func dropHost(ctx context.Context, w *World, r *rand.Rand, e *Event) error {
	b := w.anyBackend(r, e)
	err := errors.Join(b.Signal(syscall.SIGSTOP), w.lab.DropPort(ctx, b.Config.Port, true), w.awaitAbandoned(ctx, e, 0))
	b.Kill()
	return errors.Join(err, w.lab.DropPort(ctx, b.Config.Port, false), b.Start(w.life, w.env))
}

// stopScheduler is the fault of an engine that passes its health checks and computes nothing, until the
// nodes have moved all requests without output. Streams that have begun can't move, and wait for up to five minutes.
func stopScheduler(state load.SchedulerState) func(context.Context, *World, *rand.Rand, *Event) error {
	return func(ctx context.Context, w *World, r *rand.Rand, e *Event) error {
		url := w.anyBackend(r, e).URLs[0]
		if err := load.SetScheduler(ctx, url, state); err != nil {
			return err
		}
		unnoticed := w.awaitNoticed(ctx, e)
		streams, err := load.StalledStreams(ctx, url)
		return errors.Join(unnoticed, err, w.awaitAbandoned(ctx, e, streams), load.SetScheduler(ctx, url, load.Running))
	}
}

// awaitNoticed waits until one node finds the event's backend unhealthy. Another node may get a slot
// there only afterwards, and needs as long again.
func (w *World) awaitNoticed(ctx context.Context, e *Event) error {
	return testbed.AwaitNodes(ctx, w.Cluster.Nodes, func(ctx context.Context, nodes []*testbed.Node) error {
		statuses, err := testbed.Statuses(ctx, nodes)
		for _, s := range statuses {
			if s != nil && slices.ContainsFunc(s.Backends, func(b clusterstatus.BackendStatus) bool { return b.ID == e.Target && b.Health == "unhealthy" }) {
				return nil
			}
		}
		return cmp.Or(err, fmt.Errorf("no node finds %s unhealthy", e.Target))
	})
}

// awaitAbandoned waits until the event's backend is unhealthy on all nodes, and has no requests but the streams that may stay.
func (w *World) awaitAbandoned(ctx context.Context, e *Event, streams int64) error {
	err := testbed.AwaitNodes(ctx, w.Cluster.Nodes, testbed.EachBackend(func(b clusterstatus.BackendStatus) bool {
		return b.ID != e.Target || b.Health == "unhealthy" && b.Active <= streams
	}))
	e.Detail = fmt.Sprintf("with %d streams and no other requests after %.1f s", streams, time.Since(e.Began).Seconds())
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

// replaceFleet fills the queue, adds new engines and drains all old ones. Then it goes back. To fill the queue, it sets --max-active to 1
// and drains all engines but the first two.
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
	started := testbed.EachBackend(func(b clusterstatus.BackendStatus) bool { return b.Health != "starting" })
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

// Pipe is a named pipe that stands for a disk: while it is blocked, nobody reads what
// is written to it, and it holds 64 KiB.
type Pipe struct {
	Path    string
	file    *os.File
	blocked atomic.Bool
	lines   atomic.Int64
	reading sync.WaitGroup
}

// NewPipe makes the pipe and reads it.
func NewPipe(path string) (*Pipe, error) {
	if err := syscall.Mkfifo(path, 0o600); err != nil {
		return nil, fmt.Errorf("make pipe %s: %w", path, err)
	}
	f, err := os.OpenFile(path, os.O_RDWR, 0) // also for writing, so that it never ends
	if err != nil {
		return nil, fmt.Errorf("open pipe: %w", err)
	}
	p := &Pipe{Path: path, file: f}
	p.reading.Go(p.read)
	return p, nil
}

func (p *Pipe) read() {
	buf := make([]byte, 32<<10)
	for {
		for p.blocked.Load() {
			time.Sleep(10 * time.Millisecond)
		}
		n, err := p.file.Read(buf)
		if err != nil {
			return
		}
		p.lines.Add(int64(bytes.Count(buf[:n], []byte("\n"))))
	}
}

// Block stops reading, Drain goes on.
func (p *Pipe) Block() { p.blocked.Store(true) }

// Drain reads on.
func (p *Pipe) Drain() { p.blocked.Store(false) }

// Lines is how many lines have come.
func (p *Pipe) Lines() int64 { return p.lines.Load() }

// Close ends the reader.
func (p *Pipe) Close() error {
	p.Drain()
	err := p.file.Close()
	p.reading.Wait()
	return err
}
