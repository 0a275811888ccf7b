package engine

import (
	"context"
	"errors"
	"sync"
	"time"
)

// driver runs an Engine on the real clock. Its goroutine runs the steps when they are due. Handlers
// submit and cancel requests under the lock. They are woken through a channel of capacity one, so
// that a slow reader costs no memory.
type driver struct {
	speedup float64
	wake    chan struct{}
	stopped chan struct{} // closed when the goroutine has ended

	lockstep *Lockstep // nil if the engine steps independently

	mu        *sync.Mutex // shared by ranks in lockstep
	engine    *Engine
	start     time.Time
	tickets   map[uint64]*ticket
	lastID    uint64
	cancelled uint64
	core      coreState
	stop      context.CancelFunc
}

// tick is the shortest sleep between two polls of the engine. Tokens that become due within it are
// delivered together, which keeps a fast-forwarded engine cheap; the engine's own times are not
// rounded.
const tick = time.Millisecond

var (
	errClientGone = errors.New("client has left")
	errStopped    = errors.New("engine has stopped")
)

// ticket is where the driver records a request's progress. produced counts its output tokens, and
// cached its prompt's cached tokens. bad says that the engine has rejected it for lack of cache.
// Guarded by driver.mu.
type ticket struct {
	note               chan<- struct{}
	produced, cached   int
	started, done, bad bool
	aborted            bool
	name               string // the job's name
	tokensPerWrite     int    // at least 1
}

// notify wakes the request's handler.
func (t *ticket) notify() {
	select {
	case t.note <- struct{}{}:
	default:
	}
}

func newDriver(p Profile, speedup float64, lockstep *Lockstep) *driver {
	e := New(p)
	e.ReportTokens(true)
	mu := new(sync.Mutex)
	if lockstep != nil {
		mu = &lockstep.mu
	}
	return &driver{
		speedup: speedup, lockstep: lockstep, mu: mu, engine: e, tickets: make(map[uint64]*ticket),
		wake: make(chan struct{}, 1), stopped: make(chan struct{}),
	}
}

// launch starts the goroutine; a second call does nothing.
func (d *driver) launch(ctx context.Context) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.stop != nil {
		return
	}
	ctx, d.stop = context.WithCancel(ctx)
	d.start = time.Now()
	if d.lockstep != nil {
		d.lockstep.join(d)
	}
	go d.loop(ctx)
}

// close ends the goroutine and waits for it.
func (d *driver) close() {
	d.mu.Lock()
	stop := d.stop
	if stop == nil {
		d.stop = func() {}
		close(d.stopped)
	}
	d.mu.Unlock()
	if stop != nil {
		stop()
	}
	<-d.stopped
}

func (d *driver) running() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	select {
	case <-d.stopped:
		return false
	default:
		return d.stop != nil
	}
}

func (d *driver) loop(ctx context.Context) {
	defer close(d.stopped)
	if d.lockstep != nil {
		defer d.lockstep.leave(d)
	}
	timer := time.NewTimer(time.Hour)
	defer timer.Stop()
	for {
		timer.Reset(d.turn())
		select {
		case <-ctx.Done():
			return
		case <-timer.C:
		case <-d.wake:
		}
	}
}

// turn runs the steps that are due and returns how long to sleep.
func (d *driver) turn() time.Duration {
	d.mu.Lock()
	defer d.mu.Unlock()
	now := d.advance()
	next, ok := d.engine.Next()
	if ok && d.lockstep != nil {
		next, ok = d.lockstep.next()
	}
	if !ok {
		return time.Hour
	}
	return max(tick, time.Duration(float64(next-now)/d.speedup))
}

// advance brings the engine up to the present. The caller holds mu.
func (d *driver) advance() time.Duration {
	now := time.Duration(float64(time.Since(d.start)) * d.speedup)
	switch {
	case d.lockstep == nil:
		d.engine.Advance(now, d.deliver)
	case !d.start.IsZero(): // a rank that never started has no clock to give to the others
		d.lockstep.advance(now)
	}
	return now
}

func (d *driver) deliver(ev Event) {
	t, ok := d.tickets[ev.ID]
	if !ok {
		return
	}
	t.produced += ev.Tokens
	t.cached = ev.CachedTokens
	t.started = true
	t.bad = ev.Kind == Rejected
	if t.done = t.bad || ev.Kind == Done; t.done {
		delete(d.tickets, ev.ID)
	}
	// Further tokens wake the handler only when their count passes a multiple of tokensPerWrite.
	if ev.Kind != Token || t.produced%t.tokensPerWrite < ev.Tokens {
		t.notify()
	}
}

// submit submits the jobs atomically and returns their tickets.
func (d *driver) submit(jobs []*job, note chan<- struct{}) []*ticket {
	d.mu.Lock()
	defer d.mu.Unlock()
	now := d.advance()
	list := make([]*ticket, len(jobs))
	for i, j := range jobs {
		d.lastID++
		j.req.ID = d.lastID
		list[i] = &ticket{note: note, name: j.name, tokensPerWrite: max(j.tokensPerWrite, 1)}
		d.tickets[j.req.ID] = list[i]
		if d.core == coreServing {
			d.engine.Submit(now, j.req)
		} else {
			d.reject(j.req.ID)
		}
	}
	d.poke()
	return list
}

// read copies the tickets into the jobs and reports whether all are done.
func (d *driver) read(list []*ticket, jobs []*job) (done bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	done = true
	for i, t := range list {
		j := jobs[i]
		j.produced, j.cached, j.started, j.done, j.bad = t.produced, t.cached, t.started, t.done, t.bad
		if t.aborted {
			j.endAsAborted()
		}
		// The decode half of a disaggregated request reports the cached tokens of the prefill
		// engine.
		if j.prefillCached != nil {
			j.cached = *j.prefillCached
		}
		done = done && t.done
	}
	return done
}

// withdraw cancels the jobs that are still in the engine.
func (d *driver) withdraw(jobs []*job) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.advance()
	before := d.cancelled
	for _, j := range jobs {
		if _, ok := d.tickets[j.req.ID]; ok {
			delete(d.tickets, j.req.ID)
			d.engine.Cancel(j.req.ID)
			d.cancelled++
		}
	}
	if d.cancelled > before {
		d.poke()
	}
}

func (d *driver) poke() {
	select {
	case d.wake <- struct{}{}:
	default:
	}
}

// follow submits the jobs and calls step whenever one has made progress, until all are done, step
// fails, the client disconnects or the engine stops. In every case, it removes the jobs from the
// engine before it returns.
func (d *driver) follow(ctx context.Context, jobs []*job, step func() error) error {
	note := make(chan struct{}, 1)
	list := d.submit(jobs, note)
	defer d.withdraw(jobs)
	for {
		select {
		case <-note:
		case <-ctx.Done():
			return errClientGone
		case <-d.stopped:
			return errStopped
		}
		done := d.read(list, jobs)
		if !done && d.hasCoreFailed() {
			return errCoreLost
		}
		if err := step(); err != nil || done {
			return err
		}
	}
}

// inspect advances the engine to the present and calls f under its lock.
func (d *driver) inspect(f func(*Engine)) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.stop != nil {
		d.advance()
	}
	f(d.engine)
}
