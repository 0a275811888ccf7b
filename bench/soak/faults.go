package soak

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"math/rand/v2"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"time"

	"kvca/bench/load"
	"kvca/bench/testbed"
)

// Fault is one thing that goes wrong.
type Fault struct {
	Name string
	// Do injects the fault, waits and undoes it. It records the target in the event.
	Do func(ctx context.Context, w *World, r *rand.Rand, e *Event) error
}

// faults returns those that this machine allows, and reports the others.
func (w *World) faults() []Fault {
	list := []Fault{
		{NodeKilled, killNode},
		{"a node is stopped and goes on", stopNode},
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
