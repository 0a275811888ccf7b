package settingsync

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"

	"kvca/cluster/wire"
)

const (
	// maxBytes bounds a document, and a history.
	maxBytes = 16 << 20
	// partBytes is what one frame carries. A receiver asks for the next part when it has one, so no
	// lane fills.
	partBytes = 256 << 10
	// maxOfferBytes bounds an offer.
	maxOfferBytes = 4 << 10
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

// offer is what a node sends its peers whenever it changes.
type offer struct {
	// SharesKeys says whether the sender takes part in the keyring. Release 0.14.0 needs the field
	// even when it is false.
	SharesKeys bool `json:"shares_keys"`
	// KeysRequired says that the sender's backends come from a cluster with API keys, even if it
	// has no tenants to offer.
	KeysRequired bool `json:"keys_required,omitempty"`
	// Reports has the report of the settings. A peer's further reports are ignored.
	Reports [1]report `json:"reports"`
}

// report is what a node reports about the settings.
type report struct {
	// InForce is the decision that it holds, or nil. It has that document.
	InForce *decision `json:"in_force,omitempty"`
	History blob      `json:"history,omitzero"`
	// Own is the digest of its own document if it is a source of the cluster.
	Own string `json:"own,omitempty"`
	// IsUndecided says that it is starting, and has a document to which it has yet to apply the
	// rule.
	IsUndecided bool `json:"undecided,omitempty"`
	// SeesSource says that it has a link to the source of InForce.
	SeesSource bool `json:"sees_source,omitempty"`
}

func (r *report) isValid() bool {
	d := r.InForce
	return (r.History == blob{} || r.History.isValid()) && (d == nil || d.isValid() && d.Source != "" && d.Precedence <= Joined && len(d.Lineage) <= sha256.Size)
}

// readOffer returns nil for a malformed frame.
func readOffer(body []byte) *offer {
	o := new(offer)
	if len(body) > maxOfferBytes || json.Unmarshal(body, o) != nil || !o.Reports[0].isValid() {
		return nil
	}
	return o
}

func digestOf(text []byte) string {
	sum := sha256.Sum256(text)
	return hex.EncodeToString(sum[:])
}

// position is an offset in a document or a history. It is the whole of a SettingsWant, and the
// start of a SettingsPart.
type position struct {
	digest string
	offset int
}

func (p position) encode() []byte {
	return binary.AppendUvarint(wire.AppendBytes([]byte{0}, []byte(p.digest)), uint64(p.offset))
}

// readPosition also returns the rest of the frame, which aliases body. ok is false for a malformed
// frame.
func readPosition(body []byte) (p position, rest []byte, ok bool) {
	r := wire.NewReader(body)
	reserved := r.U8()
	p.digest = string(r.Bytes())
	offset := r.Uvarint()
	if r.Bad() || reserved != 0 || offset >= maxBytes {
		return p, nil, false
	}
	p.offset = int(offset)
	return p, body[len(body)-r.Rest():], true
}
