// Package settingsync is the cluster's service that passes settings and tenants to the nodes that learn them.
//
// Both are documents whose content the package does not read. Each node offers its peers the digests of those that it has. A node that
// learns picks the best offer (choice.go), fetches the document in parts (frames.go), puts it in force, and offers it in turn.
//
// Say gw-1 and gw-2 have the files, and gw-3 has only --join:
//
//   - gw-3 follows gw-1, which has run longest. An edit on gw-2 alone changes nothing at gw-3.
//   - gw-1 stops, and gw-3 follows gw-2. gw-2 stops too, and gw-3 keeps its copy.
//   - A new gw-4 takes that copy from gw-3. If nodes have different copies, as after a partition, all take the latest.
//   - gw-1 starts without a keys file. It offers no tenants, so the copies stay in force.
package settingsync

import (
	"context"
	"encoding/json"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"kvca/cluster"
	"kvca/cluster/link"
	"kvca/cluster/wire"
	"kvca/state"
)

// retryEvery is how long a node waits for a part before it asks again. A full lane drops frames.
const retryEvery = time.Second

// Config describes this node.
type Config struct {
	// Node is its name, and Boot its start in Unix nanoseconds.
	Node string
	Boot uint64
	// Secret encrypts the tenants. It must be the same on all nodes, and unknown to event agents.
	Secret []byte
	// Apply puts a document in force. It is nil for a node that learns nothing. It is called on Run's goroutine, whenever the document or
	// its source changes. An error shows in State, and the document is handed on all the same.
	Apply func(kind Kind, source string, text []byte) error
}

// Service is safe for concurrent use.
type Service struct {
	cfg          Config
	sealer       sealer
	host         *cluster.Host
	peerOf       func(*cluster.Peer) *peerState
	wake         chan struct{}
	keysRequired atomic.Bool

	mu        sync.Mutex // guards what follows, and each peerState
	documents [kinds]documentState
	tellsKeys bool   // offer.KeysRequired
	offer     []byte // as it is sent
	// events counts what may change a choice. handled is that count when Run last had nothing left to do.
	events, handled uint64
}

type peerState struct {
	offer      *offer // nil while there is no link
	awaitsMore bool   // its link has come up, and its offer has not come yet
	isOffered  bool   // it has this node's current offer
}

// document is immutable.
type document struct {
	version
	text []byte
}

// documentState is what a node has of one kind.
type documentState struct {
	own      *document // from its flags and files
	held     *document // what it offers
	download *download // nil unless it fetches a better one
	err      error     // of Apply
	isStale  bool      // Reapply was called
	// orphaned is since when no source has offered held. It is zero while one does.
	orphaned time.Time
}

type download struct {
	version
	from    *cluster.Peer
	text    []byte // as far as it has come
	askedAt time.Time
}

// New returns a service that offers nothing until SetOwn is called.
func New(cfg Config) *Service {
	return &Service{cfg: cfg, sealer: newSealer(cfg.Secret), wake: make(chan struct{}, 1), offer: []byte("{}")}
}

// Register implements [cluster.Service].
func (s *Service) Register(host *cluster.Host) cluster.Hooks {
	s.host = host
	s.peerOf = cluster.PeerState(host, func(*cluster.Peer) *peerState { return new(peerState) })
	return cluster.Hooks{
		Extensions: link.SharedSettings, Kinds: []byte{wire.SettingsOffer, wire.SettingsWant, wire.SettingsPart},
		Handle: s.handle, LinkUp: s.linkUp, LinkDown: s.linkDown, Resync: s.resync,
	}
}

