package engine

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"kvca/bench/sim/publish"
	"kvca/proxy/kvindex/kvevent"
)

// Events configures a server's KV events, like vLLM's --kv-events-config.
type Events struct {
	// Endpoint is where batches are published. As in vLLM, the server binds an endpoint whose host
	// is *, such as tcp://*:5557, and connects to any other, unless Bind is set. Port 0 picks a
	// free port; see Server.EventSockets. If it is empty, there are no events.
	Endpoint string
	// Bind binds Endpoint whatever its host is, so that a test can listen on tcp://127.0.0.1:0 and
	// not on all interfaces.
	Bind bool
	// Replay is the endpoint at which subscribers can request missed batches. It is always bound.
	// If it is empty, missed batches are lost.
	Replay string
	// Rank is the data-parallel rank of the server's first engine. The others are numbered
	// consecutively.
	Rank int
}

func (e Events) on() bool { return e.Endpoint != "" }

// origin is the metadata that KV events report for a request's blocks. Only the server knows it,
// not the engine.
type origin struct {
	ids           tokens // the token IDs of the prompt and the response
	salt, adapter string
}

// announcer turns cache changes into KV event batches. It is called between steps, under the
// engine's lock.
type announcer struct {
	rank int
	unit int
	form publish.Form
	// groups are the checkpoint groups that events report. SGLang's events report none.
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
	a.send(a.buf) // send does not retain the buffer
	clear(a.events)
}

// medium is what an engine calls the GPU's memory.
const medium = "GPU"

// GroupKind returns what vLLM's events call the attention of a group, numbered as in Change, and
// its window in tokens or 0.
func (c Checkpoints) GroupKind(group, blockTokens int) (kind string, window int) {
	switch {
	case group == 0:
		return "full_attention", 0
	case c.isLinear():
		return "mamba", 0
	}
	return "sliding_window", c.Blocks * blockTokens
}

// add converts a change into the events that a real engine sends: one per stored run, and one per
// removed block. vLLM numbers its groups in the order of the model's layers, so the full-attention
// group is the last.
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

// These are the queue limits that vLLM's server reports. The simulated queues have their own
// limits.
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

// closeEvents stops publishing KV events. The driver has stopped, but a handler may still advance
// the engine.
func (r *rank) closeEvents() {
	p := r.publisher.Load()
	if p == nil {
		return
	}
	r.driver.inspect(func(*Engine) { r.announcer.send = nil })
	_ = p.Close() // its listeners were open
}

// EventSockets returns the first rank's addresses with their actual ports. An address is empty
// before OpenEvents, or if it is not configured.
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

// eventSources lists the KV event endpoints by rank.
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

// asConfigured formats a bound address as it would appear in vLLM's configuration: with * as the
// host, since vLLM would otherwise connect to it.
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
