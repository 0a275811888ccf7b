package engine

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"kvca/bench/sim/publish"
	"kvca/proxy/kvindex/kvevent"
)

// Events says how a server announces what its cache holds: what --kv-events-config says to vLLM's.
type Events struct {
	// Endpoint is where batches are published. One with a * for the host, as tcp://*:5557, is bound; any other is connected to, by
	// vLLM's rule, unless Bind says otherwise. Port 0 takes a free one; see Server.EventSockets. Empty: no events.
	Endpoint string
	// Bind binds Endpoint whatever it looks like: tcp://127.0.0.1:0 keeps a test to itself, which * would not.
	Bind bool
	// Replay is where batches can be asked for again; it is always bound. Empty: nowhere, so what a subscriber misses is lost.
	Replay string
	// Rank is the data-parallel rank of the server's first engine; further ones count on from it.
	Rank int
}

func (e Events) on() bool { return e.Endpoint != "" }

// origin is what the server knows of a request and the engine does not: what its blocks are made of.
type origin struct {
	ids           tokens // of prompt and answer
	salt, adapter string
}

// announcer turns changes of the cache into batches. It is called with the engine at rest.
type announcer struct {
	rank int
	unit int
	form publish.Form
	// groups are the further groups that events tell of. SGLang's tell of none.
	groups  Checkpoints
	send    func(payload []byte) // nil until the sockets are open
	batches uint64
	// Scratch space of tell.
	events []publish.Event
	buf    []byte
}

// tell publishes the changes of a step.
func (a *announcer) tell(_ time.Duration, changes []Change) {
	if a.send == nil {
		return
	}
	a.events = a.events[:0]
	for _, c := range changes {
		if c.Group <= a.groups.Groups {
			a.add(c)
		}
	}
	if len(a.events) == 0 {
		return
	}
	b := publish.Batch{Time: float64(time.Now().UnixMicro()) / 1e6, Rank: a.rank, HasRank: true, Events: a.events}
	a.batches++
	a.buf = publish.AppendBatch(a.buf[:0], a.form, &b)
	a.send(a.buf) // keeps none of it
	clear(a.events)
}

// medium is what an engine calls the GPU's memory.
const medium = "GPU"

// GroupKind returns what vLLM's events call the attention of a group, numbered as in Change, and its window in tokens or 0.
func (c Checkpoints) GroupKind(group, blockTokens int) (kind string, window int) {
	switch {
	case group == 0:
		return "full_attention", 0
	case c.isLinear():
		return "mamba", 0
	}
	return "sliding_window", c.Blocks * blockTokens
}

// add writes a change as the events that an engine makes of it: one a run, one a removed block.
// vLLM numbers its groups in the order of the model's layers, so the group of full attention is the
// last.
func (a *announcer) add(c Change) {
	group := (c.Group + a.groups.Groups) % (a.groups.Groups + 1)
	switch c.Kind {
	case Stored:
		o := c.Ref.(*origin)
		kind, window := a.groups.GroupKind(c.Group, a.unit)
		a.events = append(a.events, publish.Event{
			Kind: kvevent.Stored, Hashes: c.Hashes, Parent: c.Parent, HasParent: c.HasParent, BlockSize: a.unit, Medium: medium,
			Group: group, SpecKind: kind, Window: window,
			Tokens: o.ids[c.First*a.unit : (c.First+len(c.Hashes))*a.unit], LoRA: o.adapter, Salt: o.salt,
		})
	case Removed:
		for i := range c.Hashes {
			a.events = append(a.events, publish.Event{Kind: kvevent.Removed, Hashes: c.Hashes[i : i+1], Medium: medium, Group: group})
		}
	case OffloadStored: // a placeholder: no tokens, size or parent
		a.events = append(a.events, publish.Event{Kind: kvevent.Stored, Hashes: c.Hashes, Medium: "CPU", Group: group})
	case OffloadRemoved:
		a.events = append(a.events, publish.Event{Kind: kvevent.Removed, Hashes: c.Hashes, Medium: "CPU", Group: group})
	case Cleared:
		a.events = append(a.events, publish.Event{Kind: kvevent.Cleared})
	}
}

