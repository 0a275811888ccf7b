package secret

import (
	"bytes"
	"cmp"
	"context"
	"crypto/ed25519"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"math/big"
	"os"
	"slices"
	"sync/atomic"
	"time"

	"kvca/state"
)

// Source is the cluster secret, as its file says.
type Source struct {
	watch Files
	log   *slog.Logger
	keys  atomic.Pointer[keys]
}

// keys are derived from one version of the file, and are immutable.
type keys struct {
	gossip [][]byte // the first is used for sending
	config *tls.Config
	ids    []string // of the identities
}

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

// MaxFileBytes is the size limit to read a secret or PEM file with.
const MaxFileBytes = 64 << 10

// Files reads files that belong together and follows their changes. filewatch.Watcher implements
// it.
type Files interface {
	Paths() []string
	Read() (contents [][]byte, err error)
	Run(ctx context.Context, log *slog.Logger, apply func(contents [][]byte) error)
}

// Open reads a secret file. Any process that can read the file can join the cluster, so Open warns
// if users other than its owner can read it.
func Open(file Files, log *slog.Logger) (*Source, error) {
	s, path := &Source{watch: file, log: cmp.Or(log, slog.New(slog.DiscardHandler))}, file.Paths()[0]
	contents, err := s.watch.Read()
	if err != nil {
		return nil, fmt.Errorf("open cluster secret: %w", err)
	}
	k, err := newKeys(contents[0])
	if err != nil {
		return nil, fmt.Errorf("read cluster secret %s: %w", path, err)
	}
	s.keys.Store(k)
	if state.OpenTo(os.Stat, path, 0o004) { // a group may be the service's own
		s.log.Warn("cluster secret can be read by everyone on this host: chmod o-rwx", slog.String("file", path))
	}
	s.log.Info("cluster secret", slog.Any("keys", k.ids))
	return s, nil
}

// Run looks at the file every two seconds until ctx ends.
func (s *Source) Run(ctx context.Context) {
	s.watch.Run(ctx, s.log, func(contents [][]byte) error {
		k, err := newKeys(contents[0])
		if err != nil {
			return err
		}
		s.keys.Store(k)
		s.log.Info("cluster secret changed", slog.Any("keys", k.ids))
		return nil
	})
}

// GossipKeys are AES-256 keys: primary encrypts, and all, among which it is the
// first, decrypt.
func (s *Source) GossipKeys() (primary []byte, all [][]byte) {
	k := s.keys.Load()
	return k.gossip[0], k.gossip
}

// Server returns the current configuration for accepting one connection.
func (s *Source) Server() *tls.Config { return s.keys.Load().config }

// Client returns the current configuration for dialling one connection.
func (s *Source) Client() *tls.Config { return s.keys.Load().config }

// newKeys derives the keys from a file's content.
func newKeys(content []byte) (*keys, error) {
	secrets, err := parse(content)
	if err != nil {
		return nil, err
	}
	k := &keys{}
	var own tls.Certificate
	var accepted []ed25519.PublicKey
	for i, s := range secrets {
		gossip, identity, err := deriveKeys(s)
		if err != nil {
			return nil, err
		}
		if i == 0 {
			if own, err = certificate(identity); err != nil {
				return nil, err
			}
		}
		public := identity.Public().(ed25519.PublicKey)
		k.gossip = append(k.gossip, gossip)
		k.ids = append(k.ids, keyID(public))
		accepted = append(accepted, public)
	}
	k.config = baseConfig(&own, acceptKeys(accepted))
	return k, nil
}

// certificate makes the certificate of a derived identity. It is the same on
// every node, and nothing in it is looked at but its public key.
func certificate(key ed25519.PrivateKey) (tls.Certificate, error) {
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1),
		Subject:      pkix.Name{CommonName: "kvca node"},
		NotBefore:    time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC),
		NotAfter:     time.Date(9999, 12, 31, 23, 59, 59, 0, time.UTC), // RFC 5280: never
		KeyUsage:     x509.KeyUsageDigitalSignature,
		ExtKeyUsage:  []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return tls.Certificate{}, fmt.Errorf("make certificate: %w", err)
	}
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}, nil
}

var (
	errNoCertificate  = errors.New("the peer showed no certificate")
	errAnotherSecret  = errors.New("the peer has another cluster secret")
	errNotDerivedKind = errors.New("the peer's certificate was not made from a cluster secret")
)

// acceptKeys verifies that the peer has one of the keys. TLS itself has verified
// that it holds the private part.
func acceptKeys(keys []ed25519.PublicKey) func(tls.ConnectionState) error {
	return func(s tls.ConnectionState) error {
		if len(s.PeerCertificates) == 0 {
			return errNoCertificate
		}
		shown, ok := s.PeerCertificates[0].PublicKey.(ed25519.PublicKey)
		if !ok {
			return errNotDerivedKind
		}
		for _, k := range keys {
			if k.Equal(shown) {
				return nil
			}
		}
		return fmt.Errorf("%w: its key is %s", errAnotherSecret, keyID(shown))
	}
}
