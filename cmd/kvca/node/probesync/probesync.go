// Package probesync is the cluster's service that passes on what a node's probes have found, so
// that one node probes an engine for all.
//
// A node sends each observation to the nodes after it in the backend's rendezvous order, and they
// postpone their own probes. So the work falls to the first node that can reach the engine, which
// is usually the backend's owner. No node is elected, and a lost frame costs only a probe. Package
// proxy/backend decides what to send and what to believe.
//
// A frame has the backend's key (u64), the receiver's position and the number of receivers (uvarint
// each), and the observation.
//
// This counts an engine's probes for the manual:
//
//	go test -v ./cmd/kvca/node/probesync -run ClusterScrapes -nodes 64
package probesync

import (
	"cmp"
	"encoding/binary"
	"slices"

	"kvca/cluster"
	"kvca/cluster/link"
	"kvca/cluster/wire"
	"kvca/proxy/backend"
	"kvca/state/ring"
)

// maxReceivers is more than a cluster has nodes.
const maxReceivers = 256

// Service keeps no observations. It is safe for concurrent use.
type Service struct {
	nodeKey uint64
	take    func(id string, o backend.PeerObservation) error
	host    *cluster.Host
	peerKey func(*cluster.Peer) *uint64 // ring.Key of its name
}

// New returns the service of the named node. take is backend.Pool.TakeObservation.
func New(node string, take func(id string, o backend.PeerObservation) error) *Service {
	return &Service{nodeKey: ring.Key(node), take: take}
}

// Register implements [cluster.Service].
func (s *Service) Register(host *cluster.Host) cluster.Hooks {
	s.host = host
	s.peerKey = cluster.PeerState(host, func(p *cluster.Peer) *uint64 { return new(ring.Key(p.Name())) })
	return cluster.Hooks{Kinds: []byte{wire.Observation}, Handle: s.handle}
}

// Publish is backend.PoolConfig.OnObservation. It waits for no flush, because peers compare the
// engine's load with the reservations that they know when it arrives.
func (s *Service) Publish(id string, observation []byte) {
	key := ring.Key(id)
	receivers := s.peersBehind(key)
	head := binary.LittleEndian.AppendUint64(make([]byte, 0, 16), key)
	for i, p := range receivers {
		position := binary.AppendUvarint(head, uint64(i+1))
		p.Send(link.Deltas, wire.Observation, binary.AppendUvarint(position, uint64(len(receivers))), observation)
	}
}

// peersBehind lists the linked peers that follow this node in a key's order, the nearest first.
func (s *Service) peersBehind(key uint64) (behind []*cluster.Peer) {
	score := func(p *cluster.Peer) uint64 { return ring.Score(key, *s.peerKey(p)) }
	own := ring.Score(key, s.nodeKey)
	for _, p := range s.host.Peers() {
		if score(p) < own && p.Linked() {
			behind = append(behind, p)
		}
	}
	slices.SortFunc(behind, func(a, b *cluster.Peer) int { return cmp.Compare(score(b), score(a)) })
	return behind
}

func (s *Service) handle(from *cluster.Peer, kind byte, body []byte) {
	key, o, ok := readFrame(body)
	if !ok {
		from.Malformed(kind)
		return
	}
	id, _, open := s.host.Backend(key)
	if !open {
		return
	}
	if err := s.take(id, o); err != nil {
		from.Malformed(kind)
	}
}

// readFrame returns an observation whose Body aliases body. ok is false if the frame is truncated,
// or its numbers are out of bounds.
func readFrame(body []byte) (key uint64, o backend.PeerObservation, ok bool) {
	r := wire.NewReader(body)
	key = r.U64()
	position := r.Uvarint()
	receivers := r.Uvarint()
	if r.Bad() || position == 0 || position > receivers || receivers > maxReceivers {
		return 0, o, false
	}
	return key, backend.PeerObservation{Place: int(position), Nodes: int(receivers) + 1, Body: body[len(body)-r.Rest():]}, true
}
