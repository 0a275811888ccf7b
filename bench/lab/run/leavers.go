package main

import (
	"context"
	"errors"
	"flag"
	"math/rand/v2"
	"sync"
	"time"

	"kvca/bench/sim/load"
)

const (
	// cancelTime is how soon a backend must see that the client has gone.
	cancelTime = 50 * time.Millisecond
	// cancelCheckTime is when no request may be left at a backend, even on a busy machine.
	cancelCheckTime = time.Second
	// leaveWithin is the time over which the clients of a stage leave. A prefill takes twice as long.
	leaveWithin = 150 * time.Millisecond
)

// leaveStage is a part of a request in which clients leave.
type leaveStage struct {
	name string
	// upload clients send only a part of the request, so that no backend sees it.
	upload, stream bool
	from           time.Duration // the earliest time to leave
}

var leaveStages = []leaveStage{
	{name: "upload", upload: true},
	{name: "prefill"},
	{name: "prefill of a stream", stream: true},
	{name: "stream", stream: true, from: 2 * leaveWithin},
}

// leavers lets clients disconnect and looks for what they leave behind.
func leavers(f *flag.FlagSet) scenario {
	count := f.Int("clients", 250, "clients that leave at each stage")
	return func(ctx context.Context, r *rig) error {
		cfg := load.DefaultFakeConfig()
		cfg.Delay, cfg.ChunkDelay, cfg.Chunks = 2*leaveWithin, 10*time.Millisecond, 100
		for _, stage := range leaveStages {
			if err := r.setUp(ctx, cfg, 1); err != nil {
				return err
			}
			r.Printf("%d clients leave during the %s:\n", *count, stage.name)
			if err := r.checkLeavers(ctx, stage, *count); err != nil {
				return err
			}
		}
		return nil
	}
}

func (r *rig) checkLeavers(ctx context.Context, stage leaveStage, count int) error {
	node := r.nodes[0]
	before, err := node.Handles(ctx)
	if err != nil {
		return err
	}
	left, err := stage.run(ctx, node.Client, count)
	r.CheckNil(err, "no client was cut off before it left")
	r.checkAtRest(ctx)
	after, err := node.AwaitHandles(ctx, before)
	r.CheckNil(err, "the node had %+v before and %+v after", before, after)
	_ = load.Sleep(ctx, cancelCheckTime) // an interrupt fails the next query
	stats, err := r.fakes.Stats(ctx)
	if err != nil {
		return err
	}
	var delays load.Histogram
	for _, s := range stats.Served {
		delays.Add(s.Ended.Sub(left[s.Conversation]))
	}
	r.Check(stats.Active() == 0 && (stage.upload || delays.Count() > 0), "%d reached a backend, and %d still run there", delays.Count(), stats.Active())
	r.Goal(delays.Max().Seconds(), cancelTime.Seconds(), "they ended there after %s ms at the median, and the last after %s ms; at most %v",
		millis(delays.Quantile(0.5)), millis(delays.Max()), cancelTime)
	return nil
}

// run returns when each client left, by its conversation number.
func (s leaveStage) run(ctx context.Context, addr string, count int) ([]time.Time, error) {
	left, errs := make([]time.Time, count), make([]error, count)
	var running sync.WaitGroup
	for first := range connections {
		running.Go(func() {
			for i := first; i < count && ctx.Err() == nil; i += connections {
				request := load.Request(load.Marked(load.Chat(model, 32<<10, s.stream, uint64(i)), i))
				if s.upload {
					request = request[:rand.IntN(len(request))]
				}
				left[i], errs[i] = load.Leave(addr, request, s.from+rand.N(leaveWithin))
			}
		})
	}
	running.Wait()
	return left, errors.Join(errs...)
}
