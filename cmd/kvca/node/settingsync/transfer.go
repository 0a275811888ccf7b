package settingsync

import (
	"encoding/json"
	"time"

	"kvca/cluster"
	"kvca/cluster/link"
	"kvca/cluster/wire"
)

const (
	// retryEvery is how long a node waits for a part before it asks again. A full lane drops
	// frames.
	retryEvery = time.Second
	// historyTimeout is how long a node waits for the next part of a history before it continues
	// without that peer's history.
	historyTimeout = 5 * time.Second
	// maxMerged bounds the digests of the histories that a node remembers having merged. Beyond it,
	// the node forgets them all.
	maxMerged = 1024
)

// downloads fetches the documents and histories, one at a time. Service.mu guards it.
type downloads struct {
	current *download       // nil for none
	merged  map[string]bool // the digests of histories that add nothing
}

// download is a text that is on its way.
type download struct {
	blob
	from            *peerState
	text            []byte // as far as it has come
	askedAt, grewAt time.Time
}

// fetch returns a text. Until the node has all of it, fetch asks a peer for the rest and returns
// nil.
func (d *downloads) fetch(wanted blob, from *peerState) []byte {
	if d.current == nil || d.current.blob != wanted {
		d.current = &download{blob: wanted, grewAt: time.Now()}
	}
	load := d.current
	if len(load.text) == load.Bytes {
		if digestOf(load.text) == load.Digest {
			d.current = nil
			return load.text
		}
		load.from.Malformed(wire.SettingsPart)
		load.text = nil
	}
	if load.from != from || time.Since(load.askedAt) >= retryEvery {
		load.from = from
		load.askForRest()
	}
	return nil
}

func (d *download) askForRest() {
	d.askedAt = time.Now()
	d.from.Send(link.Deltas, wire.SettingsWant, position{d.Digest, len(d.text)}.encode())
}

// fetchDocument is fetch for a document, which may be one of those that the node has already.
func (d *downloads) fetchDocument(wanted blob, from *peerState, known ...*document) *document {
	for _, doc := range known {
		if doc != nil && doc.blob == wanted {
			return doc
		}
	}
	if text := d.fetch(wanted, from); text != nil {
		return &document{wanted, text}
	}
	return nil
}

func documentOf(c *candidate) *document {
	if c == nil {
		return nil
	}
	return c.document
}

// mergeHistories merges the peers' histories into this node's, and reports whether it has had them
// all. s.mu is held.
func (s *Service) mergeHistories() (isDone bool) {
	d := &s.settings.downloads
	if len(d.merged) >= maxMerged {
		clear(d.merged)
	}
	for peer := range s.offeringPeers() {
		wanted := peer.report().History
		if wanted.Digest == "" || d.merged[wanted.Digest] || wanted == peer.withheld {
			continue
		}
		text := d.fetch(wanted, peer)
		if text == nil && time.Since(d.current.grewAt) < historyTimeout {
			return false
		}
		if text == nil {
			peer.withheld = wanted
			d.current = nil
			continue
		}
		d.merged[wanted.Digest] = true
		theirs := new(history)
		if plain, err := s.sealer.Open(text); err != nil || json.Unmarshal(plain, theirs) != nil {
			peer.Malformed(wire.SettingsPart)
			continue
		}
		s.settings.history.merge(theirs)
	}
	return true
}

// sealHistory brings the history that peers can fetch up to date. s.mu is held.
func (s *Service) sealHistory() {
	if k := &s.settings; k.history.isDirty {
		k.sealedHistory = *newDocument(s.sealer.Seal(k.history.encode()))
		k.merged[k.sealedHistory.Digest] = true
	}
}

// handleWant ignores a request for a text that this node no longer holds. Its new offer is on the
// way.
func (s *Service) handleWant(from *cluster.Peer, at position) (ok bool) {
	text := s.textOf(at.digest)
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
func (s *Service) textOf(digest string) []byte {
	s.mu.Lock()
	defer s.mu.Unlock()
	k := &s.settings
	for _, held := range []*document{k.document, documentOf(k.own), &k.sealedHistory} {
		if held != nil && held.Digest == digest {
			return held.text
		}
	}
	return nil
}

// handlePart ignores a part that is not the next one, such as a second response to a repeated
// request.
func (s *Service) handlePart(from *cluster.Peer, at position, part []byte) (ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	load := s.settings.current
	if load == nil || load.from.Peer != from || load.Digest != at.digest || len(load.text) != at.offset {
		return true
	}
	if len(part) == 0 || len(part) > load.Bytes-at.offset {
		return false
	}
	load.text = append(load.text, part...)
	load.grewAt = time.Now()
	if len(load.text) < load.Bytes {
		load.askForRest()
	} else {
		s.noteEvent()
	}
	return true
}
