package cluster

import (
	"context"
	"flag"
	"fmt"
	"net"
	"slices"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/state"
	"kvca/state/blockmap"
	"kvca/state/ring"
)

// To repeat one run: go test ./cluster -run RestartsKeep -schedule SEED.
var restartSeeds = flag.Uint64("restart-seeds", 9, "the last seed of TestStudyRestartsKeepWhatALoneNodeKnows")

// Nodes join, leave and restart, singly and in groups, with busy and quiet periods and slow links.
// One ready node always remains.
func TestRestartsKeepWhatALoneNodeKnows(t *testing.T) {
	longtest.SkipIfShort(t)
	playRestarts(t, 1, 1)
}

func TestStudyRestartsKeepWhatALoneNodeKnows(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	playRestarts(t, 2, *restartSeeds)
}

func playRestarts(t *testing.T, first, last uint64) {
	if *oneSchedule != 0 {
		first, last = *oneSchedule, *oneSchedule
	}
	for seed := first; seed <= last; seed++ {
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			inBubble(t, seed, func(w *world) { newRestartStory(w, seed).play() })
		})
	}
}

const (
	storyNodes    = 6
	storyBackends = 4
	// maxLinkDelay leaves a new node enough time to fetch the block map before it becomes ready
	// without one.
	maxLinkDelay = readyAfter / 2
)

// restartStory is one random run. It also has the block map of a standalone node that has seen all
// the run's requests.
type restartStory struct {
	*schedule
	seed     uint64
	mirror   int // the limit on each backend's blocks, 0 for none
	maxBytes int64
	lone     *blockmap.Map
}

// newRestartStory lets the seed choose what fills up: nothing, each backend's part of the block map
// (its mirror), or the whole map.
func newRestartStory(w *world, seed uint64) *restartStory {
	r := &restartStory{schedule: &schedule{world: w, backends: storyBackends}, seed: seed, maxBytes: 8 << 20}
	switch seed % 3 {
	case 1:
		r.mirror = 4000
	case 2:
		r.maxBytes = blockmap.MinBytes
	}
	r.lone = r.newMap()
	for i := range storyNodes {
		name := fmt.Sprint("n", i)
		w.Nodes = append(w.Nodes, &testNode{w: w, Process: w.NewProcess(name), edit: r.configure})
	}
	return r
}

func (r *restartStory) newMap() *blockmap.Map {
	m, err := blockmap.New(blockmap.Config{MaxBytes: r.maxBytes, TTL: time.Hour})
	if err != nil {
		r.T.Fatal(err)
	}
	for s := range state.BackendNumber(r.backends) {
		m.SetMirror(s, r.mirror)
	}
	return m
}

// configure gives a node the run's kind of block map. A third of its links come up late.
func (r *restartStory) configure(c *Config) {
	c.Map = r.newMap()
	c.Dial = lateDial(c.Dial, func(addr string) time.Duration {
		if draw := ring.Mix(ring.Key(addr) + r.seed<<32 + c.Boot); draw%3 == 0 {
			return time.Duration(draw % uint64(maxLinkDelay))
		}
		return 0
	})
}

type dialFunc = func(context.Context, string) (net.Conn, error)

// lateDial returns a dialer that waits before each attempt.
func lateDial(dial dialFunc, delay func(addr string) time.Duration) dialFunc {
	return func(ctx context.Context, addr string) (net.Conn, error) {
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-time.After(delay(addr)):
			return dial(ctx, addr)
		}
	}
}

func (r *restartStory) play() {
	defer func() {
		if r.T.Failed() {
			r.T.Logf("what happened: %q", r.happened)
		}
	}()
	r.Net.SetStreams(r.span(2*time.Millisecond), r.span(time.Millisecond))
	r.boot(r.Nodes[:1+r.rng.IntN(2)])
	r.Eventually("together", 20*time.Second, r.together)
	r.serve(600)
	for range 12 {
		r.step()
	}
	time.Sleep(r.span(time.Minute))
	r.restartOneByOne()
	r.Eventually("together", time.Minute, r.together)
	time.Sleep(time.Second)
	r.expectKnown(0.99)
}

// expectKnown fails unless every ready node knows at least the given share of what the standalone
// node knows.
func (r *restartStory) expectKnown(least float64) {
	for _, n := range r.ready() {
		if share := r.knownShare(n); share < least {
			r.T.Fatalf("at %v %s is ready with %.3f of what a lone node knows, want %v", time.Since(r.epoch), n.Name, share, least)
		}
	}
}

