package tenant

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"hash"
	"strings"
)

const fingerprintBytes = 4

// fingerprinter computes the fingerprints of many keys. It is not safe for concurrent use.
type fingerprinter struct {
	mac    hash.Hash
	buffer []byte
}

func newFingerprinter(secret []byte) *fingerprinter {
	return &fingerprinter{mac: hmac.New(sha256.New, secret)}
}

// of returns the fingerprint of the key with a hash, or the text itself if that is not a hash.
func (f *fingerprinter) of(keyHash string) string {
	digits, isHash := strings.CutPrefix(keyHash, hashPrefix)
	if !isHash {
		return keyHash
	}
	f.mac.Reset()
	f.buffer = append(append(f.buffer[:0], "fingerprint "...), digits...)
	f.mac.Write(f.buffer)
	return hex.EncodeToString(f.mac.Sum(f.buffer[:0])[:fingerprintBytes])
}

// KeyName is what an operator calls a key: its fingerprint, its note, or the Hash of its note. A
// command sends that hash, since it can't tell a note from a key. It is not safe for concurrent
// use.
type KeyName struct {
	text         string
	fingerprints *fingerprinter
}

// NewKeyName takes the secret of Digests.
func NewKeyName(text string, secret []byte) *KeyName { return &KeyName{text, newFingerprinter(secret)} }

// IsFingerprintOf reports whether the name is the fingerprint of the key with a hash.
func (n *KeyName) IsFingerprintOf(keyHash string) bool {
	return len(n.text) == 2*fingerprintBytes && strings.EqualFold(n.text, n.fingerprints.of(keyHash))
}

// IsNote reports whether the name is a note.
func (n *KeyName) IsNote(note string) bool {
	return note != "" && (note == n.text || strings.HasPrefix(n.text, hashPrefix) && Hash(note) == n.text)
}
