// Package seal encrypts and authenticates texts with a secret that all nodes of a cluster share.
//
// A secure link is not enough for tenants and their keys: an event agent's host has a certificate for links, and could call itself a
// node. It lacks the hash key from which the secret is derived, so it can neither read sealed texts nor make up any.
package seal

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/hmac"
	"crypto/sha256"
	"errors"
)

// Sealer uses AES-256-GCM. The nonce is a keyed hash of the text, so all nodes seal the same text to the same bytes.
type Sealer struct {
	aead     cipher.AEAD
	nonceKey []byte
}

func keyedHash(key, text []byte) []byte {
	mac := hmac.New(sha256.New, key)
	mac.Write(text)
	return mac.Sum(nil)
}

// New returns a sealer for a secret of any length.
func New(secret []byte) Sealer {
	block, _ := aes.NewCipher(keyedHash(secret, []byte("kvca tenants key"))) // 32 bytes: can't fail
	aead, _ := cipher.NewGCM(block)                                          // AES: can't fail
	return Sealer{aead, keyedHash(secret, []byte("kvca tenants nonce"))}
}

// Seal returns the nonce, followed by the encrypted text.
func (s Sealer) Seal(text []byte) []byte {
	nonce := keyedHash(s.nonceKey, text)[:s.aead.NonceSize():s.aead.NonceSize()]
	return s.aead.Seal(nonce, nonce, text, nil)
}

var errNotSealed = errors.New("the text is not encrypted with this cluster's hash key")

// Open reverses Seal.
func (s Sealer) Open(sealed []byte) ([]byte, error) {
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
