// Package trafficquery asks the peers for their recent traffic, for the dashboard. It sends nothing
// unless it is asked, and does not read the reports that it carries.
package trafficquery

import (
	"context"
	"encoding/binary"
	"sync"
	"time"

	"kvca/cluster"
	"kvca/cluster/link"
	"kvca/cluster/wire"
)

const (
	// answerTimeout bounds the wait for the peers.
	answerTimeout = 500 * time.Millisecond
	// maxQueries bounds the open queries. A further one gets no reports.
	maxQueries = 16
	// A TrafficQuery frame is an id (u64) and a number of seconds (u16). A TrafficReport frame is that
	// id and the report.
	idBytes    = 8
	queryBytes = idBytes + 2
)

// Service is a cluster.Service that asks and answers. It is safe for concurrent use.
type Service struct {
	report  func(seconds uint16) []byte
	host    *cluster.Host
	mailbox func(*cluster.Peer) *cluster.Mailbox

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
	return &Service{report: report, open: make(map[uint64]chan answer)}
}

// Register implements cluster.Service.
func (s *Service) Register(host *cluster.Host) cluster.Hooks {
	s.host = host
	s.mailbox = cluster.PeerState(host, func(p *cluster.Peer) *cluster.Mailbox {
		return p.NewMailbox(maxQueries*queryBytes, func(query []byte) {
			seconds := binary.LittleEndian.Uint16(query[idBytes:])
			p.Send(link.Bulk, wire.TrafficReport, query[:idBytes], s.report(seconds))
		})
	})
	return cluster.Hooks{Kinds: []byte{wire.TrafficQuery, wire.TrafficReport}, Handle: s.handleFrame}
}

func (s *Service) handleFrame(from *cluster.Peer, kind byte, body []byte) {
	switch {
	case kind == wire.TrafficQuery && len(body) >= queryBytes:
		s.mailbox(from).Put(kind, body[:queryBytes])
	case kind == wire.TrafficReport && len(body) >= idBytes:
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

// Ask returns each live peer's report of its last seconds, by name. The report is nil for a peer that
// is of an earlier version, has no link, or does not answer within half a second.
func (s *Service) Ask(ctx context.Context, seconds uint16) map[string][]byte {
	peers := s.host.View().Peers()
	answers := make(chan answer, len(peers))
	id, opened := s.openQuery(answers)
	defer s.closeQuery(id)
	query := binary.LittleEndian.AppendUint16(binary.LittleEndian.AppendUint64(nil, id), seconds)
	reports := make(map[string][]byte, len(peers))
	asked := 0
	for _, p := range peers {
		if p == nil {
			continue // this node
		}
		reports[p.Name()] = nil
		if opened && s.host.Supports(p, link.TrafficReports) && p.Send(link.Deltas, wire.TrafficQuery, query) {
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
