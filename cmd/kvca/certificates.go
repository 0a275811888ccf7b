package main

import (
	"crypto/x509"
	"fmt"

	"kvca/internal/filewatch"
	"kvca/internal/pemtext"
)

// maxCertificateBytes holds a system's whole list of CAs.
const maxCertificateBytes = 4 << 20

// readCertificates returns the certificates of a PEM file in their order, and at least one.
func readCertificates(file string) (list []*x509.Certificate, err error) {
	text, err := filewatch.ReadSetting(file, maxCertificateBytes)
	if err != nil {
		return nil, fmt.Errorf("%s %w", file, err)
	}
	if list, err = pemtext.Certificates(text); err != nil {
		return nil, fmt.Errorf("%s %w", file, err)
	}
	return list, nil
}
