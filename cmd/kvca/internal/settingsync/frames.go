package settingsync

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"

	"kvca/cluster/wire"
)

// The frames, with integers as uvarints and texts behind their length:
//
//	SettingsOffer  an offer in JSON
//	SettingsWant   kind (u8), digest, offset
//	SettingsPart   kind (u8), digest, offset, up to partBytes of the document from there

const (
	// maxBytes bounds a document. A keys file of 1 MiB takes up to 3 MiB with the salts of its files.
	maxBytes = 16 << 20
	// partBytes is what one frame carries. A receiver asks for the next part when it has one, so no lane fills.
	partBytes = 256 << 10
	// maxOfferBytes bounds an offer.
	maxOfferBytes = 4 << 10
)

// offer is what a node tells its peers whenever it changes.
type offer struct {
	Settings *version `json:"settings,omitempty"`
	Tenants  *version `json:"tenants,omitempty"`
	// KeysRequired says that the sender's backends come from a cluster with API keys, even if it has no tenants to offer.
	KeysRequired bool `json:"keys_required,omitempty"`
}

// version returns nil if the offer has no such document.
func (o *offer) version(kind Kind) *version { return [kinds]*version{o.Settings, o.Tenants}[kind] }

// readOffer returns nil for a malformed frame.
func readOffer(body []byte) *offer {
	o := new(offer)
	if len(body) > maxOfferBytes || json.Unmarshal(body, o) != nil {
		return nil
	}
	for kind := range Kind(kinds) {
		if v := o.version(kind); v != nil && (v.Bytes <= 0 || v.Bytes > maxBytes || len(v.Digest) != 2*sha256.Size || v.Source == "") {
			return nil
		}
	}
	return o
}

func digestOf(text []byte) string {
	sum := sha256.Sum256(text)
	return hex.EncodeToString(sum[:])
}

// position is a place in a document. It is the whole of a SettingsWant, and the start of a SettingsPart.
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