// SetOwn sets the document that this node has from its own flags and files, or nil for none. It keeps text. It does nothing for tenants
// unless the links are secure. It returns an error for a document of over 16 MiB.
func (s *Service) SetOwn(kind Kind, rank Rank, text []byte) error {
	if kind == Tenants && !s.host.HasSecureLinks() {
		return nil
	}
	if kind == Tenants && text != nil {
		text = s.sealer.seal(text)
	}
	if len(text) > maxBytes {
		return fmt.Errorf("they have %d bytes, and at most %d pass between nodes", len(text), maxBytes)
	}
	var own *document
	if text != nil {
		own = &document{text: text, version: version{
			Digest: digestOf(text), Bytes: len(text), Source: s.cfg.Node, Boot: s.cfg.Boot, Rank: rank, Stamp: time.Now().UnixMilli(), IsOriginal: true,
		}}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	d := &s.documents[kind]
	if own != nil && d.own != nil && own.Digest == d.own.Digest {
		own.Stamp = d.own.Stamp
	}
	d.own = own
	if s.cfg.Apply == nil {
		d.held = own
		s.updateOffer()
	}
	s.noteEvent()
	return nil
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
	for i := range s.documents {
		s.documents[i].isStale = s.documents[i].err != nil
	}
	s.noteEvent()
}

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
	d := &s.documents[kind]
	if d.held == nil || d.held.IsOriginal {
		return State{}
	}
	return State{Source: d.held.Source, Err: d.err, Orphaned: d.orphaned}
}

// IsCurrent reports whether every linked peer has made its offer, and the best documents have been passed to Config.Apply.
func (s *Service) IsCurrent() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, p := range s.host.Peers() {
		// A peer's backends may have come over a link that broke before its offer came.
		if s.peerOf(p).awaitsMore && (p.Linked() || s.documents[Settings].held == nil) {
			return false
		}
	}
	return s.cfg.Apply == nil || s.handled == s.events
}

// noteEvent wakes Run. s.mu is held.
func (s *Service) noteEvent() {
	s.events++
	state.Wake(s.wake)
}

