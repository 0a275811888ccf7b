package plan

import (
	"context"

	"golang.org/x/sync/errgroup"
)

// workers run simulations in parallel, one on each CPU core that they are given. Each job gets its
// own simulator.
type workers struct {
	ctx      context.Context
	progress *Progress
	jobs     errgroup.Group
	cores    chan struct{} // has an element for each idle core, and capacity for one more core
}

func newWorkers(ctx context.Context, progress *Progress, cores int) *workers {
	w := &workers{ctx: ctx, progress: progress, cores: make(chan struct{}, cores+1)}
	for range cores {
		w.addCore()
	}
	return w
}

func (w *workers) addCore() { w.cores <- struct{}{} }

// add starts a job as soon as a core is idle.
func (w *workers) add(job func(*simulator)) {
	w.jobs.Go(func() error {
		<-w.cores
		defer w.addCore()
		s := &simulator{ctx: w.ctx, progress: w.progress}
		job(s)
		return s.err
	})
}

// wait returns the first error once all jobs have ended. The workers must have a core.
func (w *workers) wait() error { return w.jobs.Wait() }
