package kvsync

import (
	"cmp"
	"slices"
	"strings"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/internal/collect"
	"kvca/state/kvindex"
)

// Ways by which this node has a source.
const (
	ViaFeed  = "events" // a feed of its own
	ViaAgent = "agent"  // an agent streams to it
	ViaPeer  = "peer"   // another node tells it
)

// SourceStatus is one source of the KV index as this node has it.
type SourceStatus struct {
	Backend string
	Rank    int
	Model   string
	// Via is ViaFeed, ViaAgent or ViaPeer; Publisher names the agent or the node.
	Via, Publisher string
	// Live is whether lookups see it; Whole is false while a copy is in flight.
	Live, Whole bool
	// Problem is the publisher's explanation of why the source does not work.
	Problem string
	// Epoch numbers the publisher's streams; 0 for a local feed.
	Epoch uint64
	kvindex.SourceStats
}

// Sources lists the sources by backend and rank.
func (x *Service) Sources() (list []SourceStatus) {
	x.mu.Lock()
	defer x.mu.Unlock()
	for _, pl := range x.sources {
		if pl.own != nil {
			list = append(list, pl.own.status())
		}
		if o := pl.chosen; o != nil {
			list = append(list, o.status(x.backendName(pl.id)))
		}
	}
	slices.SortFunc(list, func(a, b SourceStatus) int {
		return cmp.Or(strings.Compare(a.Backend, b.Backend), a.Rank-b.Rank, strings.Compare(a.Via, b.Via))
	})
	return list
}

func (f *Feed) status() SourceStatus {
	f.mu.Lock()
	defer f.mu.Unlock()
	return SourceStatus{
		Backend: f.backend, Rank: f.state.id.Rank, Model: f.model, Via: ViaFeed,
		Live: f.live, Whole: true, Problem: f.problem, SourceStats: f.Source.Stats(),
	}
}

// status describes a chosen offer. The caller holds Service.mu.
func (o *offer) status(backend string) SourceStatus {
	h := &o.receiver
	h.mu.Lock()
	defer h.mu.Unlock()
	s := SourceStatus{
		Backend: backend, Rank: o.state.id.Rank, Model: o.model, Via: ViaPeer, Publisher: o.publisher(),
		Live: o.live && h.copied, Whole: h.copied && !h.lost, Problem: o.problem, Epoch: h.epoch, SourceStats: h.source.Stats(),
	}
	if o.agent != nil {
		s.Via = ViaAgent
	}
	return s
}

// streamMetrics counts the traffic of streams.
type streamMetrics struct {
	copies                 struct{ first, again, overflow prometheus.Counter }
	copyBytes, changeBytes prometheus.Counter
	gaps                   prometheus.Counter
	agents                 prometheus.Gauge
	dropped                *prometheus.CounterVec
}

func newStreamMetrics(f collect.Factory) (m streamMetrics) {
	copies := f.CounterVec("kvca_index_copies_total",
		"Full copies of KV index sources that peers needed, by cause: first (first request), again (the peer missed a part), overflow (a part could not be sent).", "cause")
	m.copies.first, m.copies.again, m.copies.overflow = copies.WithLabelValues("first"), copies.WithLabelValues("again"), copies.WithLabelValues("overflow")
	bytes := f.CounterVec("kvca_index_told_bytes_total",
		"Bytes of KV index blocks sent, summed over peers, by kind: copy, changes.", "kind")
	m.copyBytes, m.changeBytes = bytes.WithLabelValues("copy"), bytes.WithLabelValues("changes")
	m.gaps = f.Counter("kvca_index_gaps_total", "Gaps in the KV index streams of peers and agents: each needs another copy.")
	m.agents = f.Gauge("kvca_agents", "Agents that are linked with this node.")
	m.dropped = f.CounterBy("kvca_agent_dropped_total",
		"Frames of agents that were dropped, by reason.", "reason", agentDrops...)
	return m
}