// What vLLM's server says of its queues; the simulated ones have bounds of their own.
const (
	highWater = 100_000
	maxQueue  = 100_000
	ringSize  = 10_000
)

// newAnnouncer watches the engine's cache if events are on.
func newAnnouncer(cfg ServerConfig, rank int, e *Engine) *announcer {
	if !cfg.Events.on() {
		return nil
	}
	a := &announcer{rank: cfg.Events.Rank + rank, unit: cfg.Profile.BlockTokens, form: publish.VLLM()}
	if cfg.SGLang != nil {
		a.form = publish.SGLangMap()
	} else {
		a.groups = cfg.Checkpoints
	}
	e.Watch(a.tell)
	e.KeepCopies()
	return a
}

// OpenEvents opens the sockets of ServerConfig.Events; Close closes them. Serve calls it too; call
// it earlier to learn the addresses. Earlier changes of the cache are not published. Without Events
// it does nothing.
func (s *Server) OpenEvents() error {
	cfg := s.cfg.Events
	if s.announcer == nil || s.publisher.Load() != nil {
		return nil
	}
	for i, r := range s.ranks {
		p, err := publish.New(publish.Config{
			Endpoint: rankEndpoint(cfg.Endpoint, i), Bind: cfg.Bind, Replay: rankEndpoint(cfg.Replay, i), Listen: s.cfg.ListenEvents,
		})
		if err != nil {
			for _, opened := range s.ranks[:i] {
				opened.closeEvents()
				opened.publisher.Store(nil)
			}
			return fmt.Errorf("open event sockets: %w", err)
		}
		r.publisher.Store(p)
		r.driver.inspect(func(*Engine) { r.announcer.send = p.Publish })
	}
	return nil
}

// closeEvents ends the announcements. The driver has stopped; a handler may still bring the engine up to date.
func (r *rank) closeEvents() {
	p := r.publisher.Load()
	if p == nil {
		return
	}
	r.driver.inspect(func(*Engine) { r.announcer.send = nil })
	_ = p.Close() // its listeners were open
}

// EventSockets returns the first rank's addresses, ports filled in; empty before OpenEvents, and where there is none.
func (s *Server) EventSockets() (endpoint, replay string) {
	p := s.publisher.Load()
	if p == nil {
		return "", ""
	}
	return p.Endpoint(), p.ReplayEndpoint()
}

// eventSource is one rank's entry of GET /kv_event_sources.
type eventSource struct {
	Enabled   bool    `json:"enable_kv_cache_events"`
	Publisher string  `json:"publisher"`
	Endpoint  string  `json:"endpoint"`
	Replay    *string `json:"replay_endpoint"`
	Buffer    int     `json:"buffer_steps"`
	HWM       int     `json:"hwm"`
	MaxQueue  int     `json:"max_queue_size"`
	Topic     string  `json:"topic"`
}

// eventSources lists where events can be had, by rank.
func (s *Server) eventSources() map[string]eventSource {
	list := map[string]eventSource{}
	cfg := s.cfg.Events
	for i, r := range s.ranks {
		p := r.publisher.Load()
		if p == nil {
			continue
		}
		src := eventSource{
			Enabled: true, Publisher: "zmq", Endpoint: cfg.asConfigured(p.Endpoint()), Buffer: ringSize, HWM: highWater, MaxQueue: maxQueue,
		}
		if replay := p.ReplayEndpoint(); replay != "" {
			src.Replay = &replay
		}
		list[strconv.Itoa(cfg.Rank+i)] = src
	}
	return list
}

// asConfigured writes a bound address as vLLM's configuration would have to: with a * for the host, without which it would connect.
func (e Events) asConfigured(address string) string {
	host, ok := strings.CutPrefix(address, "tcp://")
	if i := strings.LastIndexByte(host, ':'); ok && e.bound() && i >= 0 {
		return "tcp://*" + host[i:]
	}
	return address
}

func (e Events) bound() bool {
	return e.Bind || strings.Contains(e.Endpoint, "*") || strings.Contains(e.Endpoint, "::") || strings.HasPrefix(e.Endpoint, "ipc://")
}
