package keysync

import (
	"encoding/json"
	"slices"

	"kvca/cluster"
	"kvca/cluster/link"
	"kvca/cluster/wire"
	"kvca/state"
	"kvca/state/keyring"
)

const (
	// partBytes is how much of a transfer one frame has.
	partBytes = 128 << 10
	// maxTransferBytes bounds what a node holds of one peer's unfinished transfer.
	maxTransferBytes = 128 << 20
)

// message is the content of a frame.
type message struct {
	// Digest is the digest of the sender's committed keyring. IsSaved says that this is in its
	// state directory.
	Digest  uint64 `json:"digest"`
	IsSaved bool   `json:"saved,omitempty"`
	// IsAck acknowledges the last part that the sender has got.
	IsAck bool `json:"ack,omitempty"`
	// Part continues a transfer, which is a list of entries in JSON.
	Part   []byte `json:"part,omitempty"`
	IsLast bool   `json:"last,omitempty"`
}

// sharing says whether a peer takes part in the keyring.
type sharing uint8

const (
	undeclared sharing = iota
	shared
	separate
)

// peerState lasts as long as one link.
type peerState struct {
	*cluster.Peer
	sharing sharing
	// isGreeted says that the peer has this node's digest.
	isGreeted bool
	// hasDigest says that digest and isSaved are from the peer's last message.
	hasDigest, isSaved bool
	digest             uint64

	// The transfer to the peer: unsent is what is left of the changes up to the sequence through.
	// The peer has all up to confirmed.
	unsent                []byte
	through, confirmed    uint64
	awaitsAck, hasSentAll bool

	// The transfer from the peer. Its last part is to be acknowledged once the sequence ackAfter is
	// committed.
	received       []byte
	owesAck        bool
	ackAfter       uint64
	hasReceivedAll bool
}

// Register implements [cluster.Service].
func (s *Service) Register(host *cluster.Host) cluster.Hooks {
	s.host = host
	s.peerOf = cluster.PeerState(host, func(p *cluster.Peer) *peerState { return &peerState{Peer: p} })
	return cluster.Hooks{Kinds: []byte{wire.Keys}, Handle: s.handle, LinkDown: s.linkDown}
}

// Shares reports whether the node exchanges its keyring with its peers.
func (s *Service) Shares() bool { return s.cfg.Shares && s.host != nil && s.host.HasSecureLinks() }

// SetPeerShares records whether a linked peer says that it takes part in the keyring. No frame goes
// to a peer before that.
func (s *Service) SetPeerShares(p *cluster.Peer, shares bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.peerOf(p).sharing = separate
	if shares && s.Shares() {
		s.peerOf(p).sharing = shared
	}
	s.noteProgress()
	state.Wake(s.wake)
}

// HasHeardPeers reports whether the node has applied the keyring of every peer that is known to
// share it.
func (s *Service) HasHeardPeers() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.committed.sequence == s.replica.Sequence() && !slices.ContainsFunc(s.peers(), func(p *peerState) bool { return p.sharing == shared && !p.hasReceivedAll })
}

// peers returns all peers, linked or not. s.mu is held.
func (s *Service) peers() (list []*peerState) {
	if s.host != nil {
		for _, p := range s.host.Peers() {
			list = append(list, s.peerOf(p))
		}
	}
	return list
}

func (s *Service) linkDown(p *cluster.Peer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	*s.peerOf(p) = peerState{Peer: p}
	s.noteProgress()
}

func (s *Service) handle(from *cluster.Peer, kind byte, body []byte) {
	var m message
	if text, err := s.sealer.Open(body); err != nil || json.Unmarshal(text, &m) != nil || !s.Shares() {
		from.Malformed(kind)
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	p := s.peerOf(from)
	p.sharing, p.hasDigest, p.digest, p.isSaved = shared, true, m.Digest, m.IsSaved
	if m.IsAck && p.awaitsAck {
		p.awaitsAck = false
		if len(p.unsent) == 0 {
			p.hasSentAll, p.confirmed = true, p.through
			s.noteProgress()
		}
	}
	if m.Part != nil && !s.receive(p, &m) {
		from.Malformed(kind)
	}
	state.Wake(s.wake)
}

// receive adds a part to the peer's transfer, and reports whether that is valid. s.mu is held.
func (s *Service) receive(p *peerState, m *message) bool {
	text := append(p.received, m.Part...)
	p.received, p.owesAck = nil, true
	if len(text) > maxTransferBytes {
		return false
	}
	if !m.IsLast {
		p.received = text
		return true
	}
	var entries []keyring.Entry
	if json.Unmarshal(text, &entries) != nil {
		return false
	}
	s.replica.Merge(entries, s.cfg.Now())
	p.ackAfter, p.hasReceivedAll, s.hasHeardPeer = s.replica.Sequence(), true, true
	return true
}

// sendToPeers sends each peer what is due, and reports whether all frames were queued. s.mu is
// held.
func (s *Service) sendToPeers() (isDone bool) {
	isDone = true
	for _, p := range s.peers() {
		if p.sharing == shared && !s.sendTo(p) {
			isDone = false
		}
	}
	return isDone
}

func (s *Service) sendTo(p *peerState) (isQueued bool) {
	m := message{Digest: s.committed.digest, IsSaved: s.isSaved(), IsAck: p.owesAck && s.committed.sequence >= p.ackAfter}
	s.beginTransfer(p)
	if len(p.unsent) > 0 && !p.awaitsAck {
		m.Part, m.IsLast = p.unsent[:min(len(p.unsent), partBytes)], len(p.unsent) <= partBytes
	}
	if p.isGreeted && !m.IsAck && m.Part == nil {
		return true
	}
	text, _ := json.Marshal(m) // texts and numbers: can't fail
	if !p.Send(link.Bulk, wire.Keys, s.sealer.Seal(text)) {
		return false
	}
	p.isGreeted = true
	p.owesAck = p.owesAck && !m.IsAck
	if m.Part != nil {
		p.unsent, p.awaitsAck = p.unsent[len(m.Part):], true
	}
	return true
}

// beginTransfer starts one if the peer lacks a change. The first transfer of a link is made even if
// it is empty, since the peer waits for it.
func (s *Service) beginTransfer(p *peerState) {
	sequence := s.replica.Sequence()
	if len(p.unsent) > 0 || p.awaitsAck || !p.hasDigest || p.hasSentAll && p.confirmed == sequence {
		return
	}
	if p.digest == s.replica.Digest() {
		p.confirmed = sequence
		s.noteProgress()
	}
	if p.confirmed < sequence || !p.hasSentAll {
		p.unsent, _ = json.Marshal(s.replica.Since(p.confirmed)) // texts and numbers: can't fail
		p.through = sequence
	}
}
