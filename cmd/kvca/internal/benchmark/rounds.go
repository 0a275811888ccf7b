package benchmark

import (
	"context"
	"fmt"
	"sync"
	"time"

	"kvca/bench/load"
	"kvca/proxy/timing"
)

// MinDuration and MaxDuration bound Benchmark.Duration.
const MinDuration, MaxDuration = 5 * time.Second, 24 * time.Hour

const (
	// roundCount is a compromise: more rounds narrow the interval, and longer ones let conversations grow.
	roundCount = 5
	// sendingShare is the part of the time in which requests begin. In the rest they end, and counters are read.
	sendingShare = 0.75
	// traceSendingShare leaves more time, since a trace's requests are not sized to the fleet.
	traceSendingShare = 0.6
	// lagInterval is the period of the timer whose delay shows a lack of CPU.
	lagInterval = 50 * time.Millisecond
)

// schedule divides the time up to a deadline.
type schedule struct {
	deadline time.Time
	// A side begins requests for sending in each round. At its end, engines get settling to become idle.
	sending, settling time.Duration
}

func (b *Benchmark) newSchedule(deadline time.Time) schedule {
	total := time.Until(deadline)
	each := total / (2 * roundCount)
	return schedule{deadline, b.sendingTime(total), min(each/25, 5*time.Second)}
}

// sendingTime returns for how long a side begins requests in a round, if all rounds together have the time total.
func (b *Benchmark) sendingTime(total time.Duration) time.Duration {
	share := sendingShare
	if b.Trace != nil {
		share = traceSendingShare
	}
	return time.Duration(share * float64(total) / (2 * roundCount)).Truncate(100 * time.Millisecond)
}

// grace returns how long each side's last requests may take in a round that begins now. Most rounds need little of
// it, so a round may have more than its even part of the spare time.
func (s schedule) grace(round int) time.Duration {
	left := time.Duration(roundCount - round)
	spare := time.Until(s.deadline) - 2*left*(s.sending+s.settling)
	return max(spare/(left+1), 0)
}

// round has the tallies of KVCA and of the other side.
type round [2]*tally

func (r round) isComplete() bool { return r[0].complete && r[1].complete }

// playRounds returns at least one round. The last one is incomplete if ctx has ended, or after an outage.
func (b *Benchmark) playRounds(ctx context.Context, w *workload, times schedule) (rounds []round, outage error) {
	before := b.readEngines(ctx, times.settling)
	for n := range roundCount {
		r := round{{side: b.Sides[0].Name, round: n}, {side: b.Sides[1].Name, round: n}}
		rounds = append(rounds, r)
		grace := times.grace(n)
		for _, side := range []int{n % 2, 1 - n%2} { // KVCA begins, so that it is the one to meet cold engines
			t := r[side]
			b.playing.Store(t)
			play(ctx, b.newClient(b.Sides[side]), w, t, times.sending, grace)
			outage = b.outageAfter(t)
			t.complete = ctx.Err() == nil && outage == nil
			t.before = before
			t.after = b.readEngines(context.WithoutCancel(ctx), times.settling)
			before = t.after
			if !t.complete {
				return rounds, outage
			}
			fmt.Fprintln(b.Log, "finished", t.progress())
		}
	}
	return rounds, nil
}

// outageAfter returns an error if an engine or the side that has just played is out of service. Further rounds
// would then compare how the sides fail.
func (b *Benchmark) outageAfter(t *tally) error {
	for _, e := range b.Engines {
		if why := e.Outage(); why != "" {
			return fmt.Errorf("the engine %s %s", e.Name, why)
		}
	}
	if most := t.errors.commonest(); t.answered == 0 && most.n > 0 {
		return fmt.Errorf("%s answered no request of round %d: %w", t.side, t.round+1, most.example)
	}
	return nil
}

// play plays one side of a round into t.
func play(ctx context.Context, client *load.SessionClient, w *workload, t *tally, sendFor, grace time.Duration) {
	began := time.Now()
	requests, cut := context.WithTimeout(ctx, sendFor+grace)
	sending, stop := context.WithTimeout(requests, sendFor)
	defer stop()
	playSession := func(s load.Session) {
		client.Play(sending, requests, s, func(o load.Outcome) { t.add(o, requests.Err()) })
	}
	var sessions, watch sync.WaitGroup
	watch.Go(func() { measureLag(requests, &t.lag) })
	for _, s := range w.timed[t.round] {
		sessions.Go(func() { playSession(s) })
	}
	for lane := range w.lanes {
		sessions.Go(func() {
			pause := sendFor / turnsPerRound * time.Duration(lane) / time.Duration(w.lanes) // keeps lanes out of step
			for n := 0; timing.Sleep(sending, pause); n++ {
				playSession(w.next(t.round, lane, n))
				pause = w.pause
			}
		})
	}
	sessions.Wait()
	cut()
	watch.Wait()
	t.elapsed = time.Since(began)
}

// measureLag counts how late a timer fires, until ctx ends.
func measureLag(ctx context.Context, lag *load.Histogram) {
	for last := time.Now(); timing.Sleep(ctx, lagInterval); last = time.Now() {
		lag.Add(time.Since(last) - lagInterval)
	}
}
