package listen

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"kvca/internal/ratelog"
)

// proxyHeaderTimeout is the deadline for a PROXY header, from its first byte on. Some balancers,
// such as AWS's, send the header only with the client's first bytes, so until then the connection
// is idle like any other.
const proxyHeaderTimeout = 5 * time.Second

// ProxyProtocol wraps l to read the PROXY header, version 1 or 2, by which a load balancer passes
// on the client's address. The header is optional from the trusted networks, and closes the
// connection from any other. Use it below TLS.
func ProxyProtocol(l net.Listener, trusted []netip.Prefix, log *slog.Logger) net.Listener {
	log = cmp.Or(log, slog.New(slog.DiscardHandler))
	return &proxyListener{Listener: l, trusted: trusted, log: log, logged: ratelog.Limiter{Every: time.Minute}}
}

// RequireProxyProtocol is like ProxyProtocol, but closes connections from the trusted
// networks that have no header. A balancer that sends none then fails at once, instead of
// letting its clients forge theirs unnoticed.
func RequireProxyProtocol(l net.Listener, trusted []netip.Prefix, log *slog.Logger) net.Listener {
	b := ProxyProtocol(l, trusted, log).(*proxyListener)
	b.required = true
	return b
}

var errNoHeader = errors.New("no PROXY header, but --proxy-protocol-required is set: enable it at the load balancer")

type proxyListener struct {
	net.Listener
	required bool
	trusted  []netip.Prefix
	log      *slog.Logger
	logged   ratelog.Limiter
}

// Accept does not wait for the header. The first method that needs it reads it.
func (l *proxyListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	if l.trusts(c.RemoteAddr()) {
		return &trustedConn{Conn: c, listener: l, idle: IdleTimeout}, nil
	}
	return &untrustedConn{Conn: c, listener: l}, nil
}

func (l *proxyListener) trusts(peer net.Addr) bool {
	tcp, ok := peer.(*net.TCPAddr)
	if !ok {
		return false
	}
	addr := tcp.AddrPort().Addr().Unmap()
	return slices.ContainsFunc(l.trusted, func(network netip.Prefix) bool { return network.Contains(addr) })
}

// warnRefused logs a rejected connection, at most once a minute.
func (l *proxyListener) warnRefused(peer net.Addr, err error) {
	if l.logged.Allow("", time.Now()) {
		l.log.Warn("connection closed: bad PROXY header", slog.String("peer", peer.String()), slog.String("error", err.Error()))
	}
}

// trustedConn is a connection from a trusted network. Its methods wait for the header.
type trustedConn struct {
	net.Conn
	listener *proxyListener
	idle     time.Duration // the limit for the first byte
	once     sync.Once
	client   net.Addr // nil if the header has none
	rest     []byte   // read with the header and not yet given to Read
	err      error
}

func (c *trustedConn) header() error {
	c.once.Do(func() {
		c.Conn.SetReadDeadline(time.Now().Add(c.idle)) // an error here also fails the read
		start := make([]byte, 256)
		n, err := c.Conn.Read(start)
		if n == 0 && err != nil { // a TCP health check, or a connection that was never used
			c.err = io.EOF
			c.Conn.Close()
			return
		}
		c.Conn.SetReadDeadline(time.Now().Add(proxyHeaderTimeout))
		var h proxyHeader
		if h, c.rest, c.err = readProxyHeader(c.Conn, start[:n]); c.err == nil && h.size == 0 && c.listener.required {
			c.err = errNoHeader
		}
		if c.err != nil {
			c.Conn.Close()
			c.listener.warnRefused(c.Conn.RemoteAddr(), c.err)
			return
		}
		if h.client.IsValid() {
			c.client = net.TCPAddrFromAddrPort(h.client)
		}
		c.Conn.SetReadDeadline(time.Time{})
	})
	return c.err
}

