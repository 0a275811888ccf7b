package sim

import (
	"maps"
	"slices"
	"time"

	"kvca/bench/sim/engine"
)

// engines are the backends: state machines that the loop wakes when they have
// something to do.
//
// A job with split set uses disaggregated prefill, and is submitted twice. While it is prefilling,
// one engine computes its prompt and one token. After handOver, another engine gets that prompt as
// fetched, and generates the response.
type engines struct {
	sim     *simulation
	servers []*server
	lastID  uint64
}

// server is one engine. It has at most one event on the agenda, however many requests it has.
type server struct {
	*engine.Engine
	of       *engines
	number   int
	wake     event
	live     map[uint64]*job
	up       bool // it accepts connections
	listed   bool // it is in the gateways' configuration
	emit     func(engine.Event)
	computed int64         // prompt tokens that were not cached
	linkFree time.Duration // when the pending KV transfers to it end
	oldSteps uint64        // steps taken before its last restart
	served   int           // requests whose prompt it has computed
}

func newEngines(s *simulation) *engines {
	e := &engines{sim: s, servers: make([]*server, s.cfg.Backends)}
	for i := range e.servers {
		v := &server{of: e, number: i, live: make(map[uint64]*job), up: true, listed: true, Engine: s.newEngine(i)}
		v.wake = event{place: absent, do: v.advance}
		v.emit = v.handleEvent
		e.servers[i] = v
	}
	return e
}

// submit delivers a request to an engine.
func (e *engines) submit(backend int, j *job) {
	v := e.servers[backend]
	if !v.up {
		e.sim.refused(j)
		return
	}
	e.lastID++
	j.id = e.lastID
	v.live[j.id] = j
	r := j.request
	v.Advance(e.sim.loop.now, v.emit)
	request := engine.Request{ID: j.id, PromptTokens: r.PromptTokens, OutputTokens: r.OutputTokens}
	request.Blocks, request.OutputBlocks = e.sim.cfg.layout().requestBlocks(r, j.id)
	if j.prefilling {
		request.OutputBlocks, request.OutputTokens = nil, 1
	} else if j.split {
		request.Fetched = r.PromptTokens
	}
	v.Submit(e.sim.loop.now, request)
	v.arm()
}

// cancel removes a request from its engine, whether it is queued or running.
func (e *engines) cancel(j *job) {
	if j.backend == none {
		return
	}
	v := e.servers[j.backend]
	if v.live[j.id] != j {
		return
	}
	delete(v.live, j.id)
	v.Advance(e.sim.loop.now, v.emit)
	v.Cancel(j.id)
	v.arm()
}

// stop stops an engine and returns its aborted requests, in arrival order.
func (e *engines) stop(backend int) []*job {
	v := e.servers[backend]
	var broken []*job
	for _, id := range slices.Sorted(maps.Keys(v.live)) {
		broken = append(broken, v.live[id])
	}
	clear(v.live)
	v.oldSteps = v.steps()
	v.up, v.Engine = false, e.sim.newEngine(backend)
	if e.sim.events != nil {
		e.sim.events.restarted(backend)
	}
	v.arm()
	return broken
}

// start makes a stopped engine accept connections again. stop has already emptied it.
func (e *engines) start(backend int) { e.servers[backend].up = true }

// advance runs the steps that have ended by now.
func (v *server) advance() {
	v.Advance(v.of.sim.loop.now, v.emit)
	v.arm()
}

// arm schedules the engine's wake event for when it will next have something to do.
func (v *server) arm() {
	if t, busy := v.Next(); busy {
		v.of.sim.loop.move(&v.wake, t)
		return
	}
	v.of.sim.loop.drop(&v.wake)
}

func (v *server) handleEvent(ev engine.Event) {
	j := v.live[ev.ID]
	if j == nil {
		return // the request was cancelled
	}
	switch ev.Kind {
	case engine.FirstToken:
		v.computed += int64(j.request.PromptTokens - ev.CachedTokens)
		v.served++
		if j.prefilling || !j.split {
			j.cached = ev.CachedTokens
			j.loaded = ev.LoadedTokens
		}
		if !j.prefilling {
			v.of.sim.firstToken(j)
		}
	case engine.Token:
		v.of.sim.queue.noteTokens(j, ev.Tokens)
	case engine.Done:
		delete(v.live, ev.ID)
		if j.prefilling {
			v.of.sim.handOver(j)
			return
		}
		v.of.sim.done(j)
	case engine.Rejected:
		delete(v.live, ev.ID)
		v.of.sim.rejected(j)
	}
}

// Cached is how many of a prompt's leading units the engine has on its GPU.
func (v *server) Cached(units []uint64) int {
	layout := v.of.sim.cfg.layout()
	return layout.unitsOf(v.Engine.Cached(layout.blockNames(units)))
}

// active is how many requests the engine has, running and waiting.
func (v *server) active() int { return v.Running() + v.Waiting() }

// steps is how many steps the engine has counted, over all its restarts.
func (v *server) steps() uint64 { return v.oldSteps + v.Stats().Steps }
