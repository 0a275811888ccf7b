package tenant

import (
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"strings"
	"time"
)

const (
	// hashPrefix names the hash in the file, so that another can come beside it.
	hashPrefix = "sha256:"
	// MaxKeyBytes bounds a client's key.
	MaxKeyBytes = 256
	// MaxNoteBytes bounds the note on a key.
	MaxNoteBytes = 200
	keyPrefix    = "kvca-"
	keyBytes     = 32
)

// digest is the hash of a key.
type digest [sha256.Size]byte

// key is one key's entry in the file.
type key struct {
	digest  digest
	tenant  *Tenant
	expires time.Time // zero: never
	note    string
}

// NewKey returns a random key, and its hash for the keys file.
func NewKey() (plain, hash string) {
	var chance [keyBytes]byte
	rand.Read(chance[:]) // never fails: the runtime ends the program first
	plain = keyPrefix + base64.RawURLEncoding.EncodeToString(chance[:])
	return plain, Hash(plain)
}

// Hash returns the form in which the keys file stores a key.
func Hash(plain string) string {
	sum := sha256.Sum256([]byte(plain))
	return hashPrefix + hex.EncodeToString(sum[:])
}

// ValidateKeyFormat returns an error if clients can't send the key in a header. The error never shows the
// key.
func ValidateKeyFormat(plain string) error {
	if len(plain) == 0 || len(plain) > MaxKeyBytes {
		return fmt.Errorf("the key has %d bytes: want 1 to %d", len(plain), MaxKeyBytes)
	}
	if strings.IndexFunc(plain, func(r rune) bool { return r <= ' ' || r >= 0x7f }) >= 0 {
		return errors.New("the key holds a space, a control character or one beyond ASCII: headers can't carry it; want letters, digits and punctuation")
	}
	return nil
}

// parseHash parses a hash. Its errors never show the text, which may be a key pasted by mistake.
func parseHash(text string) (digest, error) {
	var d digest
	digits, ok := strings.CutPrefix(text, hashPrefix)
	if !ok {
		return d, errors.New("is not a hash, and keys don't belong in this file: want sha256: and 64 hex digits, as `kvca key --hash` prints them for the key on its standard input")
	}
	if len(digits) != 2*len(d) {
		return d, fmt.Errorf("has %d characters after sha256:, want 64 hex digits", len(digits))
	}
	if _, err := hex.Decode(d[:], []byte(digits)); err != nil {
		return d, errors.New("has other characters than hex digits after sha256:, want 64 of them")
	}
	return d, nil
}

// digestOf hashes a client's key without an allocation. It must have at most
// MaxKeyBytes.
func digestOf(plain string) digest {
	var buffer [MaxKeyBytes]byte
	n := copy(buffer[:], plain)
	return sha256.Sum256(buffer[:n])
}

// matches compares two hashes in constant time.
func (k *key) matches(d *digest) bool { return subtle.ConstantTimeCompare(k.digest[:], d[:]) == 1 }

// expired reports whether the key has expired.
func (k *key) expired(now time.Time) bool { return !k.expires.IsZero() && !now.Before(k.expires) }
