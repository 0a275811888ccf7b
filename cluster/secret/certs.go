package secret

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"

	"kvca/internal/pemtext"
)

// Certs are a node's certificate and the authority that must have issued its peers'. The authority
// must be private to the cluster, because any of its certificates can pose as any node.
type Certs struct {
	watch   Files
	log     *slog.Logger
	current atomic.Pointer[certConfigs]
}

type certConfigs struct{ server, client *tls.Config }

// Certificates reads three PEM files: the node's certificate with its chain, its key,
// and the authority's certificates.
func Certificates(files Files, log *slog.Logger) (*Certs, error) {
	c := &Certs{watch: files, log: cmp.Or(log, slog.New(slog.DiscardHandler))}
	contents, err := c.watch.Read()
	if err != nil {
		return nil, fmt.Errorf("open certificates: %w", err)
	}
	configs, err := newCertConfigs(contents)
	if err != nil {
		return nil, fmt.Errorf("read certificates %s: %w", strings.Join(files.Paths(), ", "), err)
	}
	c.current.Store(configs)
	return c, nil
}

// Run looks at the files every two seconds until ctx ends.
func (c *Certs) Run(ctx context.Context) {
	c.watch.Run(ctx, c.log, func(contents [][]byte) error {
		configs, err := newCertConfigs(contents)
		if err != nil {
			return err
		}
		c.current.Store(configs)
		c.log.Info("link certificates changed")
		return nil
	})
}

// Server returns the current configuration for accepting one connection.
func (c *Certs) Server() *tls.Config { return c.current.Load().server }

// Client returns the current configuration for dialling one connection.
func (c *Certs) Client() *tls.Config { return c.current.Load().client }

func newCertConfigs(contents [][]byte) (*certConfigs, error) {
	cert, err := pemtext.KeyPair(contents[0], contents[1])
	if err != nil {
		return nil, err
	}
	roots, err := pemtext.Authorities(contents[2])
	if err != nil {
		return nil, fmt.Errorf("the CA file %w", err)
	}
	// A node both dials and accepts: better refused here than by every peer.
	chain, err := x509.ParseCertificates(slices.Concat(cert.Certificate...))
	if err != nil {
		return nil, err
	}
	for usage, name := range map[x509.ExtKeyUsage]string{x509.ExtKeyUsageServerAuth: "server", x509.ExtKeyUsageClientAuth: "client"} {
		if err := verifyChain(chain, roots, usage); err != nil {
			return nil, fmt.Errorf("peers would reject it as a %s certificate: %w", name, err)
		}
	}
	return &certConfigs{
		server: baseConfig(&cert, acceptChains(roots, x509.ExtKeyUsageClientAuth)),
		client: baseConfig(&cert, acceptChains(roots, x509.ExtKeyUsageServerAuth)),
	}, nil
}

// acceptChains verifies that the peer's certificate is of the authority and fit
// for its end. Its names are not looked at: addresses of pods change.
func acceptChains(roots *x509.CertPool, usage x509.ExtKeyUsage) func(tls.ConnectionState) error {
	return func(s tls.ConnectionState) error {
		if len(s.PeerCertificates) == 0 {
			return errNoCertificate
		}
		if err := verifyChain(s.PeerCertificates, roots, usage); err != nil {
			return fmt.Errorf("verify the peer's certificate: %w", err)
		}
		return nil
	}
}

func verifyChain(chain []*x509.Certificate, roots *x509.CertPool, usage x509.ExtKeyUsage) error {
	between := x509.NewCertPool()
	for _, c := range chain[1:] {
		between.AddCert(c)
	}
	_, err := chain[0].Verify(x509.VerifyOptions{Roots: roots, Intermediates: between, KeyUsages: []x509.ExtKeyUsage{usage}})
	return err
}

// baseConfig is common to all configurations. No sessions are resumed: a
// connection is made once in hours, and a resumed one would outlive a rotation. A
// chunk of the link fits one record.
func baseConfig(cert *tls.Certificate, verify func(tls.ConnectionState) error) *tls.Config {
	return &tls.Config{
		MinVersion:                  tls.VersionTLS13,
		Certificates:                []tls.Certificate{*cert},
		SessionTicketsDisabled:      true,
		DynamicRecordSizingDisabled: true,
		VerifyConnection:            verify,
		// Peers are not identified by host name, since pod addresses change. verify replaces the
		// library's check, and refuses a connection without a certificate.
		InsecureSkipVerify: true,
		ClientAuth:         tls.RequireAnyClientCert,
	}
}
