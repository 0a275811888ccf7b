package node

import (
	"context"
	"encoding/binary"
	"fmt"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/dashboard"
	"kvca/proxy/observe"
	"kvca/proxy/observe/accesslog"
	"kvca/proxy/observe/trace"
)

// watchers are who looks on as requests end.
type watchers struct {
	live   *dashboard.History
	log    *accesslog.Log // nil without
	tracer *trace.Tracer  // nil without
}

// watchersGrace is how long the last lines and spans may take on their way out.
const watchersGrace = 3 * time.Second

// openWatchers makes who looks on, before the proxy that they look on.
func (n *Node) openWatchers() error {
	s, w := n.settings, &n.watchers
	w.live = dashboard.NewHistory(dashboard.HistoryConfig{
		InFlight: func() int64 { return n.proxy.InFlight() },
		Queued:   func() int64 { return n.services.Queue.WaitingAll() },
	})
	n.services.Observers, n.services.WantsDetail = []observe.Observer{w.live}, w.live.WantsDetail
	if c := s.Telemetry.AccessLog; c.Path != "" {
		key := binary.LittleEndian.AppendUint64(nil, s.Proxy.Key.K0)
		c.Key, c.MaxBytes, c.Logger, c.Registerer = binary.LittleEndian.AppendUint64(key, s.Proxy.Key.K1), accesslog.DefaultConfig().MaxBytes, n.log, n.metrics
		var err error
		if w.log, err = accesslog.Open(c); err != nil {
			return fmt.Errorf("--access-log: %w", err)
		}
		n.services.Observers = append(n.services.Observers, w.log)
		n.front.reloads = append(n.front.reloads, w.log.Reopen)
	}
	c := trace.Config{
		Endpoint: s.Telemetry.TraceEndpoint, HeadersFile: s.Telemetry.TraceHeadersFile, Ratio: s.Telemetry.TraceRatio, Service: s.Telemetry.TraceService,
		Node: s.Proxy.Node, Version: s.Proxy.Version, Address: n.addressOf, Logger: n.log, Registerer: n.metrics,
	}
	var err error
	if w.tracer, err = trace.New(c); err != nil {
		return fmt.Errorf("--trace-endpoint: %w", err)
	}
	if w.tracer != nil {
		n.services.Tracer = w.tracer
	}
	return nil
}

// addressOf is where a backend is, as HOST:PORT.
func (n *Node) addressOf(id string) string {
	for _, b := range n.pool.All() {
		if b.ID != id {
			continue
		}
		if found := n.pool.Of(b); found != nil {
			return defaultID(found.Config().URL)
		}
	}
	return ""
}

// close sends and writes what is left.
func (w *watchers) close() {
	ctx, cancel := context.WithTimeout(context.Background(), watchersGrace)
	defer cancel()
	if w.log != nil {
		_ = w.log.Close(ctx) // its counters tell of lines that were lost
	}
	if w.tracer != nil {
		_ = w.tracer.Close(ctx)
	}
}

// defaultID is host:port of a valid URL.
func defaultID(address string) string {
	c, err := backend.Config{URL: address}.Complete()
	if err != nil {
		return ""
	}
	return c.ID
}
