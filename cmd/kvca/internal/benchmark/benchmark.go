// Package benchmark is `kvca bench`: it compares KVCA with another balancer on real engines.
//
// A run has four steps, which Benchmark.Run shows in order. It checks each engine with a few requests, which also
// give its speeds. It sizes the load from those speeds, the caches and the duration. It plays rounds, in each of
// which both sides play the same sessions to their end, with words of their own. Then it judges the rounds.
//
// Requests of one round wait for each other, so they are no independent samples. The verdict's interval comes
// from the differences between rounds.
package benchmark

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"strings"
	"sync/atomic"
	"time"

	"kvca/bench/load"
)

// Endpoint takes chats: an engine, a node or a balancer.
type Endpoint struct {
	Name string
	// URLs are base addresses without /v1, at least one. Each request goes to a random one.
	URLs []string
	HTTP *http.Client
}

// Benchmark is one run. Its exported fields must not change once Run is called.
type Benchmark struct {
	Model string
	// Engines has at least one.
	Engines []*Engine
	// Sides are KVCA and the other balancer, in that order.
	Sides [2]Endpoint
	Load
	// Duration bounds the whole run, the check included. With 0, the load decides.
	Duration time.Duration
	// Log gets the checks, the plan and a line for each side of a round.
	Log io.Writer
	// Secrets are keys, which are removed from all errors of servers.
	Secrets []string

	refusesIgnoreEOS atomic.Bool
	checked          atomic.Bool           // the check has ended
	playing          atomic.Pointer[tally] // nil before the first round
}

// Run runs the benchmark. If ctx ends during the rounds, it cancels its requests and reports what it has. It
// fails if an engine or a side does not answer its first requests, or if the duration is too short for the load.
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

// newClient returns a client whose words no cache has seen.
func (b *Benchmark) newClient(e Endpoint) *load.SessionClient {
	c := &load.SessionClient{HTTP: e.HTTP, URLs: e.URLs, Model: b.Model, Salt: rand.Uint64()}
	if !b.refusesIgnoreEOS.Load() {
		c.Members = `"ignore_eos":true,`
	}
	return c
}

// secretPartBytes is the shortest start of a key that is removed from errors, whose bodies are cut off anywhere.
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
