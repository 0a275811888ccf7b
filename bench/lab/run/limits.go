package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"kvca/bench/lab/testbed"
	"kvca/bench/sim/load"
	"kvca/proxy/tenant"
)

const (
	limitNodes = 8
	// limitWarm is left out of measurements: a quiet tenant has saved up a burst.
	limitWarm = 2 * time.Second
	// limitBytes is the length of a prompt.
	limitBytes = 2 << 10
	// fairRatio is by how much another tenant's flood may raise the p99 of a quiet one.
	fairRatio = 1.5
	// takeover is how long after an owner's death its limits have a new one, at most.
	takeover = 4 * time.Second
)

// limitCase is a cluster with two tenants: "loud" floods it, and "quiet" has no limits.
type limitCase struct {
	name      string
	nodes     int
	limits    string // loud's
	maxActive int    // --max-active, 0 for no queue
	check     func(*limitRig, context.Context) error
}

var limitCases = []limitCase{
	{"requests", limitNodes, "requests_per_second: 100", 0, (*limitRig).checkRequestRate},
	{"tokens", limitNodes, "tokens_per_second: 20000", 0, (*limitRig).checkTokenRate},
	{"concurrency", limitNodes, "concurrent: 4", 0, (*limitRig).checkConcurrency},
	{"owner killed", limitNodes, "requests_per_second: 100", 0, (*limitRig).checkOwnerKilled},
	{"fairness by limits", limitNodes, "requests_per_second: 100", 0, (*limitRig).checkFairness},
	{"fairness in the queue", 1, "", 2, (*limitRig).checkFairness},
	{"fairness in the queue", limitNodes, "", 2, (*limitRig).checkFairness},
}

type limitRig struct {
	*rig
	lasts             time.Duration
	loudKey, quietKey string
}

// limits holds a tenant to its limits over eight nodes, and measures another one beside it.
func limits(f *flag.FlagSet) scenario {
	lasts := f.Duration("time", 20*time.Second, "how long each is measured")
	only := f.String("only", "", "run only cases whose names contain this")
	return func(ctx context.Context, r *rig) error {
		for _, c := range limitCases {
			if !strings.Contains(c.name, *only) {
				continue
			}
			l := &limitRig{rig: r, lasts: *lasts}
			if err := l.runCase(ctx, c); err != nil {
				return fmt.Errorf("%s: %w", c.name, err)
			}
		}
		return nil
	}
}

func (l *limitRig) runCase(ctx context.Context, c limitCase) error {
	l.Printf("%s: %d nodes, limits {%s}, --max-active %d, backends take 50 to 150 ms\n", c.name, c.nodes, c.limits, c.maxActive)
	loudKey, loudHash := tenant.NewKey()
	quietKey, quietHash := tenant.NewKey()
	l.loudKey, l.quietKey = loudKey, quietKey
	file := filepath.Join(l.env.Dir, "keys.yaml")
	text := fmt.Appendf(nil, "tenants:\n  - {name: loud, keys: [%q], limits: {%s}}\n  - {name: quiet, keys: [%q]}\n", loudHash, c.limits, quietHash)
	if err := os.WriteFile(file, text, 0o600); err != nil {
		return err
	}
	cfg := clusterFakes(100 * time.Millisecond)
	cfg.Spread = 50 * time.Millisecond
	if err := l.setUp(ctx, cfg, c.nodes, "--keys-file", file, "--max-active", strconv.Itoa(c.maxActive)); err != nil {
		return err
	}
	return c.check(l, ctx)
}

// flood is the loud tenant's clients, which send over three times what any limit allows.
func (l *limitRig) flood(nodes []*testbed.Node, lasts time.Duration) load.Closed {
	loop := clients(nodes, l.newPrompts(limitBytes).WithKey(l.loudKey))
	loop.Connections, loop.Rate, loop.Duration = 128, 320, lasts
	return loop
}

