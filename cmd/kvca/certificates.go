package main

import (
	"crypto/x509"
	"encoding/pem"
	"fmt"

	"kvca/internal/filewatch"
)

// maxCertificateBytes holds a system's whole list of authorities.
const maxCertificateBytes = 4 << 20

// readCertificates returns the certificates of a PEM file in their order, and at least one.
func readCertificates(file string) (list []*x509.Certificate, err error) {
	text, err := filewatch.ReadSetting(file, maxCertificateBytes)
	if err != nil {
		return nil, fmt.Errorf("%s %w", file, err)
	}
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if certificate, err := x509.ParseCertificate(block.Bytes); err == nil { // the file may have a key too
			list = append(list, certificate)
		}
	}
	if len(list) == 0 {
		return nil, fmt.Errorf("%s holds no PEM certificate", file)
	}
	return list, nil
}

func poolOf(list []*x509.Certificate) *x509.CertPool {
	pool := x509.NewCertPool()
	for _, certificate := range list {
		pool.AddCert(certificate)
	}
	return pool
}

// encodeCertificates returns PEM, or nil for no certificates.
func encodeCertificates(list []*x509.Certificate) (text []byte) {
	for _, certificate := range list {
		text = append(text, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certificate.Raw})...)
	}
	return text
}