// readProxyHeader reads the rest of a header that begins with b. It returns what was read beyond
// the header as well.
func readProxyHeader(r io.Reader, b []byte) (proxyHeader, []byte, error) {
	for {
		h, err := parseProxyHeader(b)
		if !errors.Is(err, errIncomplete) {
			return h, b[h.size:], err
		}
		b = slices.Grow(b, 1) // the header's own length bounds it
		n, err := r.Read(b[len(b):cap(b)])
		b = b[:len(b)+n]
		if err != nil && n == 0 {
			return proxyHeader{}, nil, fmt.Errorf("read PROXY header after %d bytes: %w", len(b), err)
		}
	}
}

func (c *trustedConn) Read(b []byte) (int, error) {
	if err := c.header(); err != nil {
		return 0, err
	}
	if len(c.rest) > 0 {
		n := copy(b, c.rest)
		if c.rest = c.rest[n:]; len(c.rest) == 0 {
			c.rest = nil
		}
		return n, nil
	}
	return c.Conn.Read(b)
}

// RemoteAddr returns the client address from the header, or else the peer's.
func (c *trustedConn) RemoteAddr() net.Addr {
	if c.header(); c.client != nil {
		return c.client
	}
	return c.Conn.RemoteAddr()
}

// SetReadDeadline waits for the header, whose own deadline would undo it.
func (c *trustedConn) SetReadDeadline(t time.Time) error {
	if err := c.header(); err != nil {
		return err
	}
	return c.Conn.SetReadDeadline(t)
}

// SetDeadline is the same for both directions.
func (c *trustedConn) SetDeadline(t time.Time) error {
	if err := c.header(); err != nil {
		return err
	}
	return c.Conn.SetDeadline(t)
}

// CloseWrite half-closes the connection if it supports that.
func (c *trustedConn) CloseWrite() error { return closeWrite(c.Conn) }

var errNotTrusted = errors.New("PROXY header from outside the trusted networks")

// untrustedConn is a connection from any other network. It closes if it starts with a PROXY
// signature, which HTTP and TLS never do.
type untrustedConn struct {
	net.Conn
	listener *proxyListener
	start    [len(binStart)]byte
	seen     int // bytes of start
	checked  bool
}

func (c *untrustedConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if c.checked || n == 0 {
		return n, err
	}
	c.seen += copy(c.start[c.seen:], b[:n])
	switch seen := c.start[:c.seen]; {
	case c.seen >= len(textStart) && matchesPrefix(seen, textStart), c.seen == len(binStart) && matchesPrefix(seen, binStart):
		c.Conn.Close()
		c.listener.warnRefused(c.RemoteAddr(), errNotTrusted)
		return 0, errNotTrusted
	case !matchesPrefix(seen, textStart) && !matchesPrefix(seen, binStart):
		c.checked = true
	}
	return n, err
}

// CloseWrite half-closes the connection if it supports that.
func (c *untrustedConn) CloseWrite() error { return closeWrite(c.Conn) }

// The PROXY protocol, https://www.haproxy.org/download/3.0/doc/proxy-protocol.txt.

const (
	textStart     = "PROXY "
	maxTextHeader = 107 // the longest line of version 1, with its end
	binStart      = "\r\n\r\n\x00\r\nQUIT\n"
	binFixed      = 16
)

// proxyHeader is a parsed PROXY header.
type proxyHeader struct {
	// client is invalid for the balancer's own connections and for unknown clients.
	client netip.AddrPort
	size   int // the header's size in bytes; 0 if there is none
}

var errIncomplete = errors.New("the header is not complete")

// parseProxyHeader parses the start of a connection. It returns errIncomplete if it needs more
// bytes, and a zero header if there is none.
func parseProxyHeader(b []byte) (proxyHeader, error) {
	switch {
	case matchesPrefix(b, textStart):
		if len(b) < len(textStart) {
			return proxyHeader{}, errIncomplete
		}
		return parseText(b)
	case matchesPrefix(b, binStart):
		if len(b) < binFixed {
			return proxyHeader{}, errIncomplete
		}
		return parseBinary(b)
	}
	return proxyHeader{}, nil
}

