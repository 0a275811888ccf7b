package engine

import (
	"slices"
	"strconv"
	"strings"
	"sync/atomic"

	"kvca/bench/sim/publish"
)

// rank is one data-parallel engine behind a server's address. It has its own cache, queue and event
// sockets. Its driver steps the simulated Engine against the clock, and driver.inspect calls a
// function under the Engine's lock. Its announcer turns changes of the cache into KV events, which
// the publisher sends.
type rank struct {
	driver    *driver
	announcer *announcer                        // nil: events are off
	publisher atomic.Pointer[publish.Publisher] // nil: not open
	deferred  atomic.Int64                      // sequences that are currently deferred by DeferredMillisHeader
}

func newRanks(cfg ServerConfig) []*rank {
	ranks := make([]*rank, cfg.Ranks)
	for i := range ranks {
		d := newDriver(cfg.Profile, cfg.Speedup, cfg.Lockstep)
		if cfg.OffloadBlocks > 0 {
			d.engine.Offload(cfg.OffloadBlocks)
		}
		d.engine.UseCheckpoints(cfg.Checkpoints)
		if cfg.LlamaCpp {
			d.engine.UseSlots(cfg.Profile.MaxSeqs, d.engine.Blocks())
			d.engine.ShareContext()
		}
		ranks[i] = &rank{driver: d, announcer: newAnnouncer(cfg, i, d.engine)}
	}
	return ranks
}

// chooseRank returns the rank whose number the request specifies. Without a number, it returns the
// rank with the fewest requests, and breaks ties round-robin. Like vLLM's balancer, it ignores
// caches.
func (s *Server) chooseRank(named string) (*rank, error) {
	if n, err := strconv.Atoi(named); err == nil {
		if n < 0 || n >= len(s.ranks) {
			return nil, badRequest("", "data_parallel_rank %d is out of range [0, %d).", n, len(s.ranks))
		}
		return s.ranks[n], nil
	}
	if len(s.ranks) == 1 {
		return s.rank, nil
	}
	first := s.balanced.Add(1) % uint64(len(s.ranks))
	inTurn := slices.Concat(s.ranks[first:], s.ranks[:first])
	return slices.MinFunc(inTurn, func(a, b *rank) int { return a.state().Live - b.state().Live }), nil
}

// state is the rank's part of the server's State.
func (r *rank) state() (st State) {
	r.addState(&st)
	return st
}

// exported returns the inputs of the rank's metrics: its counters, and its gauges as of the end of
// its last step.
func (r *rank) exported() (stats Stats, shown gauges) {
	r.driver.inspect(func(e *Engine) {
		stats = e.stats
		shown = e.shown
	})
	return stats, shown
}

// addState adds the rank's figures to st. The driver has one ticket for each request in flight.
func (r *rank) addState(st *State) {
	r.driver.inspect(func(e *Engine) {
		stats := e.Stats()
		st.Live += len(r.driver.tickets)
		st.Cancelled += int(r.driver.cancelled)
		st.Running += e.Running()
		st.Waiting += e.Waiting()
		st.Queued += e.Queued()
		st.Blocks += e.Blocks()
		st.CachedBlocks += e.CachedBlocks()
		st.KVUsage += e.KVUsage()
		st.PromptTokens += stats.PromptTokens
		st.CachedTokens += stats.CachedTokens
		st.OutputTokens += stats.OutputTokens
		st.Finished += stats.Finished
		st.Preemptions += stats.Preemptions
		if r.announcer != nil {
			st.Batches += r.announcer.batches
		}
	})
	if p := r.publisher.Load(); p != nil {
		st.Subscribers += p.Subscribers()
	}
}

// rankEndpoint adds a rank's number to the port of an endpoint, as engines do. Port 0 is left
// unchanged, so that each rank picks a free port.
func rankEndpoint(endpoint string, rank int) string {
	colon := strings.LastIndexByte(endpoint, ':')
	port, err := strconv.Atoi(endpoint[colon+1:])
	if err != nil || port == 0 {
		return endpoint
	}
	return endpoint[:colon+1] + strconv.Itoa(port+rank)
}
