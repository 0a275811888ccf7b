package secret

import (
	"bytes"
	"cmp"
	"crypto/ed25519"
	"crypto/hkdf"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
)

const (
	minSecret  = 16
	maxSecret  = 1024
	maxSecrets = 8
)

// parse returns the secrets of a file, without repetitions, in order.
func parse(content []byte) ([][]byte, error) {
	var secrets [][]byte
	var faults []error
	number := 0
	for line := range bytes.Lines(content) {
		number++
		line = bytes.TrimSpace(line)
		switch {
		case len(line) == 0 || line[0] == '#' || contains(secrets, line):
		case len(line) < minSecret || len(line) > maxSecret:
			faults = append(faults, fmt.Errorf("line %d: a secret of %d bytes, must be %d to %d", number, len(line), minSecret, maxSecret))
		default:
			secrets = append(secrets, line)
		}
	}
	if len(secrets) == 0 && len(faults) == 0 {
		faults = append(faults, errors.New("it contains no secret"))
	}
	if len(secrets) > maxSecrets {
		faults = append(faults, fmt.Errorf("%d secrets, must be at most %d", len(secrets), maxSecrets))
	}
	return secrets, errors.Join(faults...)
}

func contains(secrets [][]byte, s []byte) bool {
	return slices.ContainsFunc(secrets, func(known []byte) bool { return bytes.Equal(known, s) })
}

// The labels of the derived keys. They are part of the protocol.
const (
	gossipLabel   = "kvca gossip"
	identityLabel = "kvca link identity"
)

func deriveKeys(secret []byte) (gossip []byte, identity ed25519.PrivateKey, err error) {
	gossip, gossipErr := hkdf.Key(sha256.New, secret, nil, gossipLabel, 32)
	seed, seedErr := hkdf.Key(sha256.New, secret, nil, identityLabel, ed25519.SeedSize)
	if err := cmp.Or(gossipErr, seedErr); err != nil {
		return nil, nil, fmt.Errorf("derive keys: %w", err)
	}
	return gossip, ed25519.NewKeyFromSeed(seed), nil
}

// keyID names a derived key in logs.
func keyID(key []byte) string {
	sum := sha256.Sum256(key)
	return hex.EncodeToString(sum[:4])
}
