package settingsync

import (
	"cmp"
	"strings"
)

// This file lets nodes of 0.11.0 take part. Such a node knows no decisions. It offers one version of each kind, and if it learns, it
// follows the source that has run longest. So this node offers versions too, and applies the rule on behalf of such sources.

// version describes a document as 0.11.0 does.
type version struct {
	blob
	// Source is the node that has the document from its own flags and files. Boot is when that node started, in Unix nanoseconds.
	Source string      `json:"source"`
	Boot   uint64      `json:"boot"`
	Rank   earlierRank `json:"rank"`
	// Stamp orders copies. It is when the source put the document in force, in Unix milliseconds.
	Stamp int64 `json:"stamp"`
	// IsOriginal says that the holder is the source. Any other holder has a copy.
	IsOriginal bool `json:"original,omitempty"`
}

// earlierRank is an index into earlierRanks.
type earlierRank uint8

var earlierRanks = [...]Rank{Configured, LearnsWithBackends, Joined}

func (r earlierRank) rank() Rank { return earlierRanks[min(int(r), len(earlierRanks)-1)] }

func earlierRankOf(r Rank) earlierRank {
	return [...]earlierRank{Configured: 0, LearnsWithBackends: 1, Apart: 0, Joined: 2}[r]
}

// precedes orders the versions from which a first decision is made. A copy is what a node that learns has in force, so it comes first.
func (v *version) precedes(other *version) bool {
	age := cmp.Compare(other.Stamp, v.Stamp)
	if v.IsOriginal {
		age = cmp.Compare(v.Boot, other.Boot)
	}
	return cmp.Or(compareBools(v.IsOriginal, other.IsOriginal), cmp.Compare(v.Rank, other.Rank), age, strings.Compare(v.Source, other.Source)) < 0
}

// asDecision returns a first decision for a version. All nodes that make one begin the same lineage.
func (v *version) asDecision() *decision {
	d := &decision{blob: v.blob, Source: v.Source, Rank: v.Rank.rank(), Lineage: shortDigestOf(v.Source + v.Digest), Support: byPeer, Stamp: v.Stamp}
	d.Yields = d.Rank != Configured
	return d
}

// asCandidate returns a source's version with its document. before is that peer's last candidate, or nil.
func (v *version) asCandidate(doc *document, before *candidate) *candidate {
	c := &candidate{document: doc, node: v.Source, boot: v.Boot, rank: v.Rank.rank(), isEarlier: true, stamp: v.Stamp}
	if before != nil && before.boot == c.boot {
		c.followEdit(before)
	}
	return c
}

// versionOf returns what nodes of 0.11.0 are offered, or nil: this node's own document, or else the one that it has learned. s.mu is held.
func (s *Service) versionOf(kind Kind) *version {
	k := &s.kinds[kind]
	if own := k.own; own != nil && (!s.cfg.Learns[kind] || k.inForce != nil && k.inForce.Digest == own.Digest) {
		return &version{blob: own.blob, Source: own.node, Boot: own.boot, Rank: earlierRankOf(own.rank), Stamp: own.stamp, IsOriginal: true}
	}
	if d := k.inForce; d != nil && s.cfg.Learns[kind] {
		return &version{blob: d.blob, Source: d.Source, Rank: earlierRankOf(d.Rank), Stamp: d.Stamp}
	}
	return nil
}

// adoptEarlier makes a first decision of what nodes of 0.11.0 offer, unless a peer has taken up this node's decision already. It reports
// whether that is done. s.mu is held.
func (s *Service) adoptEarlier(kind Kind) (isDone bool) {
	if d := s.kinds[kind].inForce; d != nil && d.Support != bySourceAlone {
		return true
	}
	var first *version
	var holder *peerState
	for peer := range s.offeringPeers() {
		if v := peer.earlierVersion(kind); v != nil && (first == nil || v.precedes(first)) {
			first, holder = v, peer
		}
	}
	return first == nil || s.adopt(kind, first.asDecision(), holder)
}

// considerEarlier applies the rule to the documents of the sources of 0.11.0, and reports whether it has had them all. s.mu is held.
func (s *Service) considerEarlier(kind Kind) (isDone bool) {
	for peer := range s.offeringPeers() {
		v := peer.earlierVersion(kind)
		if v == nil || !v.IsOriginal || v.Source != peer.Name() {
			continue
		}
		doc := s.fetchDocument(kind, v.blob, peer)
		if doc == nil {
			return false
		}
		peer.candidates[kind] = v.asCandidate(doc, peer.candidates[kind])
		s.kinds[kind].consider(peer.candidates[kind], s.reach(kind))
	}
	return true
}

// earlierVersion returns nil unless the peer runs 0.11.0 and offers such a document.
func (p *peerState) earlierVersion(kind Kind) *version {
	if p.offer.Reports != nil {
		return nil
	}
	return p.offer.version(kind)
}
