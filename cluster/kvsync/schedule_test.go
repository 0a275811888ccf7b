package kvsync

import (
	"fmt"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/cmd/kvca/test/simtest/simcluster"
	"kvca/state"
	"kvca/state/kvindex"
)

func numberOf(i int) state.BackendNumber { return state.BackendNumber(i) }

// simSchedule is one random run on a simCluster. It decides which nodes read which engines, and
// what the engines do.
type simSchedule struct {
	*simCluster
	backends int
	engines  []*fakeEngine
	feeds    map[*fakeEngine]map[*simNode]*Feed
	happened []string
}

func (s *simSchedule) note(format string, args ...any) {
	s.happened = append(s.happened, fmt.Sprintf(format, args...))
}

func newSimSchedule(t *testing.T, seed uint64) *simSchedule {
	s := &simSchedule{backends: 3, feeds: make(map[*fakeEngine]map[*simNode]*Feed)}
	s.simCluster = newSimCluster(t, seed, 2+int(seed%3), s.backends)
	for b := range s.backends {
		for rank := range 1 + b%2 {
			e := &fakeEngine{backend: simcluster.BackendID(b), rank: rank, runs: make(map[uint64]*kvindex.Stored)}
			s.engines = append(s.engines, e)
			s.feeds[e] = make(map[*simNode]*Feed)
		}
	}
	return s
}

// read toggles whether a node reads an engine's events.
func (s *simSchedule) read(n *simNode, e *fakeEngine) {
	if f := s.feeds[e][n]; f != nil {
		s.note("%s reads %s/%d no more", n.name, e.backend, e.rank)
		f.Close()
		delete(s.feeds[e], n)
		return
	}
	if _, ok := n.number(e.backend); !ok {
		return
	}
	f, err := n.Feed(e.backend, e.rank, "m")
	if err != nil {
		s.t.Fatal(err)
	}
	s.note("%s reads %s/%d", n.name, e.backend, e.rank)
	e.fill(f)
	s.feeds[e][n] = f
}

func (s *simSchedule) feedsOf(e *fakeEngine) (list []*Feed) {
	for _, n := range s.nodes {
		if f := s.feeds[e][n]; f != nil {
			list = append(list, f)
		}
	}
	return list
}

// closeBackend removes a backend from a node, or adds it back under a different number.
func (s *simSchedule) closeBackend(n *simNode, b int) {
	if number, ok := n.number(simcluster.BackendID(b)); ok {
		s.note("%s loses %s", n.name, simcluster.BackendID(b))
		n.SimNode.Close(number)
		for _, engine := range s.engines {
			if engine.backend == simcluster.BackendID(b) {
				delete(s.feeds[engine], n)
			}
		}
		return
	}
	used := make(map[state.BackendNumber]bool)
	for other := range s.backends {
		if number, ok := n.number(simcluster.BackendID(other)); ok {
			used[number] = true
		}
	}
	for number := range numberOf(2 * s.backends) {
		if !used[number] {
			s.note("%s has %s again", n.name, simcluster.BackendID(b))
			n.Open(number, simcluster.BackendID(b))
			return
		}
	}
}

func (s *simSchedule) step() {
	n := s.nodes[s.rng.IntN(len(s.nodes))]
	e := s.engines[s.rng.IntN(len(s.engines))]
	switch dice := s.rng.IntN(100); {
	case !n.up:
		s.note("%s returns", n.name)
		n.start(s.backends)
		s.link()
	case dice < 55:
		e.change(s.rng, 30, s.feedsOf(e))
	case dice < 60:
		e.change(s.rng, 3000, s.feedsOf(e))
	case dice < 70:
		s.read(n, e)
	case dice < 76:
		other := s.nodes[s.rng.IntN(len(s.nodes))]
		s.note("cut %s %s", n.name, other.name)
		s.cut(n, other)
	case dice < 79:
		s.note("%s dies", n.name)
		for _, o := range s.nodes {
			s.cut(n, o)
		}
		n.up = false
		for _, e := range s.engines {
			delete(s.feeds[e], n)
		}
	case dice < 83:
		s.closeBackend(n, s.rng.IntN(s.backends))
	case dice < 86:
		s.lossy = !s.lossy
	case dice < 88:
		s.note("%s has little room", n.name)
		n.inboxes(2000)
	case dice < 90:
		if f := s.feeds[e][n]; f != nil {
			f.SetLive(s.rng.IntN(2) == 0)
		}
	default:
		s.link()
	}
	s.pass(time.Duration(s.rng.IntN(40))*time.Millisecond, s.rng.IntN(40))
}

