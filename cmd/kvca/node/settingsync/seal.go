package settingsync

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/hmac"
	"crypto/sha256"
	"errors"
)

// sealer is AES-256-GCM. The nonce is a keyed hash of the text, so all nodes with the same tenants offer the same bytes.
//
// The tenants and the histories are encrypted with a key that only nodes have. A secure link is not enough: an event agent's host
// has a certificate for links, and could call itself a node. It lacks the hash key, so it can neither read the tenants nor make
// up any.
type sealer struct {
	aead     cipher.AEAD
	nonceKey []byte
}

func keyedHash(key, text []byte) []byte {
	mac := hmac.New(sha256.New, key)
	mac.Write(text)
	return mac.Sum(nil)
}

func newSealer(secret []byte) sealer {
	block, _ := aes.NewCipher(keyedHash(secret, []byte("kvca tenants key"))) // 32 bytes: can't fail
	aead, _ := cipher.NewGCM(block)                                          // AES: can't fail
	return sealer{aead, keyedHash(secret, []byte("kvca tenants nonce"))}
}

// seal returns the nonce, and the encrypted text behind it.
func (s sealer) seal(text []byte) []byte {
	nonce := keyedHash(s.nonceKey, text)[:s.aead.NonceSize():s.aead.NonceSize()]
	return s.aead.Seal(nonce, nonce, text, nil)
}

var errNotSealed = errors.New("they are not encrypted with this cluster's hash key")

func (s sealer) open(sealed []byte) ([]byte, error) {
	size := s.aead.NonceSize()
	if len(sealed) < size {
		return nil, errNotSealed
	}
	text, err := s.aead.Open(nil, sealed[:size], sealed[size:], nil)
	if err != nil {
		return nil, errNotSealed
	}
	return text, nil
}
