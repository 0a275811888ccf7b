package settingsync

import (
	"encoding/json"
	"maps"
	"strings"
)

// releasedState passes tenants to and from nodes of release 0.13.0 during an upgrade or a rollback. Those nodes have no keyring. They
// decide on one document of all tenants, as they do on the settings, and keep the revoked keys in its history.
//
//   - While none of them has a keys file, this node offers them the keyring's tenants as their next decision.
//   - While this node's keyring is empty, it uses their document.
//   - A key that an edit has revoked among them is revoked in the keyring too.
type releasedState struct {
	downloads
	// offered is the document of decision. Both are nil while the node offers none. isStale says that a new decision is due.
	offered  *document
	decision *decision
	isStale  bool
	// used is their document that was last passed to Keys.UseExport.
	used *document
	// revocations has history.Revocations of that release by "KEY DECISION NODE", where true is for one that still holds. NODE is empty
	// for an edit on a running node. hasNewRevocations says that they are yet to be applied.
	revocations       map[string]bool
	hasNewRevocations bool
}

func (r *releasedState) report() report {
	if r.offered == nil {
		return report{}
	}
	return report{InForce: r.decision, Own: r.offered.Digest, SeesSource: true}
}

// NoteKeysChanged is for each change of the node's tenants or keys.
func (s *Service) NoteKeysChanged() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.released.isStale, s.released.hasNewRevocations = true, len(s.released.revocations) > 0
	s.noteEvent()
}

// releasedView is what the linked peers report of that release's document.
type releasedView struct {
	hasPeer, hasSource, hasStartingSource bool
	// best is the best decision among the nodes of that release, or nil, and holder has it. epoch is the highest of any node.
	best   *decision
	holder *peerState
	epoch  uint64
}

// viewReleased returns the zero value on a node that shares no keys. s.mu is held.
func (s *Service) viewReleased() (v releasedView) {
	if !s.cfg.Keys.Shares() {
		return v
	}
	for peer := range s.offeringPeers() {
		r := peer.offer.Reports[tenantsKind]
		if r.InForce != nil {
			v.epoch = max(v.epoch, r.InForce.Epoch)
		}
		if peer.offer.SharesKeys != nil {
			continue
		}
		v.hasPeer, v.hasSource, v.hasStartingSource = true, v.hasSource || r.Own != "", v.hasStartingSource || r.IsUndecided
		if r.InForce != nil && (v.best == nil || r.InForce.isBetter(v.best, newHistory())) {
			v.best, v.holder = r.InForce, peer
		}
	}
	return v
}

// awaitsReleasedTenants reports whether the node has no tenants, and a starting peer is about to offer some. s.mu is held.
func (s *Service) awaitsReleasedTenants() bool {
	return s.viewReleased().hasStartingSource && s.released.used == nil && s.cfg.Keys.IsEmpty()
}

// followReleasedPeers reports whether nothing is left to fetch. s.mu is held, and released while Config.Keys changes.
func (s *Service) followReleasedPeers() (isDone bool) {
	r, v := &s.released, s.viewReleased()
	if !v.hasPeer {
		r.offered, r.decision = nil, nil
		return true
	}
	if !s.fetchHistories(&r.downloads, r.mergeRevocations) {
		return false
	}
	if s.cfg.Keys.IsEmpty() {
		return v.best == nil || s.useReleasedTenants(&v)
	}
	if r.hasNewRevocations {
		r.hasNewRevocations = false
		isRevoked := r.revoked(func(startOf string) bool { return startOf == "" })
		s.unlocked(func() { s.cfg.Keys.AdoptRevocations(isRevoked) })
	}
	if v.hasSource {
		r.offered, r.decision = nil, nil
	} else if r.offered == nil || r.isStale {
		s.offerTenants(&v)
	}
	return true
}

// unlocked runs f without s.mu, which is held.
func (s *Service) unlocked(f func()) {
	s.mu.Unlock()
	defer s.mu.Lock()
	f()
}

func (s *Service) offerTenants(v *releasedView) {
	r := &s.released
	r.isStale = false
	var doc *document
	s.unlocked(func() { doc = newDocument(s.sealer.Seal(s.cfg.Keys.Export())) })
	next := &decision{blob: doc.blob, Source: s.cfg.Node, Lineage: "keyring", Epoch: v.epoch + 1, Support: byLearner}
	if v.best != nil {
		next.Lineage = v.best.Lineage
	}
	if r.decision != nil {
		next.Epoch = max(next.Epoch, r.decision.Epoch+1)
	}
	r.offered, r.decision = doc, next
}

func (s *Service) useReleasedTenants(v *releasedView) (isDone bool) {
	r := &s.released
	doc := r.fetchDocument(v.best.blob, v.holder, r.used)
	if doc == nil || doc == r.used && !r.hasNewRevocations {
		return doc != nil
	}
	r.used, r.hasNewRevocations = doc, false
	if text, err := s.sealer.Open(doc.text); err == nil {
		isRevoked := r.revoked(func(string) bool { return true })
		s.unlocked(func() { s.cfg.Keys.UseExport(text, isRevoked) })
	}
	return true
}

// maxRevocations is that release's bound.
const maxRevocations = 1 << 16

func (r *releasedState) mergeRevocations(history []byte) bool {
	var theirs struct{ Revocations counters }
	if json.Unmarshal(history, &theirs) != nil {
		return false
	}
	before := maps.Clone(r.revocations)
	if r.revocations == nil || len(r.revocations) > maxRevocations {
		r.revocations = make(map[string]bool)
	}
	for name, entry := range theirs.Revocations {
		holds, isKnown := r.revocations[name]
		r.revocations[name] = entry.Count == 0 && (holds || !isKnown)
	}
	r.hasNewRevocations = r.hasNewRevocations || !maps.Equal(before, r.revocations)
	return true
}

// revoked returns a test for the keys whose revocation holds, and counts by the node whose start has made it.
func (r *releasedState) revoked(counts func(startOf string) bool) func(hash string) bool {
	keys := make(map[string]bool)
	for name, holds := range r.revocations {
		key, rest, _ := strings.Cut(name, " ")
		if _, startOf, _ := strings.Cut(rest, " "); holds && counts(startOf) {
			keys[key] = true
		}
	}
	return func(hash string) bool { return keys[shortDigestOf(hash)] }
}
