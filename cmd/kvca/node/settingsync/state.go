package settingsync

import (
	"slices"
	"time"
)

// State describes the document that a node has learned.
type State struct {
	// Source is the node whose document it is, or "" if none was learned.
	Source string
	// Err is the error of Config.Apply.
	Err error
	// Orphaned is since when no linked node has been its source. It is zero while one is.
	Orphaned time.Time
}

// State returns the zero value if the node has learned no such document from a peer.
func (s *Service) State(kind Kind) State {
	s.mu.Lock()
	defer s.mu.Unlock()
	k := &s.kinds[kind]
	if !s.cfg.Learns[kind] || k.inForce == nil || k.applied.source == s.cfg.Node && k.orphaned.IsZero() {
		return State{}
	}
	return State{Source: k.applied.source, Err: k.err, Orphaned: k.orphaned}
}

// SettingsInForce returns the cluster's settings as their source has given them to SetOwn, or nil, and whether that source is this node.
// A node that learns nothing has them too. The caller must not change them.
func (s *Service) SettingsInForce() (text []byte, isOwn bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	k := &s.kinds[Settings]
	if k.inForce == nil {
		return nil, false
	}
	_, isSource := s.ownSource(Settings)
	return k.document.text, isSource && k.inForce.Source == s.cfg.Node
}

// HasHeardPeers reports whether every linked peer has made its offer, and the node has followed those.
func (s *Service) HasHeardPeers() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.hasHeardPeers()
}

func (s *Service) hasHeardPeers() bool {
	for _, p := range s.host.Peers() {
		// A peer's backends may have come over a link that broke before its offer came.
		if s.peerOf(p).awaitsMore && (p.Linked() || s.kinds[Settings].inForce == nil) {
			return false
		}
	}
	return s.handled == s.events
}

// IsCurrent is HasHeardPeers, but on a node that learns it is also false while it has no document and a starting peer is about to offer one.
func (s *Service) IsCurrent() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for peer := range s.offeringPeers() {
		for kind := range Kind(kinds) {
			if d := s.kinds[kind].inForce; s.cfg.Learns[kind] && peer.report(kind).IsUndecided && (d == nil || d.Yields) {
				return false
			}
		}
	}
	return s.hasHeardPeers()
}

// Source is a live node whose own document is meant for the whole cluster.
type Source struct {
	// File is Own.File.
	Node, File string

	digest string
}

// ownSource returns this node, if it is a source. s.mu is held.
func (s *Service) ownSource(kind Kind) (own Source, isSource bool) {
	k := &s.kinds[kind]
	if k.own == nil || !k.hasDecided || k.inForce == nil || !k.isSource(k.own) {
		return own, false
	}
	return Source{Node: s.cfg.Node, File: k.file, digest: k.own.Digest}, true
}

// liveSources returns those among this node and its linked peers. s.mu is held.
func (s *Service) liveSources(kind Kind) (list []Source) {
	if own, isSource := s.ownSource(kind); isSource {
		list = append(list, own)
	}
	for peer := range s.offeringPeers() {
		if r := peer.report(kind); r.Own != "" {
			list = append(list, Source{Node: peer.Name(), File: r.File, digest: r.Own})
		}
	}
	return list
}

// sourceNamed finds one of liveSources. s.mu is held.
func (s *Service) sourceNamed(kind Kind, node string) (found Source, isLive bool) {
	sources := s.liveSources(kind)
	if i := slices.IndexFunc(sources, func(live Source) bool { return live.Node == node }); i >= 0 {
		return sources[i], true
	}
	return Source{Node: node}, false
}

// liveHolder returns the source of the decision in force. While that is gone, it returns another source with the same document if there
// is one. s.mu is held.
func (s *Service) liveHolder(kind Kind) (node string, isLive bool) {
	d := s.kinds[kind].inForce
	if s.seesSource(kind) {
		return d.Source, true
	}
	for _, live := range s.liveSources(kind) {
		if live.digest == d.Digest {
			return live.Node, true
		}
	}
	return d.Source, false
}

// Conflict describes the live sources whose keys files are not in force. The zero value is for none.
type Conflict struct {
	// Followed is the source of the tenants in force. IsGone says that it is not live.
	Followed Source
	IsGone   bool
	// Differing are the sources with other tenants.
	Differing []Source
	// RevokedKeys has the beginnings of the hashes in the followed file that stay revoked. It is empty if no node has learned the tenants.
	RevokedKeys []string
}

// TenantsConflict compares the live sources with the tenants in force.
func (s *Service) TenantsConflict() (c Conflict) {
	s.mu.Lock()
	defer s.mu.Unlock()
	k := &s.kinds[Tenants]
	if k.inForce == nil {
		return c
	}
	c.Differing = slices.DeleteFunc(s.liveSources(Tenants), func(live Source) bool { return live.digest == k.inForce.Digest })
	holder, isLive := s.liveHolder(Tenants)
	isLearned := s.cfg.Learns[Tenants] && k.own == nil
	for peer := range s.offeringPeers() {
		isLearned = isLearned || peer.report(Tenants).Learns
	}
	if (isLearned || k.inForce.Support == byLearner) && isLive {
		c.RevokedKeys = k.applied.revokedLabels
	}
	if len(c.Differing) == 0 && len(c.RevokedKeys) == 0 || !isLearned && !isLive { // the latter are in force nowhere
		return Conflict{}
	}
	c.Followed, _ = s.sourceNamed(Tenants, holder)
	c.IsGone = !isLive
	return c
}