// matchesPrefix reports whether b and start agree up to the shorter one's length.
func matchesPrefix(b []byte, start string) bool {
	n := min(len(b), len(start))
	return string(b[:n]) == start[:n]
}

// parseText reads version 1: PROXY TCP4 192.0.2.1 192.0.2.2 56324 443
func parseText(b []byte) (proxyHeader, error) {
	line := b[:min(len(b), maxTextHeader)]
	end := bytes.IndexByte(line, '\n')
	if end < 0 {
		if len(b) >= maxTextHeader {
			return proxyHeader{}, fmt.Errorf("PROXY line: expected its end within %d bytes", maxTextHeader)
		}
		return proxyHeader{}, errIncomplete
	}
	text, ok := strings.CutSuffix(string(line[:end]), "\r")
	if !ok {
		return proxyHeader{}, errors.New("PROXY line: expected a carriage return before its end")
	}
	h := proxyHeader{size: end + 1}
	words := strings.Split(text, " ")
	if words[1] == "UNKNOWN" {
		return h, nil
	}
	if len(words) != 6 || words[1] != "TCP4" && words[1] != "TCP6" {
		return proxyHeader{}, fmt.Errorf("PROXY line: expected TCP4 or TCP6, two addresses and two ports, got %q", text)
	}
	for i := range 2 { // validate the destination too
		addr, err := netip.ParseAddr(words[2+i])
		if err != nil || addr.Is4() != (words[1] == "TCP4") || addr.Zone() != "" {
			return proxyHeader{}, fmt.Errorf("PROXY line: expected an address of %s, got %q", words[1], words[2+i])
		}
		port, err := parsePort(words[4+i])
		if err != nil {
			return proxyHeader{}, err
		}
		if i == 0 {
			h.client = netip.AddrPortFrom(addr.Unmap(), port)
		}
	}
	return h, nil
}

func parsePort(s string) (uint16, error) {
	port, err := strconv.ParseUint(s, 10, 16)
	if err != nil || s != strconv.FormatUint(port, 10) {
		return 0, fmt.Errorf("PROXY line: expected a port, got %q", s)
	}
	return uint16(port), nil
}

// parseBinary parses version 2 and skips the TLVs after the addresses.
func parseBinary(b []byte) (proxyHeader, error) {
	command, family := b[12], b[13]
	size := binFixed + int(binary.BigEndian.Uint16(b[14:]))
	if command != 0x20 && command != 0x21 {
		return proxyHeader{}, fmt.Errorf("PROXY header: expected version 2 with command 0 or 1, got %#x", command)
	}
	if command == 0x20 { // LOCAL: the family and addresses are ignored
		family = 0x00
	}
	addresses := 0 // two addresses and two ports
	switch family {
	case 0x00: // unspecified
	case 0x11:
		addresses = 4 + 4 + 2 + 2
	case 0x21:
		addresses = 16 + 16 + 2 + 2
	case 0x31: // a Unix socket: no address that we could use
		addresses = 108 + 108
	default:
		return proxyHeader{}, fmt.Errorf("PROXY header: expected the family of a stream, got %#x", family)
	}
	if size < binFixed+addresses {
		return proxyHeader{}, fmt.Errorf("PROXY header: expected %d bytes of addresses, got %d", addresses, size-binFixed)
	}
	if len(b) < size {
		return proxyHeader{}, errIncomplete
	}
	h := proxyHeader{size: size}
	if family == 0x11 || family == 0x21 {
		width := (addresses - 4) / 2
		addr, _ := netip.AddrFromSlice(b[binFixed : binFixed+width])
		port := binary.BigEndian.Uint16(b[binFixed+2*width:])
		h.client = netip.AddrPortFrom(addr.Unmap(), port)
	}
	return h, nil
}
