package dns

import (
	"context"
	"errors"
	"net"
	"testing"
	"time"

	"golang.org/x/net/dns/dnsmessage"
)

// nameServer starts a DNS server on loopback. It returns an IPv6 address for every name, and fails
// all IPv4 queries.
func nameServer(t *testing.T) (address string) {
	t.Helper()
	socket, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { socket.Close() })
	go func() {
		packet := make([]byte, 512)
		for {
			n, from, err := socket.ReadFrom(packet)
			if err != nil {
				return
			}
			var m dnsmessage.Message
			if m.Unpack(packet[:n]) != nil || len(m.Questions) != 1 {
				continue
			}
			m.Response, m.RCode, m.Additionals = true, dnsmessage.RCodeServerFailure, nil
			if q := m.Questions[0]; q.Type == dnsmessage.TypeAAAA {
				m.RCode = dnsmessage.RCodeSuccess
				m.Answers = []dnsmessage.Resource{{
					Header: dnsmessage.ResourceHeader{Name: q.Name, Class: q.Class, TTL: 5},
					Body:   &dnsmessage.AAAAResource{AAAA: [16]byte{15: 1}},
				}}
			}
			if answer, err := m.Pack(); err == nil {
				socket.WriteTo(answer, from)
			}
		}
	}()
	return socket.LocalAddr().String()
}

// A dual-stack name must not lose its IPv4 addresses because of a transient server failure.
func TestFailureOfOneAddressFamilyIsAnError(t *testing.T) {
	address := nameServer(t)
	r := Strict()
	r.Dial = func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "udp", address)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	ips, err := r.LookupNetIP(ctx, "ip", "engine.example.")
	var failed *net.DNSError
	if !errors.As(err, &failed) || NotFound(err) {
		t.Errorf("%v, %v: want an error that does not say that the name is missing", ips, err)
	}
}
