// Package pemtext reads certificates and private keys in PEM, as OpenSSL reads them and as editors save them. Its errors name the cause,
// and continue a sentence that begins with the file's name.
package pemtext

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"encoding/asn1"
	"encoding/pem"
	"errors"
	"fmt"
	"strings"

	"kvca/internal/document"
)

const certificateType = "CERTIFICATE"

// readBlocks refuses an incomplete block, as a half-written file has. Package pem would skip it, and so lose a certificate in silence.
func readBlocks(file []byte) (blocks []*pem.Block, err error) {
	if rest, err := asn1.Unmarshal(file, new(asn1.RawValue)); err == nil && len(rest) == 0 && file[0] == 0x30 {
		return nil, errors.New("is binary, as DER and PKCS #12 are: want PEM, which openssl x509, pkey or pkcs12 writes")
	}
	text, err := document.Plain(file)
	if err != nil {
		return nil, err
	}
	text = bytes.ReplaceAll(text, []byte("\ufeff"), nil) // each file of a concatenated chain may have had a byte order mark
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		blocks = append(blocks, block)
	}
	if len(blocks) < bytes.Count(text, []byte("-----BEGIN ")) {
		return nil, errors.New("is truncated or damaged: want complete PEM, with each BEGIN and END on a line of its own and not indented")
	}
	return blocks, nil
}

// Certificates returns the certificates of a file in their order, and at least one. It skips keys,
// and certificates that Go can't parse, of which a system's list of authorities may have some.
func Certificates(file []byte) (list []*x509.Certificate, err error) {
	blocks, err := readBlocks(file)
	for _, block := range blocks {
		if !strings.HasSuffix(block.Type, certificateType) { // OpenSSL also writes TRUSTED CERTIFICATE
			continue
		}
		var first asn1.RawValue // OpenSSL's trust settings follow it
		_, unreadable := asn1.Unmarshal(block.Bytes, &first)
		certificate, invalid := x509.ParseCertificate(first.FullBytes)
		if cause := cmp.Or(unreadable, invalid); cause != nil {
			err = fmt.Errorf("contains no certificate that can be used: %w", cause)
		} else {
			list = append(list, certificate)
		}
	}
	if len(list) == 0 {
		return nil, cmp.Or(err, errors.New("contains no certificate: want PEM, with BEGIN CERTIFICATE"))
	}
	return list, nil
}

// Authorities is Certificates for a file whose certificates are trusted.
func Authorities(file []byte) (*x509.CertPool, error) {
	list, err := Certificates(file)
	return Pool(list), err
}

// Pool returns an empty pool for no certificates.
func Pool(list []*x509.Certificate) *x509.CertPool {
	pool := x509.NewCertPool()
	for _, certificate := range list {
		pool.AddCert(certificate)
	}
	return pool
}

// Encode returns PEM, or nil for no certificates.
func Encode(list []*x509.Certificate) (text []byte) {
	for _, certificate := range list {
		text = append(text, pem.EncodeToMemory(&pem.Block{Type: certificateType, Bytes: certificate.Raw})...)
	}
	return text
}

// PrivateKey returns a file's first private key, in plain PEM.
func PrivateKey(file []byte) ([]byte, error) {
	blocks, err := readBlocks(file)
	for _, block := range blocks {
		switch {
		case !strings.HasSuffix(block.Type, "PRIVATE KEY"):
		case strings.HasPrefix(block.Type, "ENCRYPTED"), strings.Contains(block.Headers["Proc-Type"], "ENCRYPTED"):
			return nil, errors.New("is protected by a password: remove that with openssl pkey -in FILE -out NEW_FILE")
		default:
			return pem.EncodeToMemory(block), nil
		}
	}
	return nil, cmp.Or(err, errors.New("contains no private key: want PEM, with BEGIN PRIVATE KEY"))
}

// KeyPair reads a certificate with its chain, and its key. Its error is a whole clause.
func KeyPair(certificateFile, keyFile []byte) (tls.Certificate, error) {
	chain, err := Certificates(certificateFile)
	if err != nil {
		return tls.Certificate{}, fmt.Errorf("the certificate's file %w", err)
	}
	key, err := PrivateKey(keyFile)
	if err != nil {
		return tls.Certificate{}, fmt.Errorf("the key's file %w", err)
	}
	pair, err := tls.X509KeyPair(Encode(chain), key)
	if err != nil {
		return pair, fmt.Errorf("%w: want the certificate's own key, of the type RSA (not RSA-PSS), Ed25519, or ECDSA with a named curve", err)
	}
	return pair, nil
}
