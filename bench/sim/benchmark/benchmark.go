// Package benchmark is `kvca bench`: it compares KVCA with another balancer on real engines.
//
// A run has four steps, which Benchmark.Run shows in order. It checks each engine with a few
// requests, which also measure its speeds. It sizes the load from those speeds, the caches and the
// duration. It runs several rounds, in each of which both sides send the same sessions to
// completion, each with its own random text so that they share no cache. Then it derives a verdict
// from the rounds.
//
// Side 0 ("ours") is KVCA, and side 1 ("theirs") is the other balancer. To "play" a side is to send
// it one round's load. sideTime is the time that is planned for one side in a round. The "judged"
// requests are those that the verdict is based on: all except a background batch. The engines'
// token counters show whether a side's requests have reached exactly the listed engines.
//
// Requests of one round delay each other, so they are not independent samples. The verdict's
// confidence interval comes from the differences between rounds.
package benchmark

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"kvca/bench/sim/load"
	"kvca/internal/timing"
)

// Benchmark is one run. Its exported fields must not change once Run is called.
type Benchmark struct {
	Model string
	// Engines must not be empty.
	Engines []*Engine
	// Sides are KVCA and the other balancer, in that order.
	Sides [2]Endpoint
	Load
	// Duration bounds the whole run, the check included. 0 means the load's default duration.
	Duration time.Duration
	// Log gets the checks, the plan and a line for each side of a round.
	Log io.Writer
	// Secrets are API keys, which are redacted from all server errors.
	Secrets []string

	refusesIgnoreEOS atomic.Bool
	checked          atomic.Bool           // the check has ended
	playing          atomic.Pointer[tally] // nil before the first round
}

// Run runs the benchmark. If ctx ends during the rounds, it cancels its requests and reports what
// it has. It fails if an engine or a side does not respond to its first requests, or if the
// duration is too short for the load.
func (b *Benchmark) Run(ctx context.Context) (*Report, error) {
	began := time.Now()
	fmt.Fprintf(b.Log, "Checking %d engines with a few requests each. Load follows; Ctrl-C stops it.\n\n", len(b.Engines))
	checks, err := b.check(ctx)
	if err != nil {
		return nil, err
	}
	b.checked.Store(true)
	fmt.Fprintln(b.Log, enginesText(checks))

	fleet := fleetOf(checks)
	work, duration, err := planner{b.Load, fleet, time.Since(began)}.plan(ctx, b.Duration)
	if err := cmp.Or(ctx.Err(), err); err != nil {
		return nil, err
	}
	fmt.Fprintln(b.Log, planText(work, fleet.roundTime(work), duration))

	rounds, outage := b.playRounds(ctx, work, began.Add(duration))

	report := &Report{
		Model: b.Model, Load: work.description, Engines: checks, PlanFlags: fleet.planFlags(), Interrupted: ctx.Err() != nil,
		Nodes: len(b.Sides[0].URLs), Duration: duration.Seconds(),
	}
	if outage != nil {
		report.Outage = b.errorText(outage)
	}
	report.judge(comparableRounds(rounds))
	report.Warnings = b.warnings(report, work, rounds)
	return report, nil
}

// Progress says in a line what the run is doing. Any goroutine may call it.
func (b *Benchmark) Progress() string {
	if t := b.playing.Load(); t != nil {
		return t.progress()
	}
	if b.checked.Load() {
		return "sizing the load"
	}
	return "checking the engines"
}

// clientTimeout is the default of OpenAI's and Anthropic's SDKs.
const clientTimeout = 10 * time.Minute

// newClient returns a client whose prompts are in no cache yet.
func (b *Benchmark) newClient(e Endpoint) *load.SessionClient {
	c := &load.SessionClient{HTTP: e.HTTP, URLs: e.URLs, Model: b.Model, Salt: rand.Uint64(), Timeout: clientTimeout}
	if !b.refusesIgnoreEOS.Load() {
		c.Members = `"ignore_eos":true,`
	}
	return c
}

// secretPartBytes is the shortest prefix of a key that is redacted from errors, since an error's
// body may be truncated anywhere.
const secretPartBytes = 8

// errorText returns an error in one line, without the keys that a server may have quoted.
func (b *Benchmark) errorText(err error) string {
	text := err.Error()
	for _, secret := range b.Secrets {
		for n := len(secret); n > 0 && n >= min(len(secret), secretPartBytes); n-- {
			text = strings.ReplaceAll(text, secret[:n], "[key]")
		}
	}
	return strings.Join(strings.Fields(text), " ")
}

// sideTimeout is how long a side may take for a one-token request, once the engines have responded.
const sideTimeout = 15 * time.Second

