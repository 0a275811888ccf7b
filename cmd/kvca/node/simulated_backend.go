package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"

	"kvca/bench/sim/engine"
	"kvca/cmd/kvca/node/config"
	"kvca/proxy/backend"
)

// simulatedBackend is an in-process inference server, which the gateway reaches over loopback like
// any other.
type simulatedBackend struct {
	id       string
	role     engine.Role
	listener net.Listener
	server   *engine.Server
}

// newSimulatedBackend opens the i-th backend. It joins the fabric if there are prefill engines,
// which come first.
func newSimulatedBackend(i int, s *config.Settings, fabric *engine.Fabric) (*simulatedBackend, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, fmt.Errorf("open simulated backend %d: %w", i, err)
	}
	c := engine.ServerConfig{Model: "sim", Profile: s.SimulateProfile, Speedup: s.SimulateSpeed}
	if s.SimulateEvents {
		c.Events = engine.Events{Endpoint: "tcp://127.0.0.1:0", Replay: "tcp://127.0.0.1:0", Bind: true}
	}
	switch {
	case i < s.SimulatePrefill:
		c.Transfer = engine.Transfer{Fabric: fabric, Role: engine.RolePrefill}
	case s.SimulatePrefill > 0:
		c.Transfer = engine.Transfer{Fabric: fabric, Role: engine.RoleDecode}
	}
	// All have the same seed, as engines of one model respond alike.
	e := &simulatedBackend{id: config.SimulatedID(i), role: c.Transfer.Role, listener: l, server: engine.NewServer(c)}
	if err := e.server.OpenEvents(); err != nil {
		l.Close()
		return nil, fmt.Errorf("open simulated backend %d: %w", i, err)
	}
	return e, nil
}

// config returns the engine's backend configuration.
func (e *simulatedBackend) config() backend.Config {
	c := backend.Config{ID: e.id, URL: "http://" + e.listener.Addr().String(), Role: string(e.role)}
	if endpoint, replay := e.server.EventSockets(); endpoint != "" {
		c.Events = endpoint + "," + replay
	}
	return c
}

// serve serves the engine until ctx ends or its listener is closed.
func (e *simulatedBackend) serve(ctx context.Context, log *slog.Logger) {
	if err := engine.Serve(ctx, e.listener, e.server); err != nil && !errors.Is(err, net.ErrClosed) {
		log.Error("simulated backend failed", "backend", e.id, "error", err)
	}
}

// close ends an engine that is not served.
func (e *simulatedBackend) close() {
	e.listener.Close()
	e.server.Close()
}
