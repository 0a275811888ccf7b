package engine

import (
	"fmt"
	"strconv"
	"strings"

	"kvca/bench/publish"
)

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
