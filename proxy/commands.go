package proxy

import (
	"context"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/proxy/internal/control"
	"kvca/proxy/timing"
	"kvca/state/collect"
)

// PeerBackend is an engine that another node of the cluster routes to.
type PeerBackend = control.PeerBackend

// EngineResult is one engine's entry in the answer to a control request.
type EngineResult = control.Result

// HandleAbort takes a message of another node's Services.AbortAtPeers, and reports whether it has had its effect. It does not wait.
func (p *Proxy) HandleAbort(message []byte) bool { return p.local.HandleAbort(message) }

// firstStateCheck is the first pause of WatchEngineState. It is short, since a rolling restart soon stops the peers that
// a new node learns from.
const firstStateCheck = 250 * time.Millisecond

// WatchEngineState looks for engines that lack the adapters or weights that commands have set, every five seconds and
// more often at first, until ctx ends. askPeers passes a digest to each peer's EngineStateReport and returns the answers. It
// is nil for a node without peers.
func (p *Proxy) WatchEngineState(ctx context.Context, askPeers func(ctx context.Context, digest []byte) map[string][]byte) {
	for pause := firstStateCheck; timing.Sleep(ctx, pause); pause = min(2*pause, diagnoseEvery) {
		if askPeers != nil {
			for _, report := range askPeers(ctx, p.local.EngineState.Digest()) {
				p.local.EngineState.Import(report)
			}
		}
		p.local.EngineState.Check(ctx, p.env.Pool)
	}
}

// EngineStateReport encodes the adapters and weights that commands have set, in less than 1 MiB, for a peer's
// WatchEngineState. It returns nil if the digest shows that the peer knows the same.
func (p *Proxy) EngineStateReport(digest []byte) []byte { return p.local.EngineState.Export(digest) }

func (p *Proxy) engineStateCollector() prometheus.Collector {
	table := collect.Rows(p.local.EngineState.Losses, func(l control.Loss) []string { return []string{l.Backend} }, "backend")
	table.GaugeVec("kvca_backend_lost_state", "Adapters (their number) and weights (1) that control requests have loaded and the engine lacks. Engines that lack nothing are left out.", "kind",
		func(l control.Loss, emit collect.Emit) {
			emit("adapters", float64(len(l.Adapters)))
			emit("weights", collect.Bool(l.Weights))
		})
	return table
}

// HandleCrashReport takes a report of another node's Services.ReportCrash. It does not wait.
func (p *Proxy) HandleCrashReport(report []byte) { p.retries.Crashes.HandleReport(report) }
