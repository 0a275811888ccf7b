package settingsync

import (
	"slices"
	"time"
)

// State describes the settings that a node has learned.
type State struct {
	// Source is the node whose document it is, or "" if none was learned.
	Source string
	// Err is the error of Config.Apply.
	Err error
	// Orphaned is since when no linked node has been its source. It is zero while one is.
	Orphaned time.Time
}

// State returns the zero value if the node has learned no settings from a peer.
func (s *Service) State() State {
	s.mu.Lock()
	defer s.mu.Unlock()
	k := &s.settings
	if !s.cfg.Learns || k.inForce == nil || k.applied.source == s.cfg.Node && k.orphaned.IsZero() {
		return State{}
	}
	return State{Source: k.applied.source, Err: k.err, Orphaned: k.orphaned}
}

// SettingsInForce returns the cluster's settings as their source has given them to SetOwn, or nil,
// and whether that source is this node. A node that learns nothing has them too. The caller must
// not change them.
func (s *Service) SettingsInForce() (text []byte, isOwn bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	k := &s.settings
	if k.inForce == nil {
		return nil, false
	}
	_, isSource := s.ownSource()
	return k.document.text, isSource && k.inForce.Source == s.cfg.Node
}

// HasHeardPeers reports whether every linked peer has made its offer, and the node has followed
// those.
func (s *Service) HasHeardPeers() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.hasHeardPeers()
}

func (s *Service) hasHeardPeers() bool {
	for _, p := range s.host.Peers() {
		// A peer's backends may have come over a link that broke before its offer came.
		if s.peerOf(p).awaitsMore && (p.Linked() || s.settings.inForce == nil) {
			return false
		}
	}
	return s.handled == s.events
}

// IsCurrent is HasHeardPeers, but on a node that learns it is also false while it has no document
// and a starting peer is about to offer one.
func (s *Service) IsCurrent() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for peer := range s.offeringPeers() {
		if d := s.settings.inForce; s.cfg.Learns && peer.report().IsUndecided && (d == nil || d.Yields) {
			return false
		}
	}
	return s.hasHeardPeers()
}

// liveSource is a live node whose own document is meant for the whole cluster.
type liveSource struct{ node, digest string }

// ownSource returns this node, if it is a source. s.mu is held.
func (s *Service) ownSource() (own liveSource, isSource bool) {
	k := &s.settings
	if k.own == nil || !k.hasDecided || k.inForce == nil || !k.isSource(k.own) {
		return own, false
	}
	return liveSource{s.cfg.Node, k.own.Digest}, true
}

// liveSources returns those among this node and its linked peers. s.mu is held.
func (s *Service) liveSources() (list []liveSource) {
	if own, isSource := s.ownSource(); isSource {
		list = append(list, own)
	}
	for peer := range s.offeringPeers() {
		if r := peer.report(); r.Own != "" {
			list = append(list, liveSource{peer.Name(), r.Own})
		}
	}
	return list
}

// isLiveSource reports whether a node is among liveSources. s.mu is held.
func (s *Service) isLiveSource(node string) bool {
	return slices.ContainsFunc(s.liveSources(), func(live liveSource) bool { return live.node == node })
}

// liveHolder returns the source of the decision in effect. While that is gone, it returns another
// source with the same document if there is one. s.mu is held.
func (s *Service) liveHolder() (node string, isLive bool) {
	d := s.settings.inForce
	if s.seesSource() {
		return d.Source, true
	}
	for _, live := range s.liveSources() {
		if live.digest == d.Digest {
			return live.node, true
		}
	}
	return d.Source, false
}