// inboxes limits the bytes that may wait in each of a node's inboxes.
func (n *simNode) inboxes(bytes int) {
	for _, node := range n.host.Peers() {
		p := n.peer(node)
		p.receivers.box.MaxBytes = bytes
	}
}

// calm ends all faults, and lets the cluster settle.
func (s *simSchedule) calm() {
	s.lossy = false
	for _, n := range s.nodes {
		if !n.up {
			n.start(s.backends)
		}
		for b := range s.backends {
			if _, ok := n.number(simcluster.BackendID(b)); !ok {
				s.closeBackend(n, b)
			}
		}
	}
	s.link()
	for _, n := range s.nodes {
		n.inboxes(inboxBytes)
	}
	for _, e := range s.engines {
		for _, f := range s.feedsOf(e) {
			f.SetLive(true)
		}
	}
	for range 60 {
		if s.pass(time.Second, 1000); s.disagrees() == "" {
			return
		}
	}
}

// disagrees returns "" if every node knows exactly the blocks of each engine that some node reads,
// and nothing about the other engines.
func (s *simSchedule) disagrees() string {
	for _, e := range s.engines {
		for _, n := range s.nodes {
			if why := e.agrees(n.replica, len(s.feeds[e]) > 0); why != "" {
				return why
			}
		}
	}
	return ""
}

// After any faults of nodes, links and lanes have ended, every node knows exactly the blocks of
// each engine that some node reads, and nothing about the other engines.
func TestEveryNodeKnowsWhatThePublisherKnows(t *testing.T) {
	longtest.SkipIfShort(t)
	longtest.SkipIfRaced(t)
	playSimSchedules(t, 1, 5)
}

func TestStudyEveryNodeKnowsWhatThePublisherKnows(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	playSimSchedules(t, 6, 60)
}

func playSimSchedules(t *testing.T, first, last uint64) {
	if *oneSchedule != 0 {
		first, last = *oneSchedule, *oneSchedule
	}
	for seed := first; seed <= last; seed++ {
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			s := newSimSchedule(t, seed)
			for range 150 {
				s.step()
			}
			s.calm()
			if why := s.disagrees(); why != "" {
				t.Fatalf("%s; what happened: %q", why, s.happened)
			}
			s.pass(2*time.Second, 1000) // deliver the acknowledgements
			s.checkBounds()
		})
	}
}

// checkBounds checks that an idle node has nothing left to send, and has leaked no stream,
// subscriber or source.
func (s *simSchedule) checkBounds() {
	for _, n := range s.nodes {
		streams := 0
		for _, node := range n.host.Peers() {
			p := n.peer(node)
			for _, t := range p.senders.all {
				if t.active {
					streams++
				}
				if t.bytes != 0 || len(t.pages) != 0 {
					s.t.Errorf("%s: %d bytes of pages are under way at rest", n.name, t.bytes)
				}
			}
			if n := len(p.senders.due) + len(p.senders.gone); n != 0 {
				s.t.Errorf("%d things are due at rest", n)
			}
		}
		audience := 0
		for _, f := range n.feeds {
			audience += int(f.subscribers.Load())
		}
		if audience != streams {
			s.t.Errorf("%s: %d streams, and an audience of %d", n.name, streams, audience)
		}
		if got := n.cfg.Index.Stats().Sources; got != len(n.Sources()) {
			s.t.Errorf("%s: %d sources are open, %d in use", n.name, got, len(n.Sources()))
		}
	}
}
