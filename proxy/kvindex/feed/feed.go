package feed

import (
	"bytes"
	"cmp"
	"context"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"kvca/proxy/kvindex/kvevent"
	"kvca/proxy/kvindex/zmtp"
	"kvca/state"
	"kvca/state/kvindex"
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

// Expect records that a request was served which must have caused events, since it had blocks that
// the engine did not hold. Any goroutine may call it.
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

// Sink receives a source's blocks. One goroutine calls it.
type Sink interface {
	Store(*kvindex.Stored) error
	Remove(hashes []uint64, t kvindex.Tier) (unknown int)
	Reset()
	SetLive(bool)
}

// CheckpointSink is a Sink that also receives the blocks with which a hit can end, as
// kvindex.Source.SetCheckpoint does. For any other Sink, a model's further cache groups are
// ignored.
type CheckpointSink interface {
	SetCheckpoint(hash uint64, on bool)
}

// Config configures a Feed.
type Config struct {
	// Endpoint is the engine's event socket, tcp://host:port or ipc:///path.
	Endpoint string

	// Bind says that the engine connects and the gateway listens at Endpoint. vLLM connects where
	// its own endpoint has neither * nor ::.
	Bind bool

	// Replay is the engine's replay socket, which it always binds. Default: none. Without it, a
	// lost batch or a gateway that starts after the engine leaves blocks unknown until the engine
	// stores them again.
	Replay string

	// Topic is the prefix of the topics to listen to. Default: all.
	Topic string

	// Rank is the data-parallel rank, for the log.
	Rank int

	// Sink receives the engine's cached blocks.
	Sink Sink

	// DownAfter is how long the event socket may be down before the source is reset. Default 5 s.
	// If it is too short, a brief disconnect loses all blocks; if too long, a dead engine's blocks
	// attract requests.
	DownAfter time.Duration

	// SilentAfter is how long requests may flow (Expect) without an event before
	// Status.Silent says so. Default 30 s.
	SilentAfter time.Duration

	// MaxQueue bounds the bytes of live batches that wait for the worker, and the batches of a
	// replay. Default 16 MiB each. Beyond that, live batches are dropped and asked for again.
	MaxQueue int

	// MaxPending bounds the bytes of live batches that wait for a replay. Default 16 MiB. Beyond
	// that, they are dropped and asked for again.
	MaxPending int

	// Dial connects to the engine's sockets. Default zmtp.Connect.
	Dial func(ctx context.Context, network, address string) (net.Conn, error)

	// Logger gets one line for each reset and each new problem. Default: none.
	Logger *slog.Logger

	stallAfter time.Duration // for a replay without progress; tests shorten it
}

const defaultMaxBytes = 16 << 20

func (c *Config) setDefaults() {
	c.DownAfter = cmp.Or(c.DownAfter, downAfter)
	c.SilentAfter = cmp.Or(c.SilentAfter, silentAfter)
	c.stallAfter = cmp.Or(c.stallAfter, stallAfter)
	c.MaxQueue = cmp.Or(c.MaxQueue, defaultMaxBytes)
	c.MaxPending = cmp.Or(c.MaxPending, defaultMaxBytes)
	c.Logger = cmp.Or(c.Logger, slog.New(slog.DiscardHandler))
}

// The worker implements the machine's effects.

func (w *worker) apply(payload []byte) (outcome, error) { return w.applier.apply(payload) }

func (w *worker) reset(why Reason) {
	if why == ResetRestart || why == ResetDown || why == ResetWrapped {
		w.applier.groups.Forget() // it may serve another model now
	}
	w.applier.checkpoints = kvevent.Checkpoints{} // the next batch shows the layout again
	w.applier.reset()
	w.config.Logger.Debug("event publisher reset", "endpoint", w.config.Endpoint, "rank", w.config.Rank, "reason", string(why))
}

func (w *worker) setLive(live bool) { w.config.Sink.SetLive(live) }

func (w *worker) startReplay(id, from uint64) { w.fetcher.start(id, from) }

func (w *worker) cancelReplay() { w.fetcher.abort() }

// loggedStatus is the status that was logged last.
type loggedStatus struct {
	problem bool
	at      time.Time
}

// problemLogInterval is the minimum time between two log lines about problems. Their texts contain
// numbers, so they change often.
const problemLogInterval = 10 * time.Second

// publishStatus makes the current state visible to Status.
func (w *worker) publishStatus(dropped uint64) {
	m := w.machine
	before := w.status.Load()
	s := &Status{State: m.state(), Problem: m.problem(), Silent: m.silence.silent, Seq: max(m.nextNeeded(), 1) - 1, Last: w.last, Counts: m.counts}
	s.Dropped += dropped
	w.status.Store(s)
	if s.Problem == before.Problem || (s.Problem != "") == w.logged.problem && time.Since(w.logged.at) < problemLogInterval {
		return
	}
	w.logged = loggedStatus{s.Problem != "", time.Now()}
	log := w.config.Logger.With("endpoint", w.config.Endpoint, "rank", w.config.Rank)
	if s.Problem == "" {
		log.Info("event publisher recovered")
		return
	}
	log.Warn("event publisher has a problem", "problem", s.Problem)
}

// listener is the zmtp.Handler. It copies incoming messages into the inbox. Its calls come from
// several goroutines where the endpoint is bound.
type listener struct {
	inbox   *inbox
	foreign atomic.Uint64 // messages from other connections since the current one took over

	mu   sync.Mutex   // guards open, and is held while adding to the inbox
	open []*zmtp.Conn // oldest first; only the last one is used
}

func (l *listener) isCurrent(c *zmtp.Conn) bool {
	return len(l.open) > 0 && l.open[len(l.open)-1] == c
}

// Connected makes c the current connection: an engine that restarts may be back before its old
// connection is known to be dead.
func (l *listener) Connected(c *zmtp.Conn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.open = append(l.open, c)
	l.foreign.Store(0)
	l.inbox.put(item{kind: connectionUp})
}

// Message never blocks, since the engine drops batches for a slow reader.
func (l *listener) Message(c *zmtp.Conn, frames [][]byte) {
	seq, payload, err := parseBatch(frames)
	var b batch
	if err == nil {
		b = newBatch(seq, bytes.Clone(payload))
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case !l.isCurrent(c):
		l.foreign.Add(1)
	case err != nil:
		l.inbox.putMalformed(err)
	default:
		l.inbox.putLive(b)
	}
}

// Disconnected switches to the next newest connection, if there is one. That belongs to another
// process.
func (l *listener) Disconnected(c *zmtp.Conn, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	wasCurrent := l.isCurrent(c)
	l.open = slices.DeleteFunc(l.open, func(o *zmtp.Conn) bool { return o == c })
	if !wasCurrent {
		return
	}
	l.foreign.Store(0)
	l.inbox.put(item{kind: connectionDown, err: err})
	if len(l.open) > 0 {
		l.inbox.put(item{kind: otherEngine})
		l.inbox.put(item{kind: connectionUp})
	}
}

// failed is called for each failed connect.
func (l *listener) failed(err error) {
	l.inbox.put(item{kind: connectionFailed, err: err})
}
