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
	"kvca/internal/seal"
	"kvca/state"
)

// Config describes this node.
type Config struct {
	// Node is its name. Boot distinguishes its runs, and is its start in Unix nanoseconds.
	Node string
	Boot uint64
	// Secret encrypts the histories. It must be the same on all nodes, and unknown to event agents.
	Secret []byte
	// Learns says that the node takes its settings from its cluster.
	Learns bool
	// Apply makes a document the node's settings. It is called on Run's goroutine, whenever the
	// document or its source changes. An error shows in State, and the document is still passed on.
	Apply func(source string, text []byte) error
	Keys  Keys
}

// Keys is the node's keyring. The offers say which nodes take part in it.
type Keys interface {
	// Shares reports whether this node takes part, and SetPeerShares records the same for a peer.
	Shares() bool
	SetPeerShares(p *cluster.Peer, shares bool)
}

// Service is safe for concurrent use.
type Service struct {
	cfg          Config
	sealer       seal.Sealer
	host         *cluster.Host
	peerOf       func(*cluster.Peer) *peerState
	wake         chan struct{}
	keysRequired atomic.Bool

	mu            sync.Mutex // guards what follows, and each peerState
	settings      settingsState
	engines       []string // candidate.engines
	isDeciding    bool     // StartDeciding was called
	announcesKeys bool     // offer.KeysRequired
	offer         []byte   // as it is sent
	// events counts what may change a decision. handled is that count when Run last had nothing
	// left to do.
	events, handled uint64
}

type peerState struct {
	*cluster.Peer
	offer      *offer // nil while there is no link
	awaitsMore bool   // its link has come up, and its offer has not come yet
	isOffered  bool   // it has this node's current offer
	withheld   blob   // the history that it has failed to send over this link
}

// report returns the peer's report on the settings. It needs a peer that has made an offer.
func (p *peerState) report() report { return p.offer.Reports[0] }

// settingsState is what a node has of the settings.
type settingsState struct {
	record
	downloads
	own        *candidate // nil if its flags and files have none
	hasDecided bool       // the rule has been applied since StartDeciding

	// openEdits has since when the source has known each of them.
	openEdits map[openEdit]time.Time

	sealedHistory document // as peers fetch it

	applied appliedDocument
	err     error // of Apply
	// orphaned is since when no linked source has had the document in effect. It is zero while one
	// does.
	orphaned time.Time
}

// appliedDocument is what was last passed to Config.Apply, or would have been on a node that
// learns.
type appliedDocument struct{ digest, source string }

// New returns a service that offers nothing of its own until SetOwn and StartDeciding are called.
func New(cfg Config) *Service {
	s := &Service{cfg: cfg, sealer: seal.New(cfg.Secret), wake: make(chan struct{}, 1)}
	s.settings.history, s.settings.downloads = newHistory(), downloads{merged: make(map[string]bool)}
	return s
}

// Register implements [cluster.Service].
func (s *Service) Register(host *cluster.Host) cluster.Hooks {
	s.host = host
	s.updateOffer()
	s.peerOf = cluster.PeerState(host, func(p *cluster.Peer) *peerState { return &peerState{Peer: p} })
	return cluster.Hooks{
		Kinds:  []byte{wire.SettingsOffer, wire.SettingsWant, wire.SettingsPart},
		Handle: s.handle, LinkUp: s.linkUp, LinkDown: s.linkDown, Resync: s.resync,
	}
}

// Own is a document that this node has from its own flags and files.
type Own struct {
	// Text is nil for none.
	Text       []byte
	Precedence Precedence
	// IsBlank says that the document sets nothing.
	IsBlank bool
	// IsPartial says that the node learns most of its rules. Listing an engine of the cluster does
	// not make it a source then.
	IsPartial bool
}

// SetOwn sets this node's own document, and keeps its text. It returns an error for a document of
// over 16 MiB.
func (s *Service) SetOwn(own Own) error {
	if len(own.Text) > maxBytes {
		return fmt.Errorf("they have %d bytes, and at most %d pass between nodes", len(own.Text), maxBytes)
	}
	var next *candidate
	if own.Text != nil {
		next = &candidate{
			document: newDocument(own.Text), node: s.cfg.Node, boot: s.cfg.Boot, precedence: own.Precedence, isBlank: own.IsBlank, isPartial: own.IsPartial,
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.settings.own = next
	if !s.isDeciding {
		s.updateOffer() // the first link must find it
	}
	s.noteEvent()
	return nil
}

// SetEngines names what this node's own flags and files list: the IDs of backends, and the sources
// of discovery.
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

// StartDeciding lets the node apply the rule to its own documents. Call it once the node has heard
// from its peers, or has waited for them. Before that it would treat a live source as gone.
func (s *Service) StartDeciding() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.isDeciding = true
	s.noteEvent()
}

// TellKeysRequired tells all peers, from here on, that this node's backends are for clients with
// API keys.
func (s *Service) TellKeysRequired() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.announcesKeys {
		s.announcesKeys = true
		s.updateOffer()
	}
}

// KeysRequired reports whether any peer has reported that since this node started.
func (s *Service) KeysRequired() bool { return s.keysRequired.Load() }

