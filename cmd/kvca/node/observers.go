package node

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"time"

	"kvca/cluster/trafficquery"
	"kvca/proxy/status/dashboard"
	"kvca/proxy/status/observe"
	"kvca/proxy/status/observe/accesslog"
	"kvca/proxy/status/observe/tap"
	"kvca/proxy/status/observe/trace"
)

// observers receive a record of every finished request.
type observers struct {
	history   *dashboard.History
	tap       *tap.Tap
	accessLog accesslog.Reloadable
	tracer    *trace.Tracer // nil without
}

// flushTimeout bounds the flush of log lines and spans at a reload or at shutdown.
const flushTimeout = 3 * time.Second

// openObservers creates the history, access log and tracer. It must run before the proxy is
// created.
func (n *Node) openObservers() error {
	s, w := n.settings, &n.observers
	history := dashboard.HistoryConfig{
		Node:       s.Proxy.Node,
		InFlight:   func() int64 { return n.proxy.InFlight() },
		Unfinished: func() []observe.Unfinished { return n.proxy.Unfinished() },
		Queued:     func() int64 { return n.services.Queue.WaitingAll() + n.services.SessionQueue.WaitingAll() },
	}
	if n.peers != nil {
		history.AskPeers = n.peers.traffic.AskSeconds
		history.AskRequests = n.peers.askRequests
		history.LostNodes = n.peers.LostNodes
	}
	w.history, w.tap = dashboard.NewHistory(history), tap.New()
	n.services.WantsPrompt = w.tap.On
	n.services.Observers, n.services.WantsDetail = []observe.Observer{w.history, w.tap, &w.accessLog}, w.history.WantsDetail
	if err := n.applyAccessLog(s.Telemetry.AccessLog); err != nil {
		return fmt.Errorf("--access-log: %w", err)
	}
	n.files.onHangup = append(n.files.onHangup, w.accessLog.Reopen)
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
		n.files.watchers = append(n.files.watchers, w.tracer.FollowFiles)
		n.files.addOwner(w.tracer)
	}
	return nil
}

// applyAccessLog puts the settings of the access log in effect, or returns an error and changes
// nothing.
func (n *Node) applyAccessLog(c accesslog.Config) error {
	key := n.settings.Proxy.Key
	c.Key = binary.LittleEndian.AppendUint64(binary.LittleEndian.AppendUint64(nil, key.K0), key.K1)
	c.MaxBytes = accesslog.DefaultConfig().MaxBytes
	c.Output = n.settings.Telemetry.AccessLog.Output
	c.Node = n.settings.Proxy.Node
	if n.peers != nil {
		c.ClusterSize = n.peers.Loads().NodeCount
	}
	c.Logger = n.log
	c.Registerer = n.metrics
	ctx, cancel := context.WithTimeout(context.Background(), flushTimeout)
	defer cancel()
	if err := n.observers.accessLog.Apply(ctx, c); err != nil {
		return err
	}
	n.observers.history.KeepUsers(c.User)
	return nil
}

// addressOf is where a backend is, as HOST:PORT.
func (n *Node) addressOf(id string) string {
	if b := n.pool.Get(id); b != nil {
		return b.HostPort()
	}
	return ""
}

// close flushes the access log and the traces.
func (w *observers) close() {
	ctx, cancel := context.WithTimeout(context.Background(), flushTimeout)
	defer cancel()
	_ = w.accessLog.Apply(ctx, accesslog.Config{}) // only opening a file can fail
	if w.tracer != nil {
		_ = w.tracer.Close(ctx)
	}
}

// serveRecord serves POST /record. The body has a tap.Cursor for each known node, by name. The
// response has a tap.Batch for each member, or null for one that did not respond.
func (n *Node) serveRecord(w http.ResponseWriter, r *http.Request) {
	// A truncated body is not valid JSON.
	cursors, _ := io.ReadAll(io.LimitReader(r.Body, trafficquery.MaxQueryBytes))
	own := n.pollTap(cursors)
	if own == nil {
		refuseAdmin(w, http.StatusBadRequest, "invalid_json", "Expected the cursors that kvca record sends, or {}.")
		return
	}
	batches := map[string]json.RawMessage{n.settings.Proxy.Node: own}
	if n.peers != nil {
		for name, batch := range n.peers.recordings.Query(r.Context(), cursors) {
			batches[name] = batch
		}
	}
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(batches) // the client repeats a poll that has failed
}

// pollTap returns this node's batch as JSON, or nil for invalid cursors.
func (n *Node) pollTap(cursors []byte) []byte {
	var byNode map[string]tap.Cursor
	if json.Unmarshal(cursors, &byNode) != nil {
		return nil
	}
	s := &n.current.Load().Proxy
	batch := n.observers.tap.Poll(byNode[s.Node])
	batch.MaxActive, batch.SessionWait = n.proxy.MaxActive(), s.SessionWait
	text, _ := json.Marshal(batch) // plain data: can't fail
	return text
}
