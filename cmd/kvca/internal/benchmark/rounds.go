package benchmark

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"time"

	"kvca/bench/load"
	"kvca/proxy/timing"
)

// lagInterval is the period of the timer whose delay shows a lack of CPU.
const lagInterval = 50 * time.Millisecond

// outageInterval is how often a round looks at the engines' health. That sends no request.
const outageInterval = time.Second

// round has the tallies of KVCA and of the other side.
type round [2]*tally

func (r round) isComplete() bool { return r[0].complete && r[1].complete }

// playRounds plays at least one round, and goes on while another is likely to end by the deadline. The last one is
// incomplete if it did not, if ctx has ended, or after an outage.
func (b *Benchmark) playRounds(ctx context.Context, w *workload, deadline time.Time) (rounds []round, outage error) {
	settling := min(time.Until(deadline)/250, 5*time.Second) // for engines to become idle
	deadline = deadline.Add(-settling - settleInterval)
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	before := b.readEngines(ctx, settling)
	var longest time.Duration
	for n := 0; n == 0 || n < maxRounds && time.Until(deadline) > longest; n++ {
		began := time.Now()
		r := round{{side: b.Sides[0].Name, round: n}, {side: b.Sides[1].Name, round: n}}
		rounds = append(rounds, r)
		for _, side := range []int{n % 2, 1 - n%2} { // KVCA begins, so that it is the one to meet cold engines
			t := r[side]
			b.playing.Store(t)
			outage = b.playSide(ctx, b.Sides[side], w, t)
			t.complete = ctx.Err() == nil && outage == nil
			t.before = before
			t.after = b.readEngines(context.WithoutCancel(ctx), settling)
			before = t.after
			if !t.complete {
				return rounds, outage
			}
			fmt.Fprintln(b.Log, "finished", t.progress())
		}
		if w.endsWhenClear && isClear(timeRatios(rounds)) {
			break
		}
		longest = max(longest, time.Since(began))
	}
	return rounds, nil
}

// playSide plays one side of a round, and cancels it when an engine goes down. It returns an error if an engine or
// the side is out of service, since further load would compare how the sides fail.
func (b *Benchmark) playSide(ctx context.Context, side Endpoint, w *workload, t *tally) error {
	ctx, cancel := context.WithCancel(ctx)
	var outage error
	var watching sync.WaitGroup
	watching.Go(func() {
		defer cancel()
		for outage == nil && timing.Sleep(ctx, outageInterval) {
			outage = b.engineOutage()
		}
	})
	play(ctx, b.newClient(side), w, t)
	cancel()
	watching.Wait()
	return cmp.Or(outage, b.engineOutage(), sideOutage(t))
}

// engineOutage returns an error if an engine is out of service, or has restarted.
func (b *Benchmark) engineOutage() error {
	for _, e := range b.Engines {
		if why := e.Outage(); why != "" {
			return fmt.Errorf("the engine %s %s", e.Name, why)
		}
	}
	return nil
}

// sideOutage returns an error if a side has failed all of its judged requests, or all of its batch.
func sideOutage(t *tally) error {
	if most := t.errors.commonest(); t.answered == 0 && most.n > 0 {
		return fmt.Errorf("%s answered no request of round %d: %w", t.side, t.round+1, most.example)
	}
	if most := t.batch.errors.commonest(); t.batch.answered == 0 && most.n > 0 {
		return fmt.Errorf("%s answered no request of the batch in round %d: %w", t.side, t.round+1, most.example)
	}
	return nil
}

// play plays one side of a round into t. It returns when all work is done, or when ctx has ended.
func play(ctx context.Context, sender *load.SessionClient, w *workload, t *tally) {
	clients := w.clients(t.round, w.turns)
	watching, stopWatching := context.WithCancel(ctx)
	var background sync.WaitGroup
	background.Go(func() { measureLag(watching, &t.lag) })
	background.Go(func() { playBatch(ctx, *sender, w, t) })
	t.elapsed = playClients(ctx, sender, clients, func(o load.Outcome) { t.add(&t.sums, o, ctx.Err()) })
	stopWatching()
	background.Wait()
}

// playBatch counts a prompt at its first token, since a full engine may write the rest much later.
func playBatch(ctx context.Context, sender load.SessionClient, w *workload, t *tally) {
	sender.Members += batchMembers
	sender.HTTP = withHeader(*sender.HTTP, batchHeader, batchHeaderValue)
	began := time.Now()
	t.batch.elapsed = playClients(ctx, &sender, w.batch, func(o load.Outcome) {
		t.add(&t.batch, o, ctx.Err())
		if o.Err == nil && time.Since(began)-o.Elapsed+o.Answer.TTFT <= w.batchWindow {
			t.windowTokens.Add(int64(o.Answer.Prompt))
		}
	})
	t.window = min(w.batchWindow, t.batch.elapsed)
}

// playClients plays all clients at once, and returns how long that took. It calls report from many goroutines.
func playClients(ctx context.Context, sender *load.SessionClient, clients []client, report func(load.Outcome)) time.Duration {
	began := time.Now()
	var playing sync.WaitGroup
	for _, c := range clients {
		playing.Go(func() {
			wait := c.delay
			for _, session := range c.sessions {
				if !timing.Sleep(ctx, wait) {
					return
				}
				sender.Play(ctx, ctx, session, report)
				wait = c.pause
			}
		})
	}
	playing.Wait()
	return time.Since(began)
}

// measureLag counts how late a timer fires, until ctx ends.
func measureLag(ctx context.Context, lag *load.Histogram) {
	for last := time.Now(); timing.Sleep(ctx, lagInterval); last = time.Now() {
		lag.Add(time.Since(last) - lagInterval)
	}
}
