package upstream

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"kvca/internal/headers"
	"kvca/internal/socket"
)

// Errors of Do, and of reading its response, for a wait that the gateway has ended.
var (
	// ErrLost says that the engine is frozen or makes no progress, or that its host is gone.
	ErrLost = errors.New("the backend has stopped responding")
	// ErrPaused says that a response paused for longer than its limit: see LimitPauses.
	ErrPaused = errors.New("the backend's response paused for too long")
)

const (
	maxStallTick = time.Second
	// stallTicks is the least number of ticks in Config.LostAfter.
	stallTicks = 20
	// pingAfterTicks is how many ticks a backend may be silent before it is pinged.
	pingAfterTicks = 5
	// maxUnacknowledged is how long a host may acknowledge none of the bytes sent to it. TCP sends
	// no keep-alive probes in that state, and gives up only after 15 minutes.
	maxUnacknowledged = 20 * time.Second
)

// stallWatch ends the waits of one backend's requests that would not end by themselves. A silent
// request proves nothing, since a prefill may take minutes. So the backend counts as lost only if
// it responds to nothing at all: no request, no health check and no ping. For an engine that
// responds to those and computes nothing, see progress.
//
// It ticks only while there are requests, and also after the backend has left the pool. It counts
// ticks, not time, so that a pause of the gateway's own process is not held against engines.
type stallWatch struct {
	client      *Client
	alive       atomic.Bool // there was a sign of life since the last tick
	progress    progress
	connections connectionWaits

	// aliveAtPeer says that a peer has had a sign of life since the last tick.
	aliveAtPeer atomic.Bool
	// lastSeenAt and askedAt come from Client.Contact.
	lastSeenAt, askedAt atomicTime

	mu       sync.Mutex
	requests map[*roundTrip]struct{} // bounded by the requests in flight
	ticking  bool
	silence  time.Duration
	ping     *ping // the latest, nil for none
}

// ping is a goroutine that asks for a sign of life. The last request to end waits for it.
type ping struct {
	cancel context.CancelFunc
	done   chan struct{}
}

// markAlive records a sign of life. It runs for each token, so it writes only once a tick, and
// after a new request.
func (w *stallWatch) markAlive() {
	if w.alive.Load() && w.askedAt.isZero() {
		return
	}
	w.alive.Store(true)
	w.askedAt.clear()
	w.lastSeenAt.setNow()
}

// MarkAliveAtPeer records that the backend has answered a peer's health check, which saves a ping.
// Call it only while the backend passes this node's checks too.
func (c *Client) MarkAliveAtPeer() { c.stalls.aliveAtPeer.Store(true) }

// Contact returns a time at which the backend has sent something, which is within a second of the
// latest while it has requests. askedAt is when the first request was sent that no sign of life has
// followed. Each is zero if there is none.
func (c *Client) Contact() (lastSeenAt, askedAt time.Time) {
	return c.stalls.lastSeenAt.load(), c.stalls.askedAt.load()
}

// atomicTime is a time that is stored without an allocation.
type atomicTime struct {
	sinceEpoch atomic.Int64 // 0 means the zero time
}

// epoch keeps the monotonic clock in an atomicTime.
var epoch = time.Now()

func (t *atomicTime) setNow() { t.sinceEpoch.Store(int64(time.Since(epoch))) }

func (t *atomicTime) clear() { t.sinceEpoch.Store(0) }

func (t *atomicTime) isZero() bool { return t.sinceEpoch.Load() == 0 }

func (t *atomicTime) load() time.Time {
	if since := t.sinceEpoch.Load(); since != 0 {
		return epoch.Add(time.Duration(since))
	}
	return time.Time{}
}

func (w *stallWatch) interval() time.Duration {
	return min(maxStallTick, w.client.config.LostAfter/stallTicks)
}

// add watches a request until remove, and returns the context to send it with.
func (w *stallWatch) add(ctx context.Context, e *roundTrip) context.Context {
	e.watch = w
	if work, ok := ctx.Value(workKey{}).(*Work); ok {
		e.computes = true
		e.work = *work
		e.rank = headers.First(e.header, w.client.config.RankHeader)
	}
	e.ctx, e.cancel = context.WithCancelCause(ctx)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.requests[e] = struct{}{}
	if w.askedAt.isZero() {
		w.askedAt.setNow()
	}
	if !w.ticking {
		w.ticking = true
		time.AfterFunc(w.interval(), w.tick)
	}
	return e.ctx
}

// remove stops watching a request. It may be called more than once.
func (w *stallWatch) remove(e *roundTrip) {
	w.connections.end(e)
	var unneeded *ping
	w.mu.Lock()
	if _, watched := w.requests[e]; watched {
		w.countAbandoned(e)
		delete(w.requests, e)
	}
	if len(w.requests) == 0 {
		unneeded, w.ping = w.ping, nil
	}
	w.mu.Unlock()
	if unneeded != nil {
		unneeded.cancel()
		<-unneeded.done
	}
}