// checkRate floods some nodes. The goal is that the admitted requests, each worth so many units, come
// within 5 % of a limit.
func (l *limitRig) checkRate(ctx context.Context, nodes []*testbed.Node, units, limit float64) {
	l.flood(nodes, limitWarm).Run(ctx)
	res := l.flood(nodes, l.lasts).Run(ctx)
	rate := res.Rate() * units
	l.Check(res.Limited > 0 && res.Failed == res.Limited, "through %d nodes: %s", len(nodes), refusals(res))
	l.Goal(1+math.Abs(rate/limit-1), 1.05, "%.1f a second; within 5 %% of %.0f", rate, limit)
}

func refusals(res *load.Result) string {
	return fmt.Sprintf("%d requests got 429, %d failed otherwise", res.Limited, res.Failed-res.Limited)
}

func (l *limitRig) checkRequestRate(ctx context.Context) error {
	l.checkRate(ctx, l.nodes, 1, 100)
	l.checkRate(ctx, l.nodes[:1], 1, 100)
	return nil
}

func (l *limitRig) checkTokenRate(ctx context.Context) error {
	l.checkRate(ctx, l.nodes, float64(load.TotalTokens(load.DistinctBody(model, limitBytes, 1, l.seed))), 20_000)
	return nil
}

// checkConcurrency looks at the backends, since clients see answers late.
func (l *limitRig) checkConcurrency(ctx context.Context) error {
	l.flood(l.nodes, limitWarm).Run(ctx)
	stop := l.flood(l.nodes, l.lasts).Start(ctx)
	defer stop()
	var most int64
	for began := time.Now(); time.Since(began) < l.lasts; time.Sleep(20 * time.Millisecond) {
		stats, err := l.fakes.Stats(ctx)
		if err != nil {
			return err
		}
		most = max(most, stats.Active())
	}
	// The limit is exact only with the owner, and on a busy machine a late owner counts as unreachable.
	res := stop()
	degraded, err := testbed.SumMetric(ctx, l.nodes, "kvca_limit_decisions_total", "result", "degraded_granted")
	l.Check((most <= 4 || degraded > 0) && res.OK > 0 && res.Failed == res.Limited,
		"%d at once at most, %.1f a second, %.0f admitted without the owner; %s", most, res.Rate(), degraded, refusals(res))
	return err
}

// checkOwnerKilled kills the owner of the loud tenant's limit between two floods.
func (l *limitRig) checkOwnerKilled(ctx context.Context) error {
	l.flood(l.nodes, limitWarm).Run(ctx)
	status, err := l.nodes[0].Status(ctx)
	if err != nil {
		return err
	}
	owner := -1
	for _, limit := range status.Limits {
		if limit.Tenant == "loud" {
			owner = slices.IndexFunc(l.nodes, func(n *testbed.Node) bool { return n.Place.Name == limit.Owner })
		}
	}
	if owner < 0 {
		return errors.New("the status names no owner of the limit")
	}
	l.nodes[owner].Kill()
	l.nodes = slices.Delete(l.nodes, owner, owner+1)
	res := l.flood(l.nodes, takeover).Run(ctx)
	l.Check(res.Limited > 0 && res.Failed == res.Limited, "in the next %v: %s", takeover, refusals(res))
	l.Goal(max(res.Rate()/110, 50/res.Rate()), 1, "%.1f a second; 50 to 110", res.Rate())
	l.checkRate(ctx, l.nodes, 1, 100)
	return nil
}

// checkFairness compares the quiet tenant alone with the same beside the flood.
func (l *limitRig) checkFairness(ctx context.Context) error {
	quiet := clients(l.nodes, l.newPrompts(limitBytes).WithKey(l.quietKey))
	quiet.Rate, quiet.Duration = 20, l.lasts
	alone := quiet.Run(ctx)
	stop := l.flood(l.nodes, time.Hour).Start(ctx)
	err := load.Sleep(ctx, limitWarm)
	beside, loud := quiet.Run(ctx), stop()
	a, b := alone.Latency.Quantile(0.99), beside.Latency.Quantile(0.99)
	ratio := b.Seconds() / a.Seconds()
	l.Goal(ratio, fairRatio, "the quiet tenant's p99 is %s ms alone and %s ms beside a flood that gets %.0f a second: %.2f times; at most %v",
		millis(a), millis(b), loud.Rate(), ratio, fairRatio)
	l.CheckNil(errors.Join(alone.Err, beside.Err), "%d of its requests failed", alone.Failed+beside.Failed)
	return err
}
