package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"time"

	"kvca/bench/load"
	"kvca/bench/report"
	"kvca/bench/testbed"
)

// fleetCost measures one node's CPU for what grows with the number of backends.
func fleetCost(*flag.FlagSet) scenario {
	const requests, reads = 10_000, 10
	return func(ctx context.Context, r *rig) error {
		t := &report.Table{Header: []string{"backends", "idle, cores", "2 kB request, ms", "/metrics, ms", "/cluster/status, ms"}}
		for _, backends := range []int{10, 1000, 4000} {
			fakes := load.DefaultFakeConfig()
			fakes.Backends = backends
			if err := errors.Join(r.setUp(ctx, fakes, 1), load.Sleep(ctx, 2*time.Second)); err != nil {
				return err
			}
			idle, idled, err := cpuDuring(r.nodes, func() error { return load.Sleep(ctx, 4*time.Second) })
			cost := func(calls, each int, do func() error) string {
				var sum float64
				for range calls {
					cpu, took, failure := cpuDuring(r.nodes, do)
					sum, err = sum+cpu-idle*took/idled, errors.Join(err, failure)
				}
				return fmt.Sprintf("%.3g", 1e3*sum/float64(calls*each))
			}
			t.Add(backends, fmt.Sprintf("%.3f", idle/idled),
				cost(1, requests, func() error { return clients(r.nodes, load.Distinct(model, 2<<10, requests, r.seed)).Run(ctx).Err }),
				cost(reads, 1, func() error { _, err := testbed.SumMetric(ctx, r.nodes, "kvca_backend_up"); return err }),
				cost(reads, 1, func() error { _, err := r.nodes[0].Status(ctx); return err }))
			if err != nil {
				return err
			}
		}
		r.Printf("CPU of one node; its idle CPU is taken off the other columns\n\n%s", t)
		return nil
	}
}
