package settingsync

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"iter"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"kvca/cluster"
	"kvca/cluster/link"
	"kvca/cluster/wire"
	"kvca/proxy/tenant"
	"kvca/state"
)

// Config describes this node.
type Config struct {
	// Node is its name. Boot tells its runs apart, and is its start in Unix nanoseconds.
	Node string
	Boot uint64
	// Secret encrypts the tenants and the histories. It must be the same on all nodes, and unknown to event agents.
	Secret []byte
	// Learns says which kinds of document the node takes from its cluster.
	Learns [kinds]bool
	// Apply puts such a document in force. It is called on Run's goroutine, whenever the document or its source changes. Tenants come
	// without the revoked keys. An error shows in State, and the document is handed on all the same.
	Apply func(kind Kind, source string, text []byte) error
	// Revoke names those keys of the node's own tenants that its cluster has revoked, as tenant.ExportedKeys does. It is called on Run's
	// goroutine whenever they change, and may be nil.
	Revoke func(hashes []string)
}

// Service is safe for concurrent use.
type Service struct {
	cfg          Config
	sealer       sealer
	host         *cluster.Host
	peerOf       func(*cluster.Peer) *peerState
	wake         chan struct{}
	keysRequired atomic.Bool

	mu         sync.Mutex // guards what follows, and each peerState
	kinds      [kinds]kindState
	engines    []string // candidate.engines
	ownRevoked keySet   // as last passed to Config.Revoke
	isDeciding bool     // StartDeciding was called
	tellsKeys  bool     // offer.KeysRequired
	offer      []byte   // as it is sent
	// events counts what may change a decision. handled is that count when Run last had nothing left to do.
	events, handled uint64
}

type peerState struct {
	*cluster.Peer
	offer      *offer      // nil while there is no link
	awaitsMore bool        // its link has come up, and its offer has not come yet
	isOffered  bool        // it has this node's current offer
	withheld   [kinds]blob // the history that it has failed to send over this link
}

// report needs a peer that has made an offer.
func (p *peerState) report(kind Kind) report { return p.offer.Reports[kind] }

// kindState is what a node has of one kind of document.
type kindState struct {
	record
	own        *candidate // nil if its flags and files have none
	file       string     // Own.File
	hasDecided bool       // the rule has been applied since StartDeciding

	// openEdits has since when the source has known each of them.
	openEdits map[openEdit]time.Time

	download      *download       // nil unless it fetches a text
	sealedHistory document        // as peers fetch it
	merged        map[string]bool // the digests of histories that add nothing

	applied appliedDocument
	err     error // of Apply
	// orphaned is since when no linked source has had the document in force. It is zero while one does.
	orphaned time.Time
}

// appliedDocument is what was last passed to Config.Apply, or would have been on a node that learns.
type appliedDocument struct {
	digest, source string
	revoked        keySet   // of the document's keys
	revokedLabels  []string // for Conflict.RevokedKeys
}

// New returns a service that offers nothing of its own until SetOwn and StartDeciding are called.
func New(cfg Config) *Service {
	s := &Service{cfg: cfg, sealer: newSealer(cfg.Secret), wake: make(chan struct{}, 1), offer: []byte(`{"reports":[{},{}]}`)}
	for i := range s.kinds {
		s.kinds[i].history = newHistory()
		s.kinds[i].merged = make(map[string]bool)
	}
	return s
}

// Register implements [cluster.Service].
func (s *Service) Register(host *cluster.Host) cluster.Hooks {
	s.host = host
	s.peerOf = cluster.PeerState(host, func(p *cluster.Peer) *peerState { return &peerState{Peer: p} })
	return cluster.Hooks{
		Kinds:  []byte{wire.SettingsOffer, wire.SettingsWant, wire.SettingsPart},
		Handle: s.handle, LinkUp: s.linkUp, LinkDown: s.linkDown, Resync: s.resync,
	}
}

// Own is a document that this node has from its own flags and files.
type Own struct {
	// Text is nil for none. That of tenants is from tenant.Directory.Export.
	Text       []byte
	Precedence Precedence
	// IsBlank says that the document sets nothing.
	IsBlank bool
	// IsPartial says that the node learns most of its rules. Listing an engine of the cluster does not make it a source then.
	IsPartial bool
	// File is the path that an operator would edit, for the status of all nodes. It may be "".
	File string
}

