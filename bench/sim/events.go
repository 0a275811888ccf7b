package sim

import (
	"time"

	"kvca/bench/sim/engine"
	"kvca/bench/sim/trace"
	"kvca/proxy/kvindex/kvevent"
	"kvca/router/query"
	"kvca/state"
	"kvca/state/chain"
	"kvca/state/kvindex"
)

// events simulates the engines' KV events, which reach every live node of the product after one
// hop. A node that starts receives the whole cache content, as it would from the engines' replay
// sockets. A hearer is a subscribed node.
type events struct {
	sim         *simulation
	held        []map[uint64]publishedBlock // by backend: what it has published
	checkpoints []kvevent.Checkpoints       // by backend
	hearers     []*node
}

// publishedBlock is a full-attention block that an engine has reported as cached.
type publishedBlock struct {
	copies int32
	end    kvindex.HitEnd
}

func newEvents(s *simulation) *events {
	e := &events{sim: s, held: make([]map[uint64]publishedBlock, s.cfg.Backends), checkpoints: make([]kvevent.Checkpoints, s.cfg.Backends)}
	for i, v := range s.engines.servers {
		e.held[i] = make(map[uint64]publishedBlock)
		e.watch(v)
	}
	return e
}

// watch starts publishing the changes of an engine whose cache is empty. The trace's names serve as
// block hashes.
func (e *events) watch(v *server) {
	number := v.number
	v.Watch(func(_ time.Duration, changes []engine.Change) { e.publish(number, changes) })
}

// publish sends one engine's batch of changes to all nodes. A block counts as removed when its last
// copy is. A kvindex.Held without Tiers stands for a removal.
func (e *events) publish(number int, changes []engine.Change) {
	held := e.held[number]
	var told []kvindex.Held
	cleared := false
	for i := range changes {
		c := &changes[i]
		switch {
		case c.Group > 0: // not full attention: left to appendCheckpoints
		case c.Kind == engine.Stored:
			for _, name := range c.Hashes {
				b := held[name]
				held[name] = publishedBlock{b.copies + 1, b.end}
				told = append(told, kvindex.Held{Key: name, Tiers: 1 << kvindex.GPU, HitEnd: b.end})
			}
		case c.Kind == engine.Removed:
			for _, name := range c.Hashes {
				if b := held[name]; b.copies > 1 {
					held[name] = publishedBlock{b.copies - 1, b.end}
					continue
				}
				delete(held, name)
				told = append(told, kvindex.Held{Key: name})
			}
		case c.Kind == engine.Cleared:
			clear(held)
			told, cleared = nil, true
		}
	}
	told = e.appendCheckpoints(told, number, changes)
	e.sim.loop.after(hop, func() {
		for _, n := range e.hearers {
			n.hear(number, told, cleared)
		}
	})
}

// appendCheckpoints appends the blocks that have become checkpoints in this batch, or have stopped
// being checkpoints. It detects them with the product's own tracker.
func (e *events) appendCheckpoints(told []kvindex.Held, number int, changes []engine.Change) []kvindex.Held {
	layout, tracker := e.sim.cfg.layout(), &e.checkpoints[number]
	if layout.Groups == 0 || layout.StateSlots > 0 { // SGLang's events don't report linear states
		return told
	}
	for group := range layout.Groups {
		tracker.Learn(layout.event(&engine.Change{Kind: engine.Stored, Group: group + 1}))
	}
	for i := range changes {
		if c := &changes[i]; c.Kind == engine.Cleared {
			tracker.Reset()
		} else {
			tracker.Add(layout.event(c), c.Group == 0)
		}
	}
	tracker.Flush(func(name uint64, on bool) {
		end := kvindex.HitEndOf(on)
		e.held[number][name] = publishedBlock{e.held[number][name].copies, end}
		told = append(told, kvindex.Held{Key: name, Tiers: 1 << kvindex.GPU, HitEnd: end})
	})
	return told
}

// restarted handles an engine that has lost its cache and its connections.
func (e *events) restarted(number int) {
	clear(e.held[number])
	e.checkpoints[number].Reset()
	e.watch(e.sim.engines.servers[number])
	e.sim.loop.after(hop, func() {
		for _, n := range e.hearers {
			n.hear(number, nil, true)
		}
	})
}

// join subscribes a node to the events.
func (e *events) join(n *node) { e.hearers = append(e.hearers, n) }

// recall sends a node the whole content of an engine's cache.
func (e *events) recall(n *node, number int) {
	all := make([]kvindex.Held, 0, len(e.held[number]))
	for name, b := range e.held[number] {
		all = append(all, kvindex.Held{Key: name, Tiers: 1 << kvindex.GPU, HitEnd: b.end})
	}
	n.hear(number, all, true)
}

// leave unsubscribes a node.
func (e *events) leave(n *node) {
	for i, other := range e.hearers {
		if other == n {
			e.hearers = append(e.hearers[:i:i], e.hearers[i+1:]...)
			return
		}
	}
}

// nodeIndex is a node's KV index, which it builds from the engines' events.
type nodeIndex struct {
	index   *kvindex.Index
	sources []*kvindex.Source // by number, nil where the backend is removed
	held    kvindex.Result
	answer  query.IndexAnswer
}

// maxIndex bounds a node's index, far beyond what any simulated fleet holds.
const maxIndex = 4 << 30

func newNodeIndex(backends int) *nodeIndex {
	index, err := kvindex.New(kvindex.Config{Key: chain.DeriveKey(clusterName), MaxBytes: maxIndex})
	if err != nil {
		panic(err) // the configuration is constant
	}
	return &nodeIndex{index: index, sources: make([]*kvindex.Source, backends)}
}

// open creates the index's event source for a backend.
func (h *nodeIndex) open(number int, backendNumber state.BackendNumber) error {
	s, err := h.index.Open(kvindex.Origin{Backend: backendNumber, Model: model})
	if err != nil {
		return err
	}
	s.SetLive(true)
	h.sources[number] = s
	return nil
}

func (h *nodeIndex) close(number int) {
	if s := h.sources[number]; s != nil {
		s.Close()
		h.sources[number] = nil
	}
}

// hear applies an engine's published changes to the node's index.
func (n *node) hear(number int, told []kvindex.Held, cleared bool) {
	if n.index == nil || n.index.sources[number] == nil {
		return
	}
	if cleared {
		n.index.sources[number].Reset()
	}
	n.index.sources[number].Put(told, n.cfg.events.sim.cfg.layout().blockTokens())
}

// lookup looks a request up in the KV index. The result is valid until the next call.
func (n *node) lookup(r *trace.Request) *query.IndexAnswer {
	h, layout := n.index, n.cfg.events.sim.cfg.layout()
	h.index.LookupKeys(layout.blockNames(r.Names), layout.blockTokens(), r.PromptTokens, &h.held)
	h.answer = query.IndexAnswer{Held: &h.held, Tokens: r.PromptTokens, Whole: true}
	return &h.answer
}