// check first sends a one-token request to every engine and side, so that a wrong address, key or
// model shows at once. Then it probes all engines in parallel, and finally one of them with
// increasing batch sizes.
func (b *Benchmark) check(ctx context.Context) ([]EngineCheck, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, cmp.Or(b.Duration, defaultDuration)/2, errors.New("the check takes more than half of the run: want a longer --duration"))
	defer cancel()
	err := b.eachEngine(ctx, func(ctx context.Context, i int) error { return b.greet(ctx, b.Engines[i].Endpoint) })
	if err != nil {
		return nil, err
	}
	for _, side := range b.Sides {
		if err := b.checkSide(ctx, side); err != nil {
			return nil, err
		}
	}
	checks := make([]EngineCheck, len(b.Engines))
	err = b.eachEngine(ctx, func(ctx context.Context, i int) (err error) {
		checks[i], err = b.probe(ctx, b.Engines[i])
		return err
	})
	if err != nil {
		return nil, err
	}
	b.measureBatchSpeeds(ctx, checks)
	return checks, nil
}

// eachEngine calls do for all engines at once, and ends at the first error.
func (b *Benchmark) eachEngine(ctx context.Context, do func(ctx context.Context, i int) error) error {
	group, ctx := errgroup.WithContext(ctx)
	for i, e := range b.Engines {
		group.Go(func() error { return b.explain(ctx, "engine "+e.Name, "--api-key-file", do(ctx, i)) })
	}
	return group.Wait()
}

func (b *Benchmark) checkSide(ctx context.Context, side Endpoint) error {
	ctx, cancel := context.WithTimeoutCause(ctx, sideTimeout, fmt.Errorf("no response within %v: check its address", sideTimeout))
	defer cancel()
	return b.explain(ctx, "balancer "+side.Name, "--against-key-file", b.greet(ctx, side))
}

// greet asks for one token, which also loads the model. If a server rejects ignore_eos, no side
// sends it.
func (b *Benchmark) greet(ctx context.Context, e Endpoint) error {
	client, greeting := b.newClient(e), probeTurn(shortPromptTokens, 1)
	err := client.Ask(ctx, greeting).Err
	if status := statusOf(err); status != http.StatusBadRequest && status != http.StatusUnprocessableEntity {
		return err
	}
	b.refusesIgnoreEOS.Store(true)
	return b.newClient(e).Ask(ctx, greeting).Err
}

// statusOf returns the HTTP status of an error, or 0 if there was no response.
func statusOf(err error) int {
	if refusal, ok := errors.AsType[*load.StatusError](err); ok {
		return refusal.Status
	}
	return 0
}

// explain adds to a server's error what to do about it. It returns nil for nil.
func (b *Benchmark) explain(ctx context.Context, server, keyFlag string, err error) error {
	if err == nil {
		return nil
	}
	if ctx.Err() != nil {
		return fmt.Errorf("%s: %w", server, context.Cause(ctx))
	}
	text := b.errorText(err)
	return fmt.Errorf("%s: %s: %s", server, text, Advice(statusOf(err), text, keyFlag))
}

// Advice says what to do about a server's first error. status is 0 if there was no response.
func Advice(status int, text, keyFlag string) string {
	switch {
	case status == http.StatusUnauthorized || status == http.StatusForbidden:
		return "want its API key in the file of " + keyFlag
	case strings.Contains(text, "x509"):
		return "want a certificate for that name, and its CA certificate in --ca-file"
	case status == 0:
		return "check its address, and that it is running"
	}
	return "check that it serves the model at /v1/chat/completions"
}

// lagInterval is the period of the timer whose delay shows a lack of CPU.
const lagInterval = 50 * time.Millisecond

// outageInterval is how often a round checks the engines' health. That check sends no request.
const outageInterval = time.Second

// round has the tallies of KVCA and of the other side.
type round [2]*tally

func (r round) isComplete() bool { return r[0].complete && r[1].complete }

// playRounds runs at least one round, and continues while another is likely to end by the deadline.
// The last round is incomplete if it missed the deadline, if ctx has ended, or after an outage.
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
		for _, side := range []int{n % 2, 1 - n%2} { // KVCA goes first, so that it is the side that meets cold engines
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
		if w.endsWhenClear && w.hasClearVerdict(timeRatios(rounds)) {
			break
		}
		longest = max(longest, time.Since(began))
	}
	return rounds, nil
}

// hasClearVerdict reports whether further rounds are unnecessary. If the engines don't report the
// size of their offloaded KV cache, session admission starts only after the first evictions, so
// KVCA's first round is much slower. That round counts in the verdict, but is no reason to doubt
// the later ones.
func (w *workload) hasClearVerdict(ratios []float64) bool {
	return isClear(ratios) || w.takesTurns && len(ratios) > 0 && isClear(ratios[1:]) && math.Log1p(changeOf(ratios).High) < -leastChange
}

// playSide plays one side of a round, and cancels it when an engine goes down. It returns an error
// if an engine or the side is out of service, since further load would compare how the sides fail.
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
		return fmt.Errorf("%s served no request of round %d: %w", t.side, t.round+1, most.example)
	}
	if most := t.batch.errors.commonest(); t.batch.answered == 0 && most.n > 0 {
		return fmt.Errorf("%s served no request of the batch in round %d: %w", t.side, t.round+1, most.example)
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

// playBatch sends the background batch. It counts a prompt at its first token, since a full engine
// may generate the rest much later.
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

// playClients plays all clients at once, and returns how long that took. It calls report from many
// goroutines.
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