// SetOwn sets this node's own document, and keeps its text. It does nothing for tenants unless the links are secure. It returns an error
// for a document of over 16 MiB.
func (s *Service) SetOwn(kind Kind, own Own) error {
	if kind == Tenants && !s.host.HasSecureLinks() {
		return nil
	}
	text := own.Text
	if kind == Tenants && text != nil {
		text = s.sealer.seal(text)
	}
	if len(text) > maxBytes {
		return fmt.Errorf("they have %d bytes, and at most %d pass between nodes", len(text), maxBytes)
	}
	var next *candidate
	if text != nil {
		doc := &document{blob: blobOf(text), text: text, keys: s.keysOf(kind, own.Text)}
		next = &candidate{
			document: doc, node: s.cfg.Node, boot: s.cfg.Boot, precedence: own.Precedence, isBlank: own.IsBlank, isPartial: own.IsPartial, stamp: time.Now().UnixMilli(),
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	k := &s.kinds[kind]
	if next == nil && k.own == nil {
		return nil
	}
	if next != nil && k.own != nil {
		next.followEdit(k.own)
	}
	k.own = next
	k.file = own.File[max(len(own.File)-maxFileBytes, 0):]
	if !s.isDeciding {
		s.updateOffer() // the first link must find it
	}
	s.noteEvent()
	return nil
}

// SetEngines names what this node's own flags and files list: the IDs of backends, and the sources of discovery.
func (s *Service) SetEngines(names []string) {
	engines := make([]string, len(names))
	for i, name := range names {
		engines[i] = shortDigestOf(name)
	}
	slices.Sort(engines)
	s.mu.Lock()
	defer s.mu.Unlock()
	if !slices.Equal(engines, s.engines) {
		s.engines = engines
		s.noteEvent()
	}
}

// StartDeciding lets the node apply the rule to its own documents. Call it once the node has heard its peers, or has waited for them.
// Before that it would take a live source for gone.
func (s *Service) StartDeciding() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.isDeciding = true
	s.noteEvent()
}

// TellKeysRequired tells all peers, from here on, that this node's backends are for clients with API keys.
func (s *Service) TellKeysRequired() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.tellsKeys {
		s.tellsKeys = true
		s.updateOffer()
	}
}

// KeysRequired reports whether any peer has told that since this node started.
func (s *Service) KeysRequired() bool { return s.keysRequired.Load() }

// Reapply passes the documents that Apply has refused to it again. They may fit the node's own settings after a reload.
func (s *Service) Reapply() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for i := range s.kinds {
		if k := &s.kinds[i]; k.err != nil {
			k.applied.digest = ""
		}
	}
	s.noteEvent()
}

// noteEvent wakes Run. s.mu is held.
func (s *Service) noteEvent() {
	s.events++
	state.Wake(s.wake)
}

// Run follows the peers' offers and this node's own documents until ctx ends.
func (s *Service) Run(ctx context.Context) {
	for {
		var retry <-chan time.Time
		if !s.followOffers() {
			retry = time.After(retryEvery)
		}
		select {
		case <-ctx.Done():
			return
		case <-s.wake:
		case <-retry:
		}
	}
}

// followOffers takes a step for each kind of document, and reports whether nothing is left to do.
func (s *Service) followOffers() (isDone bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	events := s.events
	isDone = true
	// Tenants come last. Until a node has them it serves no client of a cluster with keys, so none is served by half of its rules.
	for _, kind := range []Kind{Settings, Tenants} {
		if s.mergeHistories(kind) && s.adoptBest(kind) {
			s.decide(kind)
		} else {
			isDone = false
		}
		s.updateOffer()
		s.applyInForce(kind)
	}
	s.revokeOwnKeys()
	if isDone {
		s.handled = events
	}
	return isDone && len(s.kinds[Settings].openEdits)+len(s.kinds[Tenants].openEdits) == 0
}

// adoptBest takes the best of the peers' decisions, and reports whether the node has it. s.mu is held.
func (s *Service) adoptBest(kind Kind) (isDone bool) {
	k := &s.kinds[kind]
	best := k.inForce
	var holder *peerState
	for peer := range s.offeringPeers() {
		theirs := peer.report(kind).InForce
		if theirs == nil {
			continue
		}
		if k.inForce != nil && theirs.Lineage == k.inForce.Lineage {
			k.inForce.Support = max(k.inForce.Support, theirs.Support)
		}
		if best == nil || theirs.isBetter(best, k.history) {
			best, holder = theirs, peer
		}
	}
	return holder == nil || s.adopt(kind, best, holder)
}

// adopt takes a peer's decision once the node has its document, and reports whether it has. s.mu is held.
func (s *Service) adopt(kind Kind, theirs *decision, holder *peerState) (isDone bool) {
	doc := s.fetchDocument(kind, theirs.blob, holder)
	if doc == nil {
		return false
	}
	k, next := &s.kinds[kind], *theirs
	if k.inForce != nil && k.inForce.Lineage == next.Lineage {
		next.Support = max(next.Support, k.inForce.Support)
	}
	k.inForce = &next
	k.document = doc
	return true
}

