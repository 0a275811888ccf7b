package events

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"kvca/internal/random"
	"kvca/internal/timing"
	"kvca/proxy/kvindex/feed"
	"kvca/state/kvindex"
)

// subscription is one backend that is read.
type subscription struct {
	reader  *Reader
	backend Backend
	cancel  context.CancelFunc
	done    chan struct{}

	mu      sync.Mutex // guards what follows
	problem string     // why there are no feeds
	feeds   []rankFeed
}

// rankFeed is a feed with its source.
type rankFeed struct {
	*feed.Feed
	rank    int
	replay  bool
	source  Source
	backoff *resyncBackoff // guarded by the subscription's mu
}

// run finds the backend's endpoints, then reads its events until ctx ends.
func (g *subscription) run(ctx context.Context) {
	log := g.reader.cfg.Logger.With("backend", g.backend.ID)
	for wait := minRetryWait; ; wait = min(2*wait, maxRetryWait) {
		err := g.open(ctx)
		if err == nil {
			break
		}
		if g.setProblem(err.Error()) {
			log.Warn("kv cache events can't be read", "error", err)
		}
		if !timing.Sleep(ctx, wait*4/5+random.N(wait*2/5)) {
			return
		}
	}
	g.setProblem("")
	g.runFeeds(ctx)
}

// setProblem records the problem and reports whether it has changed.
func (g *subscription) setProblem(problem string) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	was := g.problem
	g.problem = problem
	return was != problem
}

// open makes a feed and a source for each rank, or none at all.
func (g *subscription) open(ctx context.Context) error {
	specs, err := g.backend.specs(ctx)
	if err != nil {
		return err
	}
	var feeds []rankFeed
	for _, spec := range specs {
		source, err := g.reader.cfg.Open(g.backend.ID, spec.Rank)
		if err != nil {
			closeAll(feeds)
			return err
		}
		f := feed.New(feed.Config{
			Endpoint: spec.Endpoint, Bind: spec.Bind, Replay: spec.Replay, Topic: spec.Topic, Rank: spec.Rank, Sink: source,
			Dial: g.reader.cfg.Dial, Logger: g.reader.cfg.Logger.With("backend", g.backend.ID),
		})
		feeds = append(feeds, rankFeed{f, spec.Rank, spec.Replay != "", source, new(resyncBackoff)})
	}
	g.mu.Lock()
	g.feeds = feeds
	g.mu.Unlock()
	return nil
}

// runFeeds runs the feeds until ctx ends; then it closes their sources.
func (g *subscription) runFeeds(ctx context.Context) {
	var work sync.WaitGroup
	for _, f := range g.feeds {
		work.Go(func() {
			if err := f.Run(ctx); err != nil && !errors.Is(err, context.Canceled) {
				g.setProblem(err.Error())
				g.reader.cfg.Logger.Warn("stopped reading kv cache events", "backend", g.backend.ID, "rank", f.rank, "error", err)
			}
		})
	}
	work.Wait()
	<-ctx.Done()
	closeAll(g.feeds)
}

func closeAll(feeds []rankFeed) {
	for _, f := range feeds {
		f.source.Close()
	}
}

// publishProblems reports what is wrong with each feed.
func (g *subscription) publishProblems() {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, f := range g.feeds {
		status, held := f.Status(), f.source.Stats()
		f.source.SetProblem(cmp.Or(g.problem, status.Problem, indexFullProblem(&held)))
	}
}

// expect tells the feeds that the backend has served a request with new blocks, which must have
// caused events. That is how a feed finds out that its engine publishes none.
func (g *subscription) expect() {
	g.mu.Lock()
	defer g.mu.Unlock()
	// It is not known which rank served the request, and a rank without requests has nothing to
	// publish.
	if len(g.feeds) > 1 && slices.ContainsFunc(g.feeds, func(f rankFeed) bool { return f.Status().Batches > 0 }) {
		return
	}
	for _, f := range g.feeds {
		f.Expect()
	}
}

// void empties the sources after the engine has restarted. A feed with a replay socket is left
// alone: it notices the restart by itself, and a late Void would discard the new blocks.
func (g *subscription) void() {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, f := range g.feeds {
		if !f.replay {
			f.Void()
		}
	}
}

// Status describes one rank of a backend, or a backend whose endpoints are not known yet.
type Status struct {
	Backend string
	Rank    int
	// Problem says what an operator should look at, empty for nothing.
	Problem string
	// Feed describes the event stream, Held its blocks in the index.
	Feed feed.Status
	Held kvindex.SourceStats
}

// Status lists what is read, by backend and rank.
func (r *Reader) Status() []Status {
	r.mu.Lock()
	all := slices.Collect(maps.Values(r.subscriptions))
	r.mu.Unlock()
	var list []Status
	for _, one := range all {
		list = append(list, one.status()...)
	}
	slices.SortFunc(list, func(a, b Status) int {
		return cmp.Or(cmp.Compare(a.Backend, b.Backend), cmp.Compare(a.Rank, b.Rank))
	})
	return list
}

func (g *subscription) status() []Status {
	g.mu.Lock()
	defer g.mu.Unlock()
	if len(g.feeds) == 0 {
		return []Status{{Backend: g.backend.ID, Problem: cmp.Or(g.problem, "looking up its event endpoint"), Feed: feed.Status{State: "connecting"}}}
	}
	var list []Status
	for _, f := range g.feeds {
		s := Status{Backend: g.backend.ID, Rank: f.rank, Feed: f.Status(), Held: f.source.Stats()}
		s.Problem = cmp.Or(g.problem, s.Feed.Problem, indexFullProblem(&s.Held))
		list = append(list, s)
	}
	return list
}

// The backoff between two full replays of a source.
const (
	minResyncWait = 30 * time.Second
	maxResyncWait = 10 * time.Minute
)

// resyncBackoff spaces out one source's replays. Each is expensive and may fill the index again.
type resyncBackoff struct {
	next time.Time // not before
	wait time.Duration
}

// due reports whether an attempt may be made now, and counts it. The wait doubles with each
// attempt, and starts over after maxResyncWait without one.
func (h *resyncBackoff) due(now time.Time) bool {
	if now.Before(h.next) {
		return false
	}
	if now.Sub(h.next) > maxResyncWait {
		h.wait = 0
	}
	h.wait = min(max(2*h.wait, minResyncWait), maxResyncWait)
	h.next = now.Add(h.wait)
	return true
}

// indexFullProblem describes a source whose blocks did not all fit into the index.
func indexFullProblem(held *kvindex.SourceStats) string {
	if !held.Partial {
		return ""
	}
	return fmt.Sprintf("the index is full: %d blocks were dropped; raise --max-kv-index-bytes", held.Dropped)
}

// resyncPartial requests a replay for one source that dropped blocks, if there is space. It reports
// whether it did, so that the others wait and see how much space is left.
func (g *subscription) resyncPartial(now time.Time, room func() bool) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, f := range g.feeds {
		if !f.replay || !f.source.Stats().Partial || f.Status().State != "live" || !room() || !f.backoff.due(now) {
			continue
		}
		g.reader.cfg.Logger.Info("the KV index has room again: requesting a full replay", "backend", g.backend.ID, "rank", f.rank)
		f.Resync()
		return true
	}
	return false
}
