// Package trafficquery asks the peers for their recent traffic, for the dashboard, the backends' figures and recordings.
// It also carries aborts, crashes and the state that commands have set, which need an answer from each peer in the same way.
// It sends nothing unless it is asked, and does not read the reports that it carries.
//
// A query for traffic is a number of seconds in two bytes. The other queries of that frame kind begin with two zero bytes and a word, such
// as "\x00\x00abort". A release that does not know the word therefore reads a query for zero seconds, and answers without harm.
package trafficquery

import (
	"bytes"
	"context"
	"encoding/binary"
	"sync"
	"time"

	"kvca/cluster"
	"kvca/cluster/link"
	"kvca/cluster/wire"
	"kvca/state"
)

const (
	// answerTimeout bounds the wait for the peers.
	answerTimeout = 500 * time.Millisecond
	// maxQueries bounds the open queries. A further one gets no reports.
	maxQueries = 1024
	// A frame is an id (u64), and then the query or its report.
	idBytes = 8
	// MaxQueryBytes bounds a query. It has at least minQueryBytes: a number of seconds (u16), or JSON.
	MaxQueryBytes = 32 << 10
	minQueryBytes = 2
	// backendsQuery asks for the backends' figures. An earlier version takes it as one for no seconds.
	backendsQuery = "\x00\x00backends"
)

// Service is a cluster.Service that asks and answers. It is safe for concurrent use.
type Service struct {
	queryKind, reportKind byte
	feature               link.Features
	report                func(query []byte) []byte
	host                  *cluster.Host
	mailbox               func(*cluster.Peer) *cluster.Mailbox
	linked                chan struct{}

	mu     sync.Mutex
	lastID uint64
	open   map[uint64]chan answer
}

type answer struct {
	node   string
	report []byte
}

// New returns a Service. report describes this node's last seconds, in less than link.MaxFrame bytes.
func New(report func(seconds uint16) []byte) *Service {
	return &Service{
		queryKind: wire.TrafficQuery, reportKind: wire.TrafficReport, feature: link.TrafficReports, open: make(map[uint64]chan answer),
		linked: make(chan struct{}, 1),
		report: func(query []byte) []byte { return report(binary.LittleEndian.Uint16(query)) },
	}
}

// WithBackends has the Service answer its peers' AskBackends with a report of less than link.MaxFrame bytes.
// Call it before Register.
func (s *Service) WithBackends(report func() []byte) *Service {
	return s.withReport(backendsQuery, report)
}

// NewRecordings returns the Service for a recording's polls. poll answers one in less than link.MaxFrame bytes.
func NewRecordings(poll func(query []byte) []byte) *Service {
	return &Service{queryKind: wire.RecordQuery, reportKind: wire.RecordBatch, feature: link.Recordings, report: poll, open: make(map[uint64]chan answer)}
}

// Register implements cluster.Service.
func (s *Service) Register(host *cluster.Host) cluster.Hooks {
	s.host = host
	s.mailbox = cluster.PeerState(host, func(p *cluster.Peer) *cluster.Mailbox {
		return p.NewMailbox(8*MaxQueryBytes, func(query []byte) {
			p.Send(link.Bulk, s.reportKind, query[:idBytes], s.report(query[idBytes:]))
		})
	})
	return cluster.Hooks{Kinds: []byte{s.queryKind, s.reportKind}, Handle: s.handleFrame, LinkUp: func(*cluster.Peer) { state.Wake(s.linked) }}
}

// Linked has a value once a further peer can be asked. It is for one receiver, and only for a Service from New.
func (s *Service) Linked() <-chan struct{} { return s.linked }

func (s *Service) handleFrame(from *cluster.Peer, kind byte, body []byte) {
	switch {
	case kind == s.queryKind && len(body) >= idBytes+minQueryBytes:
		s.mailbox(from).Put(kind, body)
	case kind == s.reportKind && len(body) >= idBytes:
		s.mu.Lock()
		answers := s.open[binary.LittleEndian.Uint64(body)]
		s.mu.Unlock()
		select {
		case answers <- answer{from.Name(), append([]byte(nil), body[idBytes:]...)}:
		default: // the query has ended
		}
	default:
		from.Malformed(kind)
	}
}

// Ask is Query for the peers' last seconds.
func (s *Service) Ask(ctx context.Context, seconds uint16) map[string][]byte {
	return s.Query(ctx, binary.LittleEndian.AppendUint16(nil, seconds))
}

// AskBackends is Query for the figures of the peers' backends. An earlier version answers with its traffic.
func (s *Service) AskBackends(ctx context.Context) map[string][]byte {
	return s.Query(ctx, []byte(backendsQuery))
}

// Query returns each live peer's report, by name. The report is nil for a peer that
// is of an earlier version, has no link, or does not answer within half a second.
func (s *Service) Query(ctx context.Context, query []byte) map[string][]byte {
	peers := s.host.View().Peers()
	answers := make(chan answer, len(peers))
	id, opened := s.openQuery(answers)
	defer s.closeQuery(id)
	query = append(binary.LittleEndian.AppendUint64(nil, id), query...)
	reports := make(map[string][]byte, len(peers))
	asked := 0
	for _, p := range peers {
		if p == nil {
			continue // this node
		}
		reports[p.Name()] = nil
		if opened && s.host.Supports(p, s.feature) && p.Send(link.Deltas, s.queryKind, query) {
			asked++
		}
	}
	ctx, cancel := context.WithTimeout(ctx, answerTimeout)
	defer cancel()
	for range asked {
		select {
		case a := <-answers:
			reports[a.node] = a.report
		case <-ctx.Done():
			return reports
		}
	}
	return reports
}