func (w *stallWatch) tick() {
	w.mu.Lock()
	defer w.mu.Unlock()
	step := w.interval()
	w.connections.tick(step)
	if len(w.requests) == 0 {
		w.ticking = false
		return
	}
	config := &w.client.config
	time.AfterFunc(step, w.tick)
	wasLost := w.silence >= config.LostAfter
	w.silence += step
	aliveAtPeer := w.aliveAtPeer.Swap(false)
	if w.alive.Swap(false) || aliveAtPeer {
		w.silence = 0
	}
	lost := w.silence >= config.LostAfter
	if lost && !wasLost {
		config.Logger.Warn("backend is unresponsive, so its requests are ended; raise --lost-after if it is only busy",
			"backend", config.Backend, "silence", w.silence, "requests", len(w.requests))
	}
	for e := range w.requests {
		e.checkStall(step, lost)
	}
	w.tickProgress(step)
	if w.silence >= pingAfterTicks*step {
		w.startPing()
	}
}

// startPing starts a ping unless one is running. w.mu is held.
func (w *stallWatch) startPing() {
	if w.ping != nil {
		select {
		case <-w.ping.done:
		default:
			return
		}
	}
	ctx, cancel := context.WithTimeout(context.Background(), w.client.config.LostAfter/2)
	done := make(chan struct{})
	w.ping = &ping{cancel, done}
	go func() {
		defer close(done)
		defer cancel()
		if !w.client.ignoresPing(ctx) {
			w.markAlive()
		}
	}()
}

// ignoresPing asks for Config.PingPath on a new connection. Any status is a response. So is a
// refused connection, since most engines that shut down close their port first, and then finish
// their requests.
func (c *Client) ignoresPing(ctx context.Context) bool {
	status, _, err := c.AskAside(ctx, http.MethodGet, c.config.PingPath, c.config.PingHeader(), nil)
	if status != 0 {
		return false
	}
	if errors.Is(err, syscall.ECONNREFUSED) {
		return c.config.ClosesPortLast()
	}
	if _, lookupFailed := errors.AsType[*net.DNSError](err); lookupFailed {
		return false
	}
	failure, isNetwork := errors.AsType[net.Error](err)
	return ctx.Err() != nil || isNetwork && failure.Timeout() || errors.Is(err, syscall.EHOSTUNREACH)
}

// notWaiting is roundTrip.waited between two reads: a slow client is not a pause of the engine.
const notWaiting = -1

// checkStall adds a tick to the request's wait, and ends a futile wait. waited is in nanoseconds. A
// wait's first tick ends nothing, since the wait may have begun just before it.
func (e *roundTrip) checkStall(step time.Duration, backendLost bool) {
	waited := e.waited.Load()
	if waited == notWaiting || !e.waited.CompareAndSwap(waited, waited+int64(step)) || waited == 0 {
		return
	}
	limit := e.maxPause.Load()
	switch {
	case backendLost, waited >= int64(maxUnacknowledged) && socket.Unacknowledged(e.connection()) >= maxUnacknowledged:
		e.cancel(ErrLost)
	case limit > 0 && waited >= limit:
		e.cancel(ErrPaused)
	}
}

// stallError returns ErrLost, ErrPaused or ErrAborted if the watch has ended the request, and else
// err.
func (e *roundTrip) stallError(err error) error {
	if cause := context.Cause(e.ctx); cause == ErrLost || cause == ErrPaused || cause == ErrAborted {
		return cause
	}
	return err
}

// LimitPauses makes a read fail with ErrPaused once no data has come for limit, or up to 2 s
// longer. 0 is no limit. body is the body of a response of Do, before any wrapping; others are left
// alone.
func LimitPauses(body io.Reader, limit time.Duration) {
	if e, ok := body.(*roundTrip); ok {
		e.maxPause.Store(int64(limit))
	}
}

// Work describes a request that makes an engine compute. Only such requests show whether an engine
// makes progress, since others are served without its scheduler.
type Work struct {
	// Model is the model whose other backends may take the request if this one stalls or sleeps
	// before the first output. With "", the request stays.
	Model string
	// Fallbacks are further models that may take it. The slice must not change.
	Fallbacks []string
	// Target is for Client.Abort.
	Target AbortTarget
	// Waiter may be nil. It is called on the goroutine of Do.
	Waiter Waiter
}

type workKey struct{}

// WithWork marks the requests that Do, PostOnce and Delegate get with the returned context. They
// copy *w when they begin.
func WithWork(ctx context.Context, w *Work) context.Context {
	return context.WithValue(ctx, workKey{}, w)
}

// MarkOutput records that a response has had its first output, so that all its further data is
// progress of its engine. Comments don't count as data. body is as for LimitPauses.
func MarkOutput(body io.Reader) {
	if e, ok := body.(*roundTrip); ok && e.computes {
		e.hasOutput.Store(true)
		e.watch.markProgress()
	}
}

// MarkError records that a response of status 2xx reports an error or an abort, so that its end
// does not count as progress. body is as for LimitPauses.
func MarkError(body io.Reader) {
	if e, ok := body.(*roundTrip); ok {
		e.hasError.Store(true)
	}
}

// Eviction says which requests have to leave an engine that makes no progress.
type Eviction uint8