func (r *restartStory) step() {
	switch r.rng.IntN(6) {
	case 0:
		r.boot(r.some(slices.DeleteFunc(slices.Clone(r.Nodes), func(n *testNode) bool { return n.Alive })))
		time.Sleep(r.span(time.Second))
	case 1:
		r.end(r.some(r.dispensable()))
	case 2:
		group := r.some(r.dispensable())
		r.end(group)
		r.boot(group)
		time.Sleep(r.span(time.Second))
	case 3:
		r.restartOneByOne()
	case 4:
		pause := r.span(time.Minute)
		r.note("quiet for %v", pause)
		time.Sleep(pause)
	case 5:
		r.serve(r.rng.IntN(150))
	}
}

// some returns a random non-empty subset of the nodes.
func (r *restartStory) some(list []*testNode) []*testNode {
	r.rng.Shuffle(len(list), func(i, j int) { list[i], list[j] = list[j], list[i] })
	return list[:min(len(list), 1+r.rng.IntN(storyNodes))]
}

func (r *restartStory) ready() []*testNode {
	return slices.DeleteFunc(r.Living(), func(n *testNode) bool { return !n.c.Ready() })
}

// dispensable returns the live nodes except one ready node.
func (r *restartStory) dispensable() []*testNode {
	ready := r.ready()
	stays := ready[r.rng.IntN(len(ready))]
	return slices.DeleteFunc(r.Living(), func(n *testNode) bool { return n == stays })
}

func (r *restartStory) boot(group []*testNode) {
	for _, n := range group {
		r.note("%s starts at %v", n.Name, time.Since(r.epoch))
		n.restart(r.backends)
	}
}

// end stops some of the nodes and kills the others.
func (r *restartStory) end(group []*testNode) {
	r.expectKnown(0.9) // the latest turns may still wait for a late link
	for _, n := range group {
		r.note("%s ends at %v", n.Name, time.Since(r.epoch))
		if r.chance(70) {
			n.c.Leave(r.T.Context())
		}
		n.kill()
	}
}

// restartOneByOne restarts each node as soon as another one is ready, sometimes under load.
func (r *restartStory) restartOneByOne() {
	busy := r.chance(50)
	for _, n := range r.Living() {
		if len(r.Living()) == 1 {
			return
		}
		for !slices.ContainsFunc(r.ready(), func(other *testNode) bool { return other != n }) {
			if busy {
				r.serve(1)
			}
			time.Sleep(20 * time.Millisecond)
		}
		r.end([]*testNode{n})
		r.boot([]*testNode{n})
	}
}

// serve sends turns to the ready nodes. The conversations share a system prompt, and some of the
// recent ones continue.
func (r *restartStory) serve(turns int) {
	r.note("%d turns at %v", turns, time.Since(r.epoch))
	for range turns {
		at := len(r.talks) - 1 - r.rng.IntN(100)
		if at < 0 || r.chance(60) {
			at = len(r.talks)
			r.talks = append(r.talks, talk{chain: path(0, 4), holder: r.rng.IntN(r.backends)})
		}
		t, ready := &r.talks[at], r.ready()
		n := ready[r.rng.IntN(len(ready))]
		t.chain = append(t.chain, path(r.rng.Uint64(), 1+r.rng.IntN(80))...)
		s := n.fleet.number(backendID(t.holder))
		n.locs.Announce(s, 0, t.chain, n.matched(t.holder, t.chain))
		time.Sleep(r.span(40 * time.Millisecond))
		n.locs.Confirm(s, 0, t.chain, n.c.cfg.Now())
		r.lone.Learn(state.BackendNumber(t.holder), 0, t.chain, time.Since(r.epoch))
	}
	time.Sleep(2 * defaultFlush)
}

// knownShare returns the blocks that a node matches, as a share of those that the standalone node
// matches.
func (r *restartStory) knownShare(n *testNode) float64 {
	known, all := 0, 0
	for _, t := range r.talks {
		var w blockmap.Walk
		r.lone.Walk(t.chain, time.Since(r.epoch), &w)
		want := w.Matched(state.BackendNumber(t.holder))
		known += min(n.matched(t.holder, t.chain), want)
		all += want
	}
	return float64(known) / float64(all)
}
