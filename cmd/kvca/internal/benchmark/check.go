package benchmark

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"kvca/bench/load"
)

// sideTimeout is how long a side may take for one token, once the engines have answered.
const sideTimeout = 15 * time.Second

// check first sends one token's request everywhere, so that a wrong address, key or model shows at once.
// Then it probes all engines side by side, and then one of them with ever more requests at once.
func (b *Benchmark) check(ctx context.Context) ([]EngineCheck, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, cmp.Or(b.Duration, defaultDuration)/2, errors.New("the check takes over half of the run: want a longer --duration"))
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
	ctx, cancel := context.WithTimeoutCause(ctx, sideTimeout, fmt.Errorf("no answer within %v: check its address", sideTimeout))
	defer cancel()
	return b.explain(ctx, "balancer "+side.Name, "--against-key-file", b.greet(ctx, side))
}

// greet asks for one token, which also loads the model. If a server refuses ignore_eos, no side sends it.
func (b *Benchmark) greet(ctx context.Context, e Endpoint) error {
	client, greeting := b.newClient(e), probeTurn(shortPromptTokens, 1)
	err := client.Ask(ctx, greeting).Err
	if status := statusOf(err); status != http.StatusBadRequest && status != http.StatusUnprocessableEntity {
		return err
	}
	b.refusesIgnoreEOS.Store(true)
	return b.newClient(e).Ask(ctx, greeting).Err
}

// statusOf returns 0 for an error that is no response.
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
		return "want a certificate for that name, and its authority in --ca-file"
	case status == 0:
		return "check its address, and that it runs"
	}
	return "check that it serves the model at /v1/chat/completions"
}
