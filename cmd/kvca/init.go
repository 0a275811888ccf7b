package main

import (
	"bytes"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"

	"github.com/urfave/cli/v2"

	"kvca/cmd/kvca/node/config"
	"kvca/cmd/kvca/production"
	"kvca/internal/filewatch"
	"kvca/internal/pemtext"
)

func initCommand() *cli.Command {
	return &cli.Command{
		Name:  "init",
		Usage: "write a production setup: secrets, a first API key, and the configuration of each node and of nginx",
		Description: examples(
			"kvca init --node 10.0.0.1 --node 10.0.0.2 --nginx 10.0.0.5 --backend http://10.0.0.11:8000 --tls-cert tls.crt --tls-key tls.key",
		) + "\n\n" +
			"Writes a new directory that only you can read, and prints the commands that install it. It contacts no host.\n" +
			"With --tls-cert, nginx and all nodes have that certificate. Without it, TLS ends at nginx, and you add its certificate.",
		Flags: []cli.Flag{
			repeatedFlag("node", "`[NAME=]HOST` of a gateway, as nginx and the other nodes reach it; repeat it for each"),
			repeatedFlag("nginx", "IP `ADDRESS` from which nginx reaches the nodes; repeat it for each"),
			repeatedFlag("backend", "`[ID=]URL` of an inference server; repeat it for each"),
			repeatedFlag("discover", "`SPEC` of service discovery for backends, as for kvca serve"),
			&cli.StringFlag{Name: "tls-cert", Usage: "`FILE` with the certificate chain for the name that clients use, in PEM"},
			&cli.StringFlag{Name: "tls-key", Usage: "`FILE` with the private key of --tls-cert"},
			&cli.StringFlag{Name: "ca-file", Usage: "`FILE` with the CA certificate for --tls-cert, if the system does not trust that CA"},
			&cli.StringFlag{Name: "tenant", Usage: "`NAME` of the first key's tenant", Value: "main"},
			&cli.StringFlag{Name: "output", Aliases: []string{"o"}, Usage: "new `DIRECTORY` to write", Value: "kvca-setup"},
		},
		Action: func(c *cli.Context) error {
			setup, err := readSetup(c)
			if err == nil {
				err = setup.Write(c.App.Writer)
			}
			if err != nil {
				return fmt.Errorf("init: %w", err)
			}
			return nil
		},
	}
}

// repeatedValues collects a flag's values. A cli.StringSliceFlag would split them at commas, which
// a --discover may have.
type repeatedValues []string

func (v *repeatedValues) Set(text string) error {
	*v = append(*v, text)
	return nil
}

func (*repeatedValues) String() string { return "" }

func repeatedFlag(name, usage string) cli.Flag {
	return &cli.GenericFlag{Name: name, Usage: usage, Value: new(repeatedValues)}
}

func valuesOf(c *cli.Context, flag string) []string { return *c.Generic(flag).(*repeatedValues) }

func readSetup(c *cli.Context) (s *production.Setup, err error) {
	s = &production.Setup{Folder: c.String("output"), Tenant: c.String("tenant"), Backends: valuesOf(c, "backend"), Discover: valuesOf(c, "discover")}
	for i, text := range valuesOf(c, "node") {
		n, err := production.ParseNode(text, i+1)
		if err != nil {
			return nil, fmt.Errorf("--node: %w", err)
		}
		s.Nodes = append(s.Nodes, n)
	}
	for _, text := range valuesOf(c, "nginx") {
		ip, err := production.ParseAddress(text)
		if err != nil {
			return nil, fmt.Errorf("--nginx: %w", err)
		}
		s.Proxies = append(s.Proxies, ip)
	}
	if c.IsSet("tls-cert") || c.IsSet("tls-key") || c.IsSet("ca-file") {
		s.TLS, err = readSetupTLS(c.String("tls-cert"), c.String("tls-key"), c.String("ca-file"))
	}
	return s, err
}

// readSetupTLS rejects a certificate with which nginx would reject the nodes.
func readSetupTLS(certFile, keyFile, caFile string) (*production.TLS, error) {
	if certFile == "" || keyFile == "" {
		return nil, errors.New("a certificate needs its key: want both --tls-cert and --tls-key")
	}
	chain, err := readCertificates(certFile)
	if err != nil {
		return nil, fmt.Errorf("--tls-cert: %w", err)
	}
	t := &production.TLS{Chain: pemtext.Encode(chain), Names: chain[0].DNSNames}
	if len(t.Names) == 0 {
		return nil, fmt.Errorf("--tls-cert: %s has no DNS name, and nginx verifies a node only by one: want a subjectAltName such as DNS:llm.example.com", certFile)
	}
	if err := config.CheckSecretFile(keyFile); err != nil {
		return nil, fmt.Errorf("--tls-key: %w", err)
	}
	if t.Key, err = filewatch.ReadSetting(keyFile, maxCertificateBytes); err == nil {
		t.Key, err = pemtext.PrivateKey(t.Key)
	}
	if err != nil {
		return nil, fmt.Errorf("--tls-key: %s %w", keyFile, err)
	}
	if _, err := pemtext.KeyPair(t.Chain, t.Key); err != nil {
		return nil, fmt.Errorf("--tls-key: %w", err)
	}
	authorities, err := findAuthorities(chain, caFile)
	t.Authority = pemtext.Encode(authorities)
	return t, err
}

// findAuthorities returns the CAs by which a chain is valid: the ones in caFile, none for the
// system's, or the chain's own root.
func findAuthorities(chain []*x509.Certificate, caFile string) ([]*x509.Certificate, error) {
	if caFile != "" {
		authorities, err := readCertificates(caFile)
		if err != nil {
			return nil, fmt.Errorf("--ca-file: %w", err)
		}
		return authorities, verifyToRoot(chain, authorities)
	}
	if _, err := chain[0].Verify(x509.VerifyOptions{Intermediates: pemtext.Pool(chain[1:])}); err == nil {
		return nil, nil
	}
	last := chain[len(chain)-1:]
	return last, verifyToRoot(chain, last)
}

// verifyToRoot follows a chain up to a self-signed CA, as nginx does. Go would stop at any that it
// is given.
func verifyToRoot(chain, authorities []*x509.Certificate) error {
	roots := slices.DeleteFunc(slices.Clone(authorities), func(c *x509.Certificate) bool { return !bytes.Equal(c.RawIssuer, c.RawSubject) })
	_, err := chain[0].Verify(x509.VerifyOptions{Roots: pemtext.Pool(roots), Intermediates: pemtext.Pool(slices.Concat(chain[1:], authorities))})
	if errors.As(err, new(x509.UnknownAuthorityError)) {
		return fmt.Errorf("--tls-cert: %w: want the whole chain in that file, and --ca-file FILE with the root certificate if the CA is private", err)
	} else if err != nil {
		return fmt.Errorf("--tls-cert: %w", err)
	}
	return nil
}
