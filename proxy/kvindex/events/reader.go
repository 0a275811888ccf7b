package events

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"time"

	"kvca/internal/timing"
	"kvca/proxy/kvindex/feed"
	"kvca/state/kvindex"
)

// Backend is a backend whose events are to be read.
type Backend struct {
	ID string
	// Incarnation distinguishes two backends with the same ID. It may be any comparable value.
	Incarnation any
	// Host is the backend's host, which replaces the wildcards that engines bind.
	Host string
	// Events says where the backend's events are, as feed.ParseSpec reads it.
	Events string
	// Do sends an HTTP request to the engine.
	Do feed.Do
}

// Source receives the cached blocks of one rank of a backend.
type Source interface {
	feed.Sink
	// SetProblem says why the source does not work, or "" if it does.
	SetProblem(problem string)
	Stats() kvindex.SourceStats
	// Close ends the source and removes its blocks from the index.
	Close()
}

// Config configures a Reader.
type Config struct {
	// Fleet lists the backends that are to be read, now.
	Fleet func() []Backend
	// Open creates the source for one rank of a backend.
	Open func(backend string, rank int) (Source, error)
	// Room reports whether the index is well below its memory limit. If so, a source that dropped
	// blocks (Stats().Partial) is rebuilt by a replay. It is called at most once a second. Default:
	// always false.
	Room func() bool
	// Dial connects to the engines' sockets. Default zmtp.Connect.
	Dial func(ctx context.Context, network, address string) (net.Conn, error)
	// Logger gets the events that an operator should know about; nil for none.
	Logger *slog.Logger
}

// Reader keeps feeds on the backends of a fleet.
type Reader struct {
	cfg Config

	mu            sync.Mutex // guards what follows
	subscriptions map[string]*subscription
}

// New returns a reader, which does nothing until Run is called.
func New(c Config) *Reader {
	if c.Room == nil {
		c.Room = func() bool { return false }
	}
	c.Logger = cmp.Or(c.Logger, slog.New(slog.DiscardHandler))
	return &Reader{cfg: c, subscriptions: make(map[string]*subscription)}
}

// reconcileInterval is the time between two checks of the fleet.
const reconcileInterval = time.Second

// Run reads events until ctx ends, and waits for its goroutines before it returns.
func (r *Reader) Run(ctx context.Context) {
	var work sync.WaitGroup
	defer work.Wait()
	defer r.stop(nil)
	for range timing.Ticks(ctx, reconcileInterval) {
		r.reconcile(ctx, &work)
	}
}

// reconcile starts and stops subscriptions to match the fleet.
func (r *Reader) reconcile(ctx context.Context, work *sync.WaitGroup) {
	fleet := r.cfg.Fleet()
	wanted := make(map[string]*Backend, len(fleet))
	for i := range fleet {
		wanted[fleet[i].ID] = &fleet[i]
	}
	r.stop(wanted)
	r.mu.Lock()
	defer r.mu.Unlock()
	room, resynced := sync.OnceValue(r.cfg.Room), false
	for id, b := range wanted {
		if one := r.subscriptions[id]; one != nil {
			one.publishProblems()
			resynced = resynced || one.resyncPartial(time.Now(), room)
			continue
		}
		ctx, cancel := context.WithCancel(ctx)
		one := &subscription{reader: r, backend: *b, cancel: cancel, done: make(chan struct{})}
		r.subscriptions[id] = one
		work.Go(func() {
			defer close(one.done)
			one.run(ctx)
		})
	}
}

// stop ends the subscriptions that are not wanted any more, and waits for them, so that their
// sources are closed before others of the same name are opened.
func (r *Reader) stop(wanted map[string]*Backend) {
	r.mu.Lock()
	var over []*subscription
	for id, one := range r.subscriptions {
		if b := wanted[id]; b == nil || b.Incarnation != one.backend.Incarnation || b.Events != one.backend.Events {
			delete(r.subscriptions, id)
			one.cancel()
			over = append(over, one)
		}
	}
	r.mu.Unlock()
	for _, one := range over {
		<-one.done
	}
}

// Expect notes that a backend must have computed new blocks for a request. This detects an engine
// that never publishes events.
func (r *Reader) Expect(backend string) {
	r.mu.Lock()
	one := r.subscriptions[backend]
	r.mu.Unlock()
	if one != nil {
		one.expect()
	}
}

// Void notes that a backend's engine has restarted. A feed with a replay socket detects that
// reliably by itself. A feed without one could mistake the new engine's first batch for the old
// engine's next, so it is reset.
func (r *Reader) Void(backend string) {
	r.mu.Lock()
	one := r.subscriptions[backend]
	r.mu.Unlock()
	if one != nil {
		one.void()
	}
}

// Pauses between two attempts to find out where an engine's events are.
const (
	minRetryWait = time.Second
	maxRetryWait = 30 * time.Second
)

// specs finds out where the backend's events are.
func (b *Backend) specs(ctx context.Context) ([]feed.Spec, error) {
	spec, err := feed.ParseSpec(b.Events)
	if err != nil || !spec.Auto {
		return []feed.Spec{spec}, err
	}
	ctx, cancel := context.WithTimeout(ctx, discoverTimeout)
	defer cancel()
	specs, err := feed.Discover(ctx, b.Host, b.Do)
	if err != nil {
		return nil, fmt.Errorf("ask %s where its events are: %w", b.ID, err)
	}
	return specs, nil
}

// discoverTimeout bounds the discovery of an engine's event endpoints.
const discoverTimeout = 5 * time.Second

// maxAnswerBytes bounds an engine's response about its event endpoints.
const maxAnswerBytes = 1 << 20

// ReadAnswer turns the result of an HTTP request into the result of Backend.Do, and closes the
// body.
func ReadAnswer(resp *http.Response, err error) ([]byte, int, error) {
	if err != nil {
		return nil, 0, err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(io.LimitReader(resp.Body, maxAnswerBytes))
	return body, resp.StatusCode, err
}
