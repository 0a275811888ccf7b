package feed

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"kvca/proxy/engine/zmtp"
	"kvca/state"
)

// Feed reads one engine's events into one sink.
type Feed struct {
	config   Config
	inbox    *inbox
	listener *listener
	expected atomic.Int64 // Expect calls that the worker has not seen
	status   atomic.Pointer[Status]
}

// New makes a feed. Its endpoints must come from ParseSpec or Discover, which validate them.
func New(c Config) *Feed {
	c.setDefaults()
	f := &Feed{config: c, inbox: newInbox(c.MaxQueue)}
	f.listener = &listener{inbox: f.inbox}
	f.status.Store(&Status{State: "connecting"})
	return f
}

// Run feeds the sink until ctx ends, and returns ctx's error. When it returns, the
// sink is not live, holds nothing, and is not called any more. It runs once.
func (f *Feed) Run(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	var sockets sync.WaitGroup
	var fault error
	sockets.Go(func() {
		defer cancel()
		fault = zmtp.Subscribe(ctx, zmtp.Config{
			Endpoint: f.config.Endpoint, Bind: f.config.Bind, Subscribe: []string{f.config.Topic},
			Failed: f.listener.failed, Dial: f.config.Dial, Logger: f.config.Logger,
		}, f.listener)
	})
	newWorker(ctx, f).run(ctx)
	cancel()
	sockets.Wait()
	return fault
}

// Expect says that a request was answered that must have caused events: it had
// blocks that the engine did not hold. Any goroutine may call it.
func (f *Feed) Expect() {
	if f.expected.Add(1) == minExpected {
		state.Wake(f.inbox.wake)
	}
}

// Void resets the source because the engine's cache is known to be gone. An idle engine that was
// told to clear its cache or to sleep publishes nothing before its next request. After a restart,
// call Void only if there is no replay socket: with one the feed notices by itself, and a late Void
// would discard the new blocks.
func (f *Feed) Void() { f.inbox.put(item{kind: voidMark}) }

// Resync requests a full replay, for a sink that had to drop blocks. The known blocks stay until
// the replay begins. Without a replay socket it does nothing.
func (f *Feed) Resync() { f.inbox.put(item{kind: resyncMark}) }

// worker is the one goroutine that touches machine and sink.
type worker struct {
	*Feed
	machine *machine
	applier applier
	fetcher fetcher
	last    time.Time
	logged  loggedStatus
	began   time.Time // the machine's time counts from here
}

func newWorker(ctx context.Context, f *Feed) *worker {
	w := &worker{Feed: f, began: time.Now()}
	w.machine = newMachine(&f.config, w, 0)
	w.applier = applier{sink: f.config.Sink, counts: &w.machine.counts}
	w.fetcher = fetcher{ctx: ctx, config: &f.config, inbox: f.inbox}
	return w
}

func (w *worker) run(ctx context.Context) {
	defer w.end()
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-w.inbox.wake:
		case <-timer.C:
		}
		w.drainInbox(ctx)
		if at := w.machine.deadline(); at > 0 {
			timer.Reset(max(at-time.Since(w.began), 0))
		} else {
			timer.Stop()
		}
	}
}

// end empties the sink, since no events will keep it current.
func (w *worker) end() {
	w.fetcher.close()
	w.config.Sink.SetLive(false)
	w.config.Sink.Reset()
	s := *w.status.Load()
	s.State, s.Problem = "connecting", ""
	w.status.Store(&s)
}

// drainInbox handles the queued items and due timers, then publishes the status.
func (w *worker) drainInbox(ctx context.Context) {
	items, dropped := w.inbox.takeAll()
	for i := range items {
		if ctx.Err() != nil {
			return
		}
		w.handle(&items[i])
		items[i] = item{}
	}
	now := time.Since(w.began)
	if n := w.expected.Swap(0); n > 0 && w.machine.mode != connecting {
		w.machine.silence.expect(now, int(min(n, minExpected)), w.config.SilentAfter)
	}
	w.machine.tick(now)
	w.publishStatus(dropped)
}

func (w *worker) handle(i *item) {
	m, now := w.machine, time.Since(w.began)
	switch i.kind {
	case liveBatch:
		w.last = time.Now()
		m.handleLive(now, i.batch)
	case replayBatch:
		w.last = time.Now()
		m.handleReplayed(now, i.id, i.batch)
	case replayEnd:
		m.handleReplayEnd(now, i.id)
	case replayFailed:
		m.handleReplayError(now, i.id, i.err)
	case connectionUp:
		m.connected(now)
	case connectionDown:
		m.disconnected(now, i.err)
	case connectionFailed:
		m.handleDialError(i.err)
	case otherEngine:
		m.handleOtherEngine()
	case malformed:
		m.handleMalformed(i.err)
	case lossMark:
		m.handleDropped(now)
	case voidMark:
		m.void()
	case resyncMark:
		m.resync()
	}
}