// Run follows the peers' offers until ctx ends. It returns at once for a node that learns nothing.
func (s *Service) Run(ctx context.Context) {
	for s.cfg.Apply != nil {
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

// followOffers takes a step towards the best document of each kind, and reports whether both are in force.
func (s *Service) followOffers() (isDone bool) {
	s.mu.Lock()
	events := s.events
	s.mu.Unlock()
	// Tenants come last. Until a node has them it serves no client of a cluster with keys, so none is served by half of its rules.
	isDone = s.follow(Settings)
	isDone = s.follow(Tenants) && isDone
	if isDone {
		s.mu.Lock()
		s.handled = events
		s.mu.Unlock()
	}
	return isDone
}

// follow reports whether the best document of a kind is in force.
func (s *Service) follow(kind Kind) (isDone bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	d := &s.documents[kind]
	best, from := s.choose(kind)
	if best == nil {
		d.download = nil
		return true
	}
	text := s.fetch(kind, best, from)
	if text == nil {
		return false
	}
	next := &document{text: text, version: *best}
	isNew := d.held == nil || d.held.Digest != best.Digest || d.held.Source != best.Source || d.isStale
	if d.held != nil {
		next.version = best.after(&d.held.version)
	}
	next.IsOriginal = best.IsOriginal && from == nil
	if isNew {
		d.isStale = false
		s.mu.Unlock() // Apply may take half a second, and the links' readers must not wait for it
		err := s.apply(kind, next)
		s.mu.Lock()
		d.err = err
	}
	d.held = next
	if best.IsOriginal {
		d.orphaned = time.Time{}
	} else if d.orphaned.IsZero() {
		d.orphaned = time.Now()
	}
	s.updateOffer()
	return true
}

func (s *Service) apply(kind Kind, d *document) (err error) {
	text := d.text
	if kind == Tenants {
		if text, err = s.sealer.open(text); err != nil {
			return err
		}
	}
	return s.cfg.Apply(kind, d.Source, text)
}

// choose returns the best version of a kind, or nil if there is none. from is the peer that offers it, or nil for this node. s.mu is held.
func (s *Service) choose(kind Kind) (best *version, from *cluster.Peer) {
	d := &s.documents[kind]
	if d.held != nil {
		kept := d.held.version
		kept.IsOriginal = false
		best = &kept
	}
	if d.own != nil && (best == nil || d.own.isBetter(best)) {
		best = &d.own.version
	}
	for _, p := range s.host.Peers() {
		if o := s.peerOf(p).offer; o != nil {
			if v := o.version(kind); v != nil && (best == nil || v.isBetter(best)) {
				best, from = v, p
			}
		}
	}
	return best, from
}

// fetch returns a version's document. Until the node has all of it, fetch asks a peer for the rest and returns nil. s.mu is held.
func (s *Service) fetch(kind Kind, v *version, from *cluster.Peer) []byte {
	d := &s.documents[kind]
	for _, known := range []*document{d.held, d.own} {
		if known != nil && known.Digest == v.Digest {
			d.download = nil
			return known.text
		}
	}
	if d.download == nil || d.download.Digest != v.Digest || d.download.Bytes != v.Bytes {
		d.download = &download{version: *v}
	}
	load := d.download
	if len(load.text) == load.Bytes {
		if digestOf(load.text) == load.Digest {
			d.download = nil
			return load.text
		}
		load.from.Malformed(wire.SettingsPart)
		load.text = nil
	}
	if load.from != from || time.Since(load.askedAt) >= retryEvery {
		load.from = from
		load.askForRest(kind)
	}
	return nil
}

func (d *download) askForRest(kind Kind) {
	d.askedAt = time.Now()
	d.from.Send(link.Deltas, wire.SettingsWant, position{kind, d.Digest, len(d.text)}.encode())
}

// updateOffer tells the peers of what has changed. s.mu is held.
func (s *Service) updateOffer() {
	o := offer{KeysRequired: s.tellsKeys}
	if held := s.documents[Settings].held; held != nil {
		o.Settings = &held.version
	}
	if held := s.documents[Tenants].held; held != nil {
		o.Tenants = &held.version
	}
	text, _ := json.Marshal(o) // texts and numbers: can't fail
	if string(text) == string(s.offer) {
		return
	}
	s.offer = text
	for _, p := range s.host.Peers() {
		s.sendOffer(p)
	}
}

// sendOffer leaves a frame that can't be sent to resync. s.mu is held.
func (s *Service) sendOffer(p *cluster.Peer) {
	s.peerOf(p).isOffered = s.host.HasExtension(p, link.SharedSettings) && p.Send(link.Deltas, wire.SettingsOffer, s.offer)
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
	s.peerOf(p).awaitsMore = s.host.HasExtension(p, link.SharedSettings)
}

func (s *Service) linkDown(p *cluster.Peer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	peer := s.peerOf(p)
	peer.offer = nil
	peer.isOffered = false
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
	if !s.host.HasSecureLinks() {
		o.Tenants = nil // anyone could have sent them
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	peer := s.peerOf(from)
	peer.offer = o
	peer.awaitsMore = false
	s.noteEvent()
	return true
}

// handleWant ignores a request for a document that this node no longer holds. Its new offer is on the way.
func (s *Service) handleWant(from *cluster.Peer, at position) (ok bool) {
	s.mu.Lock()
	held := s.documents[at.kind].held
	s.mu.Unlock()
	if held == nil || held.Digest != at.digest {
		return true
	}
	if at.offset >= len(held.text) {
		return false
	}
	rest := held.text[at.offset:]
	from.Send(link.Deltas, wire.SettingsPart, at.encode(), rest[:min(len(rest), partBytes)])
	return true
}

// handlePart ignores a part that is not the next one, such as a second answer to a repeated request.
func (s *Service) handlePart(from *cluster.Peer, at position, part []byte) (ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	load := s.documents[at.kind].download
	if load == nil || load.from != from || load.Digest != at.digest || len(load.text) != at.offset {
		return true
	}
	if len(part) == 0 || len(part) > load.Bytes-at.offset {
		return false
	}
	load.text = append(load.text, part...)
	if len(load.text) < load.Bytes {
		load.askForRest(at.kind)
	} else {
		s.noteEvent()
	}
	return true
}
