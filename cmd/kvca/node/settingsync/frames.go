package settingsync

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"

	"kvca/cluster/wire"
)

const (
	// maxBytes bounds a document, and a history. A keys file of 1 MiB takes up to 3 MiB with the salts of its files.
	maxBytes = 16 << 20
	// partBytes is what one frame carries. A receiver asks for the next part when it has one, so no lane fills.
	partBytes = 256 << 10
	// maxOfferBytes bounds an offer.
	maxOfferBytes = 4 << 10
	// maxFileBytes is how much of a file's path an offer has.
	maxFileBytes = 200
)

// blob names a document or a history.
type blob struct {
	// Digest is its SHA-256 in hex, and Bytes its length.
	Digest string `json:"digest"`
	Bytes  int    `json:"bytes"`
}

func blobOf(text []byte) blob { return blob{digestOf(text), len(text)} }

func (b blob) isValid() bool {
	return b.Bytes > 0 && b.Bytes <= maxBytes && len(b.Digest) == 2*sha256.Size
}

// offer is what a node tells its peers whenever it changes.
type offer struct {
	Settings *version `json:"settings,omitempty"`
	Tenants  *version `json:"tenants,omitempty"`
	// KeysRequired says that the sender's backends come from a cluster with API keys, even if it has no tenants to offer.
	KeysRequired bool          `json:"keys_required,omitempty"`
	Reports      [kinds]report `json:"reports"`
}

// version describes a document in an offer. No node reads it: it keeps the offer as release 0.12.0 sends it.
type version struct {
	blob
	// Source is the node that has the document from its own flags and files. Boot is when that node started, in Unix nanoseconds.
	Source     string `json:"source"`
	Boot       uint64 `json:"boot"`
	Precedence uint8  `json:"rank"`
	// Stamp orders copies. It is when the source put the document in force, in Unix milliseconds.
	Stamp int64 `json:"stamp"`
	// IsOriginal says that the holder is the source. Any other holder has a copy.
	IsOriginal bool `json:"original,omitempty"`
}

// versionOf returns nil, this node's own document, or else the one that it has learned. s.mu is held.
func (s *Service) versionOf(kind Kind) *version {
	k := &s.kinds[kind]
	if own := k.own; own != nil && (!s.cfg.Learns[kind] || k.inForce != nil && k.inForce.Digest == own.Digest) {
		return &version{blob: own.blob, Source: own.node, Boot: own.boot, Precedence: versionPrecedences[own.precedence], Stamp: own.stamp, IsOriginal: true}
	}
	if d := k.inForce; d != nil && s.cfg.Learns[kind] {
		return &version{blob: d.blob, Source: d.Source, Precedence: versionPrecedences[d.Precedence], Stamp: d.Stamp}
	}
	return nil
}

// versionPrecedences has the values of version.Precedence.
var versionPrecedences = [...]uint8{Configured: 0, LearnsWithBackends: 1, Apart: 0, Joined: 2}

// report is what a node tells of one kind of document.
type report struct {
	// InForce is the decision that it holds, or nil. It has that document.
	InForce *decision `json:"in_force,omitempty"`
	History blob      `json:"history,omitzero"`
	// Own is the digest of its own document if it is a source of the cluster, and File the path of that.
	Own  string `json:"own,omitempty"`
	File string `json:"file,omitempty"`
	// IsUndecided says that it is starting, and has a document to which it has yet to apply the rule.
	IsUndecided bool `json:"undecided,omitempty"`
	// SeesSource says that it has a link to the source of InForce.
	SeesSource bool `json:"sees_source,omitempty"`
	// Learns says that it goes by InForce alone.
	Learns bool `json:"learns,omitempty"`
}

func (r *report) isValid() bool {
	d := r.InForce
	return (r.History == blob{} || r.History.isValid()) && (d == nil || d.isValid() && d.Source != "" && d.Precedence <= Joined && len(d.Lineage) <= sha256.Size)
}

// readOffer returns nil for a malformed frame.
func readOffer(body []byte) *offer {
	o := new(offer)
	if len(body) > maxOfferBytes || json.Unmarshal(body, o) != nil {
		return nil
	}
	for kind := range Kind(kinds) {
		if !o.Reports[kind].isValid() {
			return nil
		}
	}
	return o
}

func digestOf(text []byte) string {
	sum := sha256.Sum256(text)
	return hex.EncodeToString(sum[:])
}

// position is a place in a document or a history. It is the whole of a SettingsWant, and the start of a SettingsPart.
type position struct {
	kind   Kind
	digest string
	offset int
}

func (p position) encode() []byte {
	return binary.AppendUvarint(wire.AppendBytes([]byte{byte(p.kind)}, []byte(p.digest)), uint64(p.offset))
}

// readPosition also returns the rest of the frame, which aliases body. ok is false for a malformed frame.
func readPosition(body []byte) (p position, rest []byte, ok bool) {
	r := wire.NewReader(body)
	p.kind = Kind(r.U8())
	p.digest = string(r.Bytes())
	offset := r.Uvarint()
	if r.Bad() || p.kind >= kinds || offset >= maxBytes {
		return p, nil, false
	}
	p.offset = int(offset)
	return p, body[len(body)-r.Rest():], true
}
