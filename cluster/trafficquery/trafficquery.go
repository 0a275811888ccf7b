// Package trafficquery asks the peers for their recent traffic, for the dashboard, the backends'
// figures and recordings. It also carries aborts, crashes and the state that commands have set,
// which need an answer from each peer in the same way. It sends nothing unless it is asked, and
// does not read the reports that it carries.
package trafficquery

import (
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
	// MaxQueryBytes bounds a query. It has at least minQueryBytes: a number of seconds (u16), or
	// JSON.
	MaxQueryBytes = 32 << 10
	minQueryBytes = 2
)

// Service is a cluster.Service that asks and answers. It is safe for concurrent use.
type Service struct {
	queryKind, reportKind byte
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

// Handlers answer the peers' queries by topic. A report has less than link.MaxFrame bytes. A topic
// without a handler gets an empty one.
type Handlers map[wire.Topic]func(wire.Query) (report []byte)

// New returns the Service for wire.Query.
func New(handlers Handlers) *Service {
	report := func(text []byte) []byte {
		q := wire.ParseQuery(text)
		if handle := handlers[q.Topic]; handle != nil {
			return handle(q)
		}
		return nil
	}
	return &Service{
		queryKind: wire.TrafficQuery, reportKind: wire.TrafficReport, report: report, open: make(map[uint64]chan answer), linked: make(chan struct{}, 1),
	}
}

// NewRecordings returns the Service for a recording's polls. poll answers one in less than
// link.MaxFrame bytes.
func NewRecordings(poll func(query []byte) []byte) *Service {
	return &Service{queryKind: wire.RecordQuery, reportKind: wire.RecordBatch, report: poll, open: make(map[uint64]chan answer)}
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

// Linked has a value once a further peer can be asked. It is for one receiver, and only for a
// Service from New.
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

// Ask is Query for a Service from New. The body must be somewhat shorter than MaxQueryBytes.
func (s *Service) Ask(ctx context.Context, q wire.Query) map[string][]byte {
	return s.Query(ctx, wire.AppendQuery(nil, q))
}

// Query returns each live peer's report, by name. The report is nil for a peer that
// has no link, or does not answer within half a second.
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
		if opened && p.Send(link.Deltas, s.queryKind, query) {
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

// abortConfirmed is the report of a node that has taken an abort.
const abortConfirmed = "aborted"

// ConfirmAborts returns the handler of wire.Abort. take reports whether the abort has had its
// effect.
func ConfirmAborts(take func(abort []byte) bool) func(wire.Query) []byte {
	return func(q wire.Query) []byte {
		if take(q.Body) {
			return []byte(abortConfirmed)
		}
		return nil
	}
}

// Abort sends the peers an abort, and returns the names of those that have not confirmed it within
// half a second.
func (s *Service) Abort(ctx context.Context, abort []byte) (silent []string) {
	for node, report := range s.Ask(ctx, wire.Query{Topic: wire.Abort, Body: abort}) {
		if string(report) != abortConfirmed {
			silent = append(silent, node)
		}
	}
	return silent
}

// ReportCrash sends the peers a wire.Crash. It returns when they have it, or after half a second.
func (s *Service) ReportCrash(ctx context.Context, report []byte) {
	s.Ask(ctx, wire.Query{Topic: wire.Crash, Body: report})
}

// AskSeconds asks for wire.RecentTraffic.
func (s *Service) AskSeconds(ctx context.Context, seconds uint16) map[string][]byte {
	return s.Ask(ctx, wire.SecondsQuery(seconds))
}

// AskEngineState asks for wire.EngineState.
func (s *Service) AskEngineState(ctx context.Context, digest []byte) map[string][]byte {
	return s.Ask(ctx, wire.Query{Topic: wire.EngineState, Body: digest})
}

// Asker returns a function that asks for a topic whose query has no body.
func (s *Service) Asker(topic wire.Topic) func(context.Context) map[string][]byte {
	return func(ctx context.Context) map[string][]byte { return s.Ask(ctx, wire.Query{Topic: topic}) }
}
