package secret

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"crypto/tls"
	"fmt"
	"log/slog"
	"os"
	"sync/atomic"

	"kvca/state"
)

// MaxFileBytes is the size limit to read a secret or PEM file with.
const MaxFileBytes = 64 << 10

// Files reads files that belong together and follows their changes. filewatch.Watcher implements it.
type Files interface {
	Paths() []string
	Read() (contents [][]byte, err error)
	Run(ctx context.Context, log *slog.Logger, apply func(contents [][]byte) error)
	CheckPEM(contents [][]byte) error
}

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

// Open reads a secret file. Whoever can read it is a node of the cluster, so it
// warns where others than its owner can.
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
