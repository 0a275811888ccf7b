package credentials

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"strings"

	"golang.org/x/net/http/httpguts"

	"kvca/internal/document"
	"kvca/internal/pemtext"
)

const (
	// maxKeyBytes bounds a file of keys.
	maxKeyBytes = 64 << 10
	// maxPEMBytes bounds a file of certificates. A system's whole bundle of authorities has about 200 KiB.
	maxPEMBytes = 4 << 20
	// maxKeys leaves room for the old key beside the new one.
	maxKeys = 2
)

// Keys are the one or two lines of a key file, the preferred key first.
type Keys []string

// The formats.
var (
	// KeyFile has one path.
	KeyFile = Format[Keys]{maxKeyBytes, parseKeys}
	// Authorities has one path.
	Authorities = Format[x509.CertPool]{maxPEMBytes, parseAuthorities}
	// Certificate has the path of a certificate chain, and the path of its private key.
	Certificate = Format[tls.Certificate]{maxPEMBytes, parseCertificate}
)

func parseKeys(paths []string, contents [][]byte) (*Keys, error) {
	text, err := document.Secret(contents[0])
	if err != nil {
		return nil, fmt.Errorf("%q %w", paths[0], err)
	}
	var keys Keys
	for line := range strings.Lines(text) {
		key := strings.TrimSpace(line)
		if !httpguts.ValidHeaderFieldValue(key) {
			return nil, fmt.Errorf("%q contains a control character: want a key that fits into a header", paths[0])
		}
		if err := document.CheckSecret(key); err != nil {
			return nil, fmt.Errorf("%q %w", paths[0], err)
		}
		if key != "" {
			keys = append(keys, key)
		}
	}
	switch {
	case len(keys) == 0:
		return nil, fmt.Errorf("%q is empty: want a file with one key", paths[0])
	case len(keys) > maxKeys:
		return nil, fmt.Errorf("%q has %d lines: want one key, or a new key and the old one on the next line", paths[0], len(keys))
	}
	return &keys, nil
}

func parseAuthorities(paths []string, contents [][]byte) (*x509.CertPool, error) {
	roots, err := pemtext.Authorities(contents[0])
	if err != nil {
		return nil, fmt.Errorf("%q %w", paths[0], err)
	}
	return roots, nil
}

func parseCertificate(paths []string, contents [][]byte) (*tls.Certificate, error) {
	pair, err := pemtext.KeyPair(contents[0], contents[1])
	if err != nil {
		return nil, fmt.Errorf("%q and %q are no pair: %w", paths[0], paths[1], err)
	}
	return &pair, nil
}
