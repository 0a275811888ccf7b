package simtest

import (
	"crypto/ecdsa"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"math/big"
	"net"
	"testing"
	"time"
)

// authorityLifetime is how long an Authority and its certificates are valid.
const authorityLifetime = 24 * time.Hour

// Authority signs certificates for a test. In virtual time, make it inside the test's bubble.
type Authority struct {
	// PEM is its own certificate.
	PEM string

	certificate *x509.Certificate
	key         *ecdsa.PrivateKey
}

// NewAuthority returns an authority that is valid for a day.
func NewAuthority(t *testing.T, name string) *Authority {
	t.Helper()
	a := &Authority{key: newKey(t), certificate: &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: name}, NotAfter: time.Now().Add(authorityLifetime),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}}
	a.PEM = encodePEM("CERTIFICATE", sign(t, a.certificate, a.certificate, a.key, a.key))
	return a
}

// Issue returns a certificate and its key in PEM. It is valid for a day, for a server or a client
// whose name or IP address is host.
func (a *Authority) Issue(t *testing.T, host string) (cert, key string) {
	t.Helper()
	leaf := &x509.Certificate{
		SerialNumber: big.NewInt(2), Subject: pkix.Name{CommonName: host}, NotAfter: time.Now().Add(authorityLifetime),
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
	if ip := net.ParseIP(host); ip != nil {
		leaf.IPAddresses = []net.IP{ip}
	} else {
		leaf.DNSNames = []string{host}
	}
	leafKey := newKey(t)
	der, err := x509.MarshalPKCS8PrivateKey(leafKey)
	if err != nil {
		t.Fatal(err)
	}
	return encodePEM("CERTIFICATE", sign(t, leaf, a.certificate, leafKey, a.key)), encodePEM("PRIVATE KEY", der)
}

// ServerTLS returns the settings of a server at host. With clients, it requires a client
// certificate from one of those authorities.
func (a *Authority) ServerTLS(t *testing.T, host string, clients ...*Authority) *tls.Config {
	t.Helper()
	cert, key := a.Issue(t, host)
	pair, err := tls.X509KeyPair([]byte(cert), []byte(key))
	if err != nil {
		t.Fatal(err)
	}
	config := &tls.Config{Certificates: []tls.Certificate{pair}, ClientCAs: x509.NewCertPool()}
	for _, trusted := range clients {
		config.ClientAuth = tls.RequireAndVerifyClientCert
		config.ClientCAs.AppendCertsFromPEM([]byte(trusted.PEM))
	}
	return config
}

func encodePEM(kind string, der []byte) string {
	return string(pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}))
}