// Reapply passes a document that Apply has rejected to it again. It may fit the node's own settings
// after a reload.
func (s *Service) Reapply() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.settings.err != nil {
		s.settings.applied.digest = ""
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

// followOffers takes a step, and reports whether nothing is left to do.
func (s *Service) followOffers() (isDone bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	events := s.events
	if isDone = s.mergeHistories() && s.adoptBest(); isDone {
		s.decide()
	}
	s.updateOffer()
	s.applyInForce()
	s.updateOffer()
	if isDone {
		s.handled = events
	}
	return isDone && len(s.settings.openEdits) == 0
}

// adoptBest takes the best of the peers' decisions, and reports whether the node has it. s.mu is
// held.
func (s *Service) adoptBest() (isDone bool) {
	k := &s.settings
	best := k.inForce
	var holder *peerState
	for peer := range s.offeringPeers() {
		theirs := peer.report().InForce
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
	return holder == nil || s.adopt(best, holder)
}

// adopt takes a peer's decision once the node has its document, and reports whether it has. s.mu is
// held.
func (s *Service) adopt(theirs *decision, holder *peerState) (isDone bool) {
	k, next := &s.settings, *theirs
	doc := k.fetchDocument(theirs.blob, holder, k.document, documentOf(k.own))
	if doc == nil {
		return false
	}
	if k.inForce != nil && k.inForce.Lineage == next.Lineage {
		next.Support = max(next.Support, k.inForce.Support)
	}
	k.inForce = &next
	k.document = doc
	return true
}

// decide applies the rule to this node's document. s.mu is held.
func (s *Service) decide() {
	if !s.isDeciding {
		return
	}
	k := &s.settings
	if k.own != nil {
		k.own.engines = s.engines
		k.consider(k.own, s.reach())
	}
	k.hasDecided = true
	k.current = nil
	if k.inForce == nil {
		return
	}
	s.passOverOthers()
	switch {
	case k.inForce.Source == s.cfg.Node:
	case s.cfg.Learns:
		k.inForce.Support = byLearner
	default:
		k.inForce.Support = max(k.inForce.Support, byPeer)
	}
}

// editGrace is how long the source leaves another node's edit open. An operator edits both files,
// and the source reads its own up to 2.2 s later. If it dies before that, the other node's edit is
// put in effect.
const editGrace = 3 * time.Second

// openEdit is an edit of another node's document.
type openEdit struct {
	node  string
	count uint64 // in history.Edits
}

// passOverOthers passes over the other nodes' documents if this node is the source. That proves
// that the source has outlived them. s.mu is held.
func (s *Service) passOverOthers() {
	k := &s.settings
	before := k.openEdits
	k.openEdits = make(map[openEdit]time.Time)
	if k.inForce.Source != s.cfg.Node || !s.isLiveSource(s.cfg.Node) {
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
func (s *Service) reach() reach {
	d := s.settings.inForce
	if d == nil || s.seesSource() {
		return followedIsLive
	}
	for peer := range s.offeringPeers() {
		if r := peer.report(); r.SeesSource && r.InForce != nil && r.InForce.Source == d.Source {
			return followedIsLive
		}
	}
	if _, isLive := s.liveHolder(); isLive {
		return twinIsLive
	}
	return noneIsLive
}

// seesSource reports whether the source of the decision in effect is this node or a linked one, and
// has a document. s.mu is held.
func (s *Service) seesSource() bool {
	d := s.settings.inForce
	if d == nil {
		return false
	}
	if p := s.peerOf(s.host.Peer(d.Source)); p != nil && (p.awaitsMore && p.Linked() || p.offer != nil && p.report().IsUndecided) {
		return true
	}
	return s.isLiveSource(d.Source)
}

// applyInForce passes the document in effect to Config.Apply if it has changed. s.mu is held, and
// released during that call.
func (s *Service) applyInForce() {
	k := &s.settings
	if k.inForce == nil {
		return
	}
	holder, isLive := s.liveHolder()
	if isLive {
		k.orphaned = time.Time{}
	} else if k.orphaned.IsZero() {
		k.orphaned = time.Now()
	}
	next := appliedDocument{digest: k.inForce.Digest, source: holder}
	if next == k.applied {
		return
	}
	k.applied = next
	if !s.cfg.Learns {
		return
	}
	text := k.document.text
	s.mu.Unlock() // Apply may take half a second, and the links' readers must not wait for it
	err := s.cfg.Apply(holder, text)
	s.mu.Lock()
	k.err = err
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

// updateOffer notifies the peers of what has changed. s.mu is held.
func (s *Service) updateOffer() {
	o := offer{SharesKeys: s.cfg.Keys.Shares(), KeysRequired: s.announcesKeys, Reports: [1]report{s.ownReport()}}
	text, _ := json.Marshal(o) // texts and numbers: can't fail
	if string(text) == string(s.offer) {
		return
	}
	s.offer = text
	for _, p := range s.host.Peers() {
		s.sendOffer(p)
	}
}

// ownReport also seals the history, so that a decision never reaches a peer before the history that
// comes with it. s.mu is held.
func (s *Service) ownReport() report {
	s.sealHistory()
	k := &s.settings
	r := report{
		InForce: k.inForce, History: k.sealedHistory.blob, IsUndecided: k.own != nil && !k.hasDecided,
		SeesSource: s.seesSource(),
	}
	if own, isSource := s.ownSource(); isSource {
		r.Own = own.digest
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
	peer.withheld = blob{}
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
	s.cfg.Keys.SetPeerShares(from, o.SharesKeys)
	s.mu.Lock()
	defer s.mu.Unlock()
	peer := s.peerOf(from)
	peer.offer = o
	peer.awaitsMore = false
	s.noteEvent()
	return true
}
