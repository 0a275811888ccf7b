package engine

import (
	"net/http"
	"sync/atomic"
	"time"
)

// gate holds requests while it is shut. The zero value is open.
type gate struct {
	opened atomic.Pointer[chan struct{}] // closed on opening; nil while it is open
}

// shut reports whether the gate was open.
func (g *gate) shut() bool { return g.opened.CompareAndSwap(nil, new(make(chan struct{}))) }

func (g *gate) open() {
	if opened := g.opened.Swap(nil); opened != nil {
		close(*opened)
	}
}

func (g *gate) isShut() bool { return g.opened.Load() != nil }

// pass waits until the gates are open, the client leaves or the engine stops.
func (c *call) pass(gates ...*gate) error {
	for _, g := range gates {
		opened := g.opened.Load()
		if opened == nil {
			continue
		}
		select {
		case <-*opened:
		case <-c.r.Context().Done():
			return errClientGone
		case <-c.s.driver.stopped:
			return errStopped
		}
	}
	return nil
}

// addPauseRoutes adds vLLM's pause in the mode keep, and its weight update. Both hold new requests and the output of
// running ones, and an update also holds the answer to /is_paused. Unlike vLLM, the engine goes on to compute the
// answers that it has begun.
func (s *Server) addPauseRoutes(mux *http.ServeMux) {
	mux.HandleFunc("POST /pause", s.plain(func(c *call) (any, error) {
		if mode := c.r.URL.Query().Get("mode"); mode != "keep" {
			return nil, badRequest("mode", `mode %q is not simulated: want "keep"`, mode)
		}
		s.paused.shut()
		return map[string]string{"status": "paused"}, nil
	}))
	mux.HandleFunc("POST /resume", s.plain(func(*call) (any, error) {
		s.paused.open()
		return map[string]string{"status": "resumed"}, nil
	}))
	mux.HandleFunc("GET /is_paused", s.plain(func(c *call) (any, error) {
		err := c.pass(&s.updating)
		return map[string]bool{"is_paused": s.paused.isShut()}, err
	}))
	mux.HandleFunc("POST /update_weights", s.plain((*call).updateWeights))
}

// updateWeights takes as long as update_info.sim_delay_ms says, whether its client waits or not.
func (c *call) updateWeights() (any, error) {
	var body struct {
		Info struct {
			DelayMS int `json:"sim_delay_ms"`
		} `json:"update_info"`
	}
	if err := c.decode(&body); err != nil {
		return nil, err
	}
	if !c.s.updating.shut() {
		return nil, badRequest("update_info", "another update is under way: wait for its answer")
	}
	defer c.s.updating.open()
	select {
	case <-time.After(time.Duration(body.Info.DelayMS) * time.Millisecond):
		return map[string]string{"message": "Weights updated"}, nil
	case <-c.s.driver.stopped:
		return nil, errStopped
	}
}
