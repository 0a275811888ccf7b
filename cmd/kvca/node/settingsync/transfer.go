package settingsync

import (
	"encoding/json"
	"time"

	"kvca/cluster"
	"kvca/cluster/link"
	"kvca/cluster/wire"
)

const (
	// retryEvery is how long a node waits for a part before it asks again. A full lane drops frames.
	retryEvery = time.Second
	// historyTimeout is how long a node waits for the next part of a history before it goes on without that peer's.
	historyTimeout = 5 * time.Second
	// maxMerged bounds the digests of the histories that a node remembers having merged. Beyond it, the node forgets them all.
	maxMerged = 1024
)

// download is a text that is on its way. A node has one at a time for each kind.
type download struct {
	blob
	from            *peerState
	text            []byte // as far as it has come
	askedAt, grewAt time.Time
}

// fetch returns a text. Until the node has all of it, fetch asks a peer for the rest and returns nil. s.mu is held.
func (s *Service) fetch(kind Kind, wanted blob, from *peerState) []byte {
	k := &s.kinds[kind]
	if k.download == nil || k.download.blob != wanted {
		k.download = &download{blob: wanted, grewAt: time.Now()}
	}
	load := k.download
	if len(load.text) == load.Bytes {
		if digestOf(load.text) == load.Digest {
			k.download = nil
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

// fetchDocument is fetch for a document, which the node may have already. s.mu is held.
func (s *Service) fetchDocument(kind Kind, wanted blob, from *peerState) *document {
	k := &s.kinds[kind]
	for _, known := range []*document{k.document, documentOf(k.own)} {
		if known != nil && known.blob == wanted {
			return known
		}
	}
	text := s.fetch(kind, wanted, from)
	if text == nil {
		return nil
	}
	doc := &document{blob: wanted, text: text}
	if plain, err := s.open(kind, text); err == nil { // State shows the error once the document is in force
		doc.keys = s.keysOf(kind, plain)
	}
	return doc
}

func documentOf(c *candidate) *document {
	if c == nil {
		return nil
	}
	return c.document
}

// mergeHistories merges the peers' histories into this node's, and reports whether it has had them all. s.mu is held.
func (s *Service) mergeHistories(kind Kind) (isDone bool) {
	k := &s.kinds[kind]
	if len(k.merged) >= maxMerged {
		clear(k.merged)
	}
	for peer := range s.offeringPeers() {
		wanted := peer.report(kind).History
		if wanted.Digest == "" || wanted == k.sealedHistory.blob || k.merged[wanted.Digest] || wanted == peer.withheld[kind] {
			continue
		}
		text := s.fetch(kind, wanted, peer)
		if text == nil && time.Since(k.download.grewAt) < historyTimeout {
			return false
		}
		if text == nil {
			peer.withheld[kind] = wanted
			k.download = nil
			continue
		}
		k.merged[wanted.Digest] = true
		theirs := new(history)
		if plain, err := s.sealer.open(text); err != nil || json.Unmarshal(plain, theirs) != nil {
			peer.Malformed(wire.SettingsPart)
			continue
		}
		k.history.merge(theirs)
	}
	return true
}

// sealHistory brings the history that peers can fetch up to date. s.mu is held.
func (s *Service) sealHistory(kind Kind) {
	if k := &s.kinds[kind]; k.history.isDirty {
		text := s.sealer.seal(k.history.encode())
		k.sealedHistory = document{blob: blobOf(text), text: text}
		k.merged[k.sealedHistory.Digest] = true
	}
}

// handleWant ignores a request for a text that this node no longer holds. Its new offer is on the way.
func (s *Service) handleWant(from *cluster.Peer, at position) (ok bool) {
	text := s.textOf(at.kind, at.digest)
	if text == nil {
		return true
	}
	if at.offset >= len(text) {
		return false
	}
	rest := text[at.offset:]
	from.Send(link.Deltas, wire.SettingsPart, at.encode(), rest[:min(len(rest), partBytes)])
	return true
}

// textOf returns nil unless this node offers a text with that digest.
func (s *Service) textOf(kind Kind, digest string) []byte {
	s.mu.Lock()
	defer s.mu.Unlock()
	k := &s.kinds[kind]
	for _, held := range []*document{k.document, documentOf(k.own), &k.sealedHistory} {
		if held != nil && held.Digest == digest {
			return held.text
		}
	}
	return nil
}

// handlePart ignores a part that is not the next one, such as a second answer to a repeated request.
func (s *Service) handlePart(from *cluster.Peer, at position, part []byte) (ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	load := s.kinds[at.kind].download
	if load == nil || load.from.Peer != from || load.Digest != at.digest || len(load.text) != at.offset {
		return true
	}
	if len(part) == 0 || len(part) > load.Bytes-at.offset {
		return false
	}
	load.text = append(load.text, part...)
	load.grewAt = time.Now()
	if len(load.text) < load.Bytes {
		load.askForRest(at.kind)
	} else {
		s.noteEvent()
	}
	return true
}