func (s *Service) openQuery(answers chan answer) (id uint64, opened bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.open) >= maxQueries {
		return 0, false
	}
	s.lastID++
	s.open[s.lastID] = answers
	return s.lastID, true
}

func (s *Service) closeQuery(id uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.open, id)
}

const (
	// abortQuery stands before an abort. An earlier version takes it as a query for no seconds.
	abortQuery = "\x00\x00abort"
	// abortConfirmed is the report of a node that has taken an abort.
	abortConfirmed = "aborted"
)

// WithAborts has the Service pass its peers' aborts to handle, which reports whether it has taken one. Call
// it before Register.
func (s *Service) WithAborts(handle func(abort []byte) bool) *Service {
	other := s.report
	s.report = func(query []byte) []byte {
		abort, isAbort := bytes.CutPrefix(query, []byte(abortQuery))
		if isAbort && handle(abort) {
			return []byte(abortConfirmed)
		}
		return other(query)
	}
	return s
}

// Abort sends the peers an abort that is somewhat shorter than MaxQueryBytes, and returns the names of those
// that have not confirmed it within half a second. Earlier versions are among them.
func (s *Service) Abort(ctx context.Context, abort []byte) (silent []string) {
	for node, report := range s.Query(ctx, append([]byte(abortQuery), abort...)) {
		if string(report) != abortConfirmed {
			silent = append(silent, node)
		}
	}
	return silent
}

// crashQuery stands before a report of engines that have failed under a request. Releases up to 0.7.0 take it as a query
// for no seconds.
const crashQuery = "\x00\x00crash"

// WithCrashReports has the Service pass the reports of its peers' ReportCrash to handle. Call it before Register.
func (s *Service) WithCrashReports(handle func(report []byte)) *Service {
	return s.withPrefix(crashQuery, func(report []byte) []byte {
		handle(report)
		return nil
	})
}

// ReportCrash sends the peers a report that is somewhat shorter than MaxQueryBytes. It returns when they have it, or after
// half a second.
func (s *Service) ReportCrash(ctx context.Context, report []byte) {
	s.Query(ctx, append([]byte(crashQuery), report...))
}

// engineStateQuery stands before the digest of what the asking node knows. An earlier version takes it as a query for
// no seconds.
const engineStateQuery = "\x00\x00state"

// WithEngineState has the Service answer its peers' AskEngineState with a report of less than link.MaxFrame bytes. Call
// it before Register.
func (s *Service) WithEngineState(report func(digest []byte) []byte) *Service {
	return s.withPrefix(engineStateQuery, report)
}

// AskEngineState is Query for the adapters and weights that commands have set. An earlier version answers with its traffic.
func (s *Service) AskEngineState(ctx context.Context, digest []byte) map[string][]byte {
	return s.Query(ctx, append([]byte(engineStateQuery), digest...))
}

// An earlier version takes these as queries for no seconds.
const (
	// usageQuery asks what the tenants have used.
	usageQuery = "\x00\x00usage"
	// cacheQuery asks what became of the prompt tokens.
	cacheQuery = "\x00\x00cache"
)

// WithUsage has the Service answer its peers' AskUsage with a report of less than link.MaxFrame bytes. Call it before Register.
func (s *Service) WithUsage(report func() []byte) *Service { return s.withReport(usageQuery, report) }

// WithCache is WithUsage for AskCache.
func (s *Service) WithCache(report func() []byte) *Service { return s.withReport(cacheQuery, report) }

// withReport has the Service answer one query with a report.
func (s *Service) withReport(asked string, report func() []byte) *Service {
	other := s.report
	s.report = func(query []byte) []byte {
		if string(query) == asked {
			return report()
		}
		return other(query)
	}
	return s
}

// withPrefix has the Service answer the queries that begin with a prefix. report gets the rest of the query.
func (s *Service) withPrefix(prefix string, report func(rest []byte) []byte) *Service {
	other := s.report
	s.report = func(query []byte) []byte {
		if rest, found := bytes.CutPrefix(query, []byte(prefix)); found {
			return report(rest)
		}
		return other(query)
	}
	return s
}

// AskUsage is Query for what the peers' tenants have used. An earlier version answers with its traffic.
func (s *Service) AskUsage(ctx context.Context) map[string][]byte {
	return s.Query(ctx, []byte(usageQuery))
}

// AskCache is Query for what became of the peers' prompt tokens. An earlier version answers with its traffic.
func (s *Service) AskCache(ctx context.Context) map[string][]byte {
	return s.Query(ctx, []byte(cacheQuery))
}

// requestsQuery stands before a search for recent requests. Releases up to 0.9.0 take it as a query for no seconds.
const requestsQuery = "\x00\x00requests"

// WithRequests has the Service answer its peers' AskRequests with a report of less than link.MaxFrame bytes. Call it before Register.
func (s *Service) WithRequests(report func(search []byte) []byte) *Service {
	return s.withPrefix(requestsQuery, report)
}

// AskRequests is Query for the peers' recent requests. The search must be somewhat shorter than MaxQueryBytes. An earlier
// version answers with its traffic.
func (s *Service) AskRequests(ctx context.Context, search []byte) map[string][]byte {
	return s.Query(ctx, append([]byte(requestsQuery), search...))
}