// decide applies the rule to this node's document. s.mu is held.
func (s *Service) decide(kind Kind) {
	if !s.isDeciding {
		return
	}
	k := &s.kinds[kind]
	if k.own != nil {
		k.own.engines = s.engines
		k.consider(k.own, s.reach(kind))
	}
	k.hasDecided = true
	k.download = nil
	if k.inForce == nil {
		return
	}
	s.passOverOthers(kind)
	switch {
	case k.inForce.Source == s.cfg.Node:
	case s.cfg.Learns[kind]:
		k.inForce.Support = byLearner
	default:
		k.inForce.Support = max(k.inForce.Support, byPeer)
	}
}

// editGrace is how long the source leaves another node's edit open. An operator edits both files, and the source reads its own up to
// 2.2 s later. If it dies before that, the other node's edit is put in force.
const editGrace = 3 * time.Second

// openEdit is an edit of another node's document.
type openEdit struct {
	node  string
	count uint64 // in history.Edits
}

// passOverOthers passes over the other nodes' documents if this node is the source. That proves that the source has outlived them.
// s.mu is held.
func (s *Service) passOverOthers(kind Kind) {
	k := &s.kinds[kind]
	before := k.openEdits
	k.openEdits = make(map[openEdit]time.Time)
	if live, isLive := s.sourceNamed(kind, k.inForce.Source); !isLive || live.Node != s.cfg.Node {
		return
	}
	for _, node := range slices.Sorted(maps.Keys(k.history.Files)) {
		edit := openEdit{node, k.history.Edits[node].Count}
		if since := cmp.Or(before[edit], time.Now()); k.history.hasOpenEdit(node) && time.Since(since) < editGrace {
			k.openEdits[edit] = since
		} else {
			k.history.passOver(node, k.inForce.Digest)
		}
	}
}

// reach also counts the followed source as live if only a peer has a link to it. s.mu is held.
func (s *Service) reach(kind Kind) reach {
	d := s.kinds[kind].inForce
	if d == nil || s.seesSource(kind) {
		return followedIsLive
	}
	for peer := range s.offeringPeers() {
		if r := peer.report(kind); r.SeesSource && r.InForce != nil && r.InForce.Source == d.Source {
			return followedIsLive
		}
	}
	if _, isLive := s.liveHolder(kind); isLive {
		return twinIsLive
	}
	return noneIsLive
}

// seesSource reports whether the source of the decision in force is this node or a linked one, and has a document. s.mu is held.
func (s *Service) seesSource(kind Kind) bool {
	d := s.kinds[kind].inForce
	if d == nil {
		return false
	}
	if p := s.peerOf(s.host.Peer(d.Source)); p != nil && (p.awaitsMore && p.Linked() || p.offer != nil && p.report(kind).IsUndecided) {
		return true
	}
	_, isLive := s.sourceNamed(kind, d.Source)
	return isLive
}

// applyInForce passes the document in force to Config.Apply if it has changed. s.mu is held, and released during that call.
func (s *Service) applyInForce(kind Kind) {
	k := &s.kinds[kind]
	if k.inForce == nil {
		return
	}
	holder, isLive := s.liveHolder(kind)
	if isLive {
		k.orphaned = time.Time{}
	} else if k.orphaned.IsZero() {
		k.orphaned = time.Now()
	}
	next := appliedDocument{digest: k.inForce.Digest, source: holder, revoked: k.history.revokedAmong(k.document.keys)}
	if next.digest == k.applied.digest && next.source == k.applied.source && maps.Equal(next.revoked, k.applied.revoked) {
		return
	}
	next.revokedLabels = s.labelKeys(k.document, next.revoked)
	k.applied = next
	if !s.cfg.Learns[kind] {
		return
	}
	text := k.document.text
	s.mu.Unlock() // Apply may take half a second, and the links' readers must not wait for it
	err := s.apply(kind, next, text)
	s.mu.Lock()
	k.err = err
}

// revokeOwnKeys calls Config.Revoke if its keys have changed. s.mu is held, and released during that call.
func (s *Service) revokeOwnKeys() {
	k := &s.kinds[Tenants]
	var revoked keySet
	if _, isSource := s.ownSource(Tenants); isSource {
		revoked = k.revokedAtSource(k.own)
	}
	if s.cfg.Revoke == nil || maps.Equal(revoked, s.ownRevoked) {
		return
	}
	s.ownRevoked = revoked
	var hashes []string
	if len(revoked) > 0 {
		hashes = s.hashesOf(k.own.document, revoked)
	}
	s.mu.Unlock()
	defer s.mu.Lock()
	s.cfg.Revoke(hashes)
}

func (s *Service) apply(kind Kind, d appliedDocument, text []byte) error {
	text, err := s.open(kind, text)
	if err != nil {
		return err
	}
	if len(d.revoked) > 0 {
		text = tenant.ExportWithout(text, func(key string) bool { return d.revoked[shortDigestOf(key)] })
	}
	return s.cfg.Apply(kind, d.source, text)
}