// The evictions.
const (
	EvictNone    Eviction = iota
	EvictMovable          // those without output, if another backend can take them
	EvictBegun            // also those with output, which end with an error
)

// abandonAfterTicks is how many ticks a client must have waited for its disconnect to count.
const abandonAfterTicks = 2

// ProgressGap is what has happened at a backend since its last progress.
//
// This package only measures a gap. The backend's watcher judges it, and orders evictions by
// setting Evict through UpdateProgressGap. To evict a request is to end it, so that another backend
// can take it.
type ProgressGap struct {
	Epoch     uint64        // grows with each progress
	Waited    time.Duration // how long at least one request has waited
	Abandoned int           // requests whose clients left before any output
	Evict     Eviction
}

// progress is the part of a stallWatch that follows its engine's progress.
type progress struct {
	made atomic.Bool // since gap was last updated
	gap  ProgressGap // guarded by stallWatch.mu
}

// markProgress records that the engine has computed something.
func (w *stallWatch) markProgress() {
	if !w.progress.made.Load() {
		w.progress.made.Store(true)
	}
}

// currentGap returns the progress gap for reading and writing. w.mu is held.
func (w *stallWatch) currentGap() *ProgressGap {
	p := &w.progress
	if p.made.Swap(false) {
		p.gap = ProgressGap{Epoch: p.gap.Epoch + 1}
	}
	return &p.gap
}

// MarkProgress records that the engine has computed something, which ends its progress gap.
func (c *Client) MarkProgress() { c.stalls.markProgress() }

// UpdateProgressGap calls f with the progress gap, under the stall watch's lock. f may change it.
func (c *Client) UpdateProgressGap(f func(*ProgressGap)) {
	c.stalls.mu.Lock()
	defer c.stalls.mu.Unlock()
	f(c.stalls.currentGap())
}

// tickProgress adds a tick to the progress gap, and evicts requests. w.mu is held.
func (w *stallWatch) tickProgress(step time.Duration) {
	d, waits := w.currentGap(), false
	for e := range w.requests {
		if !e.computes || e.waited.Load() == notWaiting {
			continue
		}
		waits = true
		e.ticks++
		if w.mustLeave(e, d.Evict) {
			e.cancel(ErrLost)
		}
	}
	if waits {
		d.Waited += step
	}
}

// mustLeave reports whether an eviction ends e. A request that no other backend can take stays,
// since the engine may be working on a very long step.
func (w *stallWatch) mustLeave(e *roundTrip, evict Eviction) bool {
	switch {
	case evict == EvictNone:
		return false
	case e.hasOutput.Load():
		return evict == EvictBegun
	}
	hasOther := w.client.config.HasOtherBackend
	return e.work.Model != "" && (hasOther(e.work.Model) || slices.ContainsFunc(e.work.Fallbacks, hasOther))
}

// EvictRank ends the waiting requests that specify a data-parallel rank with ErrLost. The engine's
// other ranks may make progress, so all requests without output can move. Those with output end
// only at EvictBegun.
func (c *Client) EvictRank(rank string, evict Eviction) {
	c.stalls.mu.Lock()
	defer c.stalls.mu.Unlock()
	for e := range c.stalls.requests {
		if e.rank == rank && e.waited.Load() != notWaiting && (evict == EvictBegun || !e.hasOutput.Load()) {
			e.cancel(ErrLost)
		}
	}
}

// countAbandoned counts a request that ends, if its client has given up on it. w.mu is held.
func (w *stallWatch) countAbandoned(e *roundTrip) {
	if e.ticks < abandonAfterTicks || e.hasOutput.Load() {
		return
	}
	if cause := context.Cause(e.ctx); cause != nil && cause != ErrLost && cause != ErrAborted {
		w.currentGap().Abandoned++
	}
}

// ErrAborted is the error of Do, and of reading its response, for a request that Abort has ended.
// It is not a failure of the backend.
var ErrAborted = fmt.Errorf("a command has aborted the request: %w", context.Canceled)

// AbortTarget identifies a request for the commands that abort requests.
type AbortTarget struct {
	// Arrival is the number of the last abort before the request came.
	Arrival uint64
	Model   string
	// IDs are the request's X-Request-Id and those in its body, as the engine gets them and as the
	// client wrote them; "" for none.
	IDs [4]string
}

// CountRunning returns how many requests with a Work the engine has not ended, among those that
// match accepts. match runs under the stall watch's lock.
func (c *Client) CountRunning(match func(*AbortTarget) bool) (n int) {
	c.stalls.eachRunning(match, func(*roundTrip) { n++ })
	return n
}

// Abort ends those requests with ErrAborted, and closes their connections, which makes engines stop
// working on them.
func (c *Client) Abort(match func(*AbortTarget) bool) {
	c.stalls.eachRunning(match, func(e *roundTrip) { e.cancel(ErrAborted) })
}

func (w *stallWatch) eachRunning(match func(*AbortTarget) bool, visit func(*roundTrip)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for e := range w.requests {
		if e.computes && !e.hasLength.Load() && !e.hasError.Load() && !e.whole.Load() && e.ctx.Err() == nil && match(&e.work.Target) {
			visit(e)
		}
	}
}
