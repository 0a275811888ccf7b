package picker

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"io"
	"net"
	"time"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
)

// tlsHandshakeRecord is the first byte of a TLS connection.
const tlsHandshakeRecord = 0x16

// serverCredentials terminates TLS. Unlike gRPC's own, it takes clients without ALPN, as Envoy is by default.
type serverCredentials struct {
	credentials.TransportCredentials // for plain connections
	config                           *tls.Config
	// optional allows plain connections: a certificate that nobody can verify keeps nobody out.
	optional bool
}

func newCredentials(config *tls.Config) (credentials.TransportCredentials, error) {
	c := serverCredentials{TransportCredentials: insecure.NewCredentials(), config: config, optional: config == nil}
	if c.optional {
		certificate, err := selfSigned()
		if err != nil {
			return nil, fmt.Errorf("make the picker's certificate: %w", err)
		}
		c.config = &tls.Config{Certificates: []tls.Certificate{certificate}, NextProtos: []string{"h2"}}
	}
	return c, nil
}

// ServerHandshake runs under the deadline that gRPC has set on conn.
func (c serverCredentials) ServerHandshake(conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	if c.optional {
		first := make([]byte, 1)
		if _, err := io.ReadFull(conn, first); err != nil {
			return nil, nil, err
		}
		conn = peekedConn{conn, io.MultiReader(bytes.NewReader(first), conn)}
		if first[0] != tlsHandshakeRecord {
			return c.TransportCredentials.ServerHandshake(conn)
		}
	}
	secure := tls.Server(conn, c.config)
	if err := secure.Handshake(); err != nil {
		return nil, nil, err
	}
	return secure, credentials.TLSInfo{State: secure.ConnectionState()}, nil
}

// peekedConn reads its first byte again.
type peekedConn struct {
	net.Conn
	reader io.Reader
}

func (c peekedConn) Read(b []byte) (int, error) { return c.reader.Read(b) }

// selfSigned makes a certificate that outlasts the process. Its key is never stored.
func selfSigned() (tls.Certificate, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return tls.Certificate{}, err
	}
	template := &x509.Certificate{
		Subject:   pkix.Name{CommonName: "kvca-picker"},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().AddDate(10, 0, 0),
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}, err
}