// open returns a document as its source has given it to SetOwn.
func (s *Service) open(kind Kind, text []byte) ([]byte, error) {
	if kind == Tenants {
		return s.sealer.open(text)
	}
	return text, nil
}

// anonymousKey stands in a keySet for the access without a key.
var anonymousKey = shortDigestOf(tenant.AnonymousKey)

func (s *Service) keysOf(kind Kind, plain []byte) keySet {
	keys := keySet{}
	if kind == Tenants {
		for _, key := range tenant.ExportedKeys(plain) {
			keys[shortDigestOf(key)] = true
		}
	}
	return keys
}

// labelKeys returns the first four digits of the hashes of some keys of the tenants. They find a key in its file, and tell too little to guess it.
func (s *Service) labelKeys(tenants *document, keys keySet) (labels []string) {
	for _, hash := range s.hashesOf(tenants, keys) {
		labels = append(labels, hash[:min(len(hash), len("sha256:")+4)])
	}
	return labels
}

// hashesOf returns some keys of the tenants as tenant.ExportedKeys names them.
func (s *Service) hashesOf(tenants *document, keys keySet) []string {
	if len(keys) == 0 {
		return nil
	}
	plain, _ := s.open(Tenants, tenants.text) // a document that has keys was opened before
	return slices.DeleteFunc(tenant.ExportedKeys(plain), func(hash string) bool { return !keys[shortDigestOf(hash)] })
}

// offeringPeers yields the peers that have made an offer, by name. s.mu is held.
func (s *Service) offeringPeers() iter.Seq[*peerState] {
	return func(yield func(*peerState) bool) {
		for _, p := range s.host.Peers() {
			if peer := s.peerOf(p); peer.offer != nil && !yield(peer) {
				return
			}
		}
	}
}

// updateOffer tells the peers of what has changed. s.mu is held.
func (s *Service) updateOffer() {
	o := offer{Settings: s.versionOf(Settings), Tenants: s.versionOf(Tenants), KeysRequired: s.tellsKeys}
	o.Reports = [kinds]report{s.ownReport(Settings), s.ownReport(Tenants)}
	text, _ := json.Marshal(o) // texts and numbers: can't fail
	if string(text) == string(s.offer) {
		return
	}
	s.offer = text
	for _, p := range s.host.Peers() {
		s.sendOffer(p)
	}
}

// ownReport also seals the history, so that a decision never reaches a peer before the revocations that come with it. s.mu is held.
func (s *Service) ownReport(kind Kind) report {
	s.sealHistory(kind)
	k := &s.kinds[kind]
	r := report{
		InForce: k.inForce, History: k.sealedHistory.blob, IsUndecided: k.own != nil && !k.hasDecided,
		SeesSource: s.seesSource(kind), Learns: s.cfg.Learns[kind] && k.own == nil,
	}
	if own, isSource := s.ownSource(kind); isSource {
		r.Own = own.digest
		r.File = own.File
	}
	return r
}

// sendOffer leaves a frame that can't be sent to resync. s.mu is held.
func (s *Service) sendOffer(p *cluster.Peer) {
	s.peerOf(p).isOffered = p.Send(link.Deltas, wire.SettingsOffer, s.offer)
}

func (s *Service) resync(p *cluster.Peer, _ bool, _ time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.peerOf(p).isOffered {
		s.sendOffer(p)
	}
}

func (s *Service) linkUp(p *cluster.Peer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.peerOf(p).awaitsMore = true
}

func (s *Service) linkDown(p *cluster.Peer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	peer := s.peerOf(p)
	peer.offer = nil
	peer.isOffered = false
	peer.withheld = [kinds]blob{}
	s.noteEvent()
}

func (s *Service) handle(from *cluster.Peer, frame byte, body []byte) {
	ok := false
	if frame == wire.SettingsOffer {
		ok = s.handleOffer(from, body)
	} else if at, rest, isRead := readPosition(body); isRead && frame == wire.SettingsWant {
		ok = s.handleWant(from, at)
	} else if isRead {
		ok = s.handlePart(from, at, rest)
	}
	if !ok {
		from.Malformed(frame)
	}
}

func (s *Service) handleOffer(from *cluster.Peer, body []byte) (ok bool) {
	o := readOffer(body)
	if o == nil {
		return false
	}
	if o.KeysRequired {
		s.keysRequired.Store(true)
	}
	if !s.host.HasSecureLinks() { // anyone could have sent tenants
		o.Reports[Tenants] = report{}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	peer := s.peerOf(from)
	peer.offer = o
	peer.awaitsMore = false
	s.noteEvent()
	return true
}
