package zmtp

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"time"
)

const (
	readBuffer = 32 << 10
	// A message of up to joinBytes is copied together and sent in one write.
	joinBytes = 64 << 10
)

// Conn is one connection after its handshake. One goroutine may receive while others send; Close is
// safe from any.
type Conn struct {
	c          Config
	net        net.Conn
	socketType string
	ctx        context.Context // ends the connection
	unhook     func() bool     // stops watching ctx
	close      sync.Once
	in         reader

	// Only the receiving goroutine touches these.
	up       bool // the handshake is done: reads keep the heartbeat
	answered bool // the peer has ever sent a PONG
	nextPing time.Time

	// writing has an element during a write, and guards out. A wait for a mutex would stop virtual
	// time, in which the write's deadline has to pass.
	writing chan struct{}
	out     []byte
}

// Dial makes one connection: a DEALER for a replay, a PUB for an engine that connects to its
// subscriber. ctx bounds the whole life of the connection, and its deadline bounds every Receive.
func Dial(ctx context.Context, c Config, socketType string) (*Conn, error) {
	c = c.withDefaults()
	network, address, err := Address(c.Endpoint, false)
	if c.Bind {
		err = errors.Join(err, errors.New("bind: true: want false, since Dial connects"))
	}
	if err := errors.Join(err, checkType(socketType)); err != nil {
		return nil, err
	}
	return connect(ctx, c, socketType, network, address)
}

// Accept plays the server's role on a connection that a listener has accepted: PUB or ROUTER. It
// owns conn from here on. c.Endpoint is not used.
func Accept(ctx context.Context, conn net.Conn, c Config, socketType string) (*Conn, error) {
	c = c.withDefaults()
	if err := checkType(socketType); err != nil {
		conn.Close()
		return nil, err
	}
	return open(ctx, conn, c, socketType)
}

func checkType(socketType string) error {
	if peers[socketType] == nil {
		return fmt.Errorf("socket type: %q can't be made: want SUB, DEALER, PUB or ROUTER", socketType)
	}
	return nil
}

func connect(ctx context.Context, c Config, socketType, network, address string) (*Conn, error) {
	timeout, cancel := context.WithTimeout(ctx, connectTimeout)
	nc, err := c.Dial(timeout, network, address)
	cancel()
	if err != nil {
		return nil, fmt.Errorf("connect to %s: %w", c.Endpoint, err)
	}
	conn, err := open(ctx, nc, c, socketType)
	if err != nil {
		return nil, fmt.Errorf("handshake with %s: %w", c.Endpoint, err)
	}
	return conn, nil
}

// open does the handshake on nc, which it owns.
func open(ctx context.Context, nc net.Conn, c Config, socketType string) (*Conn, error) {
	setUserTimeout(nc)
	conn := newConn(ctx, nc, c, socketType)
	conn.unhook = context.AfterFunc(ctx, conn.closeSocket)
	if err := conn.handshake(); err != nil {
		err = conn.closeCause(err)
		conn.Close()
		return nil, err
	}
	return conn, nil
}

func newConn(ctx context.Context, nc net.Conn, c Config, socketType string) *Conn {
	conn := &Conn{c: c, net: nc, socketType: socketType, ctx: ctx, writing: make(chan struct{}, 1), unhook: func() bool { return true }}
	conn.in = reader{
		src:        bufio.NewReaderSize(heartbeatReader{conn}, readBuffer),
		maxFrame:   c.MaxFrame,
		maxMessage: c.MaxMessage,
	}
	return conn
}

// Peer is the address of the other side.
func (c *Conn) Peer() string { return c.net.RemoteAddr().String() }

// Receive returns the next message; its frames are valid until the next call. For
// a PUB these are subscriptions: one frame of 0x01, or 0x00 to cancel, and the
// topic. An error is final.
func (c *Conn) Receive() ([][]byte, error) {
	for {
		frames, command, err := c.in.next()
		if err == nil && frames == nil {
			frames, err = c.handleCommand(command)
		}
		if err != nil {
			return nil, c.closeCause(err)
		}
		if frames != nil {
			return frames, nil
		}
	}
}

// handleCommand does what a command asks for; a subscription becomes a message.
func (c *Conn) handleCommand(command []byte) ([][]byte, error) {
	name, rest, err := splitCommand(command)
	if err != nil {
		return nil, err
	}
	switch name {
	case "PING":
		if len(rest) < 2 {
			return nil, fmt.Errorf("PING of %d bytes: want a time to live of 2 and a context", len(rest))
		}
		return nil, c.sendCommand("PONG", rest[2:])
	case "PONG":
		c.answered = true
	case "ERROR":
		return nil, refusal(rest)
	case "SUBSCRIBE":
		return c.subscription(1, rest), nil
	case "CANCEL":
		return c.subscription(0, rest), nil
	}
	return nil, nil
}

func (c *Conn) subscription(kind byte, topic []byte) [][]byte {
	if c.socketType != "PUB" {
		return nil
	}
	return [][]byte{append([]byte{kind}, topic...)}
}

// Send sends one message of 1 to 8 frames. It waits no longer than WriteTimeout;
// an error is final and closes the connection, since a part may have been sent.
func (c *Conn) Send(frames ...[]byte) error {
	if len(frames) == 0 || len(frames) > maxParts {
		return fmt.Errorf("send a message of %d frames: want 1 to %d", len(frames), maxParts)
	}
	total := 0
	for _, f := range frames {
		total += len(f)
	}
	c.writing <- struct{}{}
	defer func() { <-c.writing }()
	c.out = c.out[:0]
	for i, f := range frames {
		flags := byte(flagMore)
		if i == len(frames)-1 {
			flags = 0
		}
		c.out = appendHeader(c.out, flags, len(f))
		if total <= joinBytes {
			c.out = append(c.out, f...)
			continue
		}
		if err := c.flush(); err != nil {
			return err
		}
		if err := c.write(f); err != nil {
			return err
		}
	}
	return c.flush()
}

func (c *Conn) sendCommand(name string, rest []byte) error {
	c.writing <- struct{}{}
	defer func() { <-c.writing }()
	c.out = appendCommand(c.out[:0], name, rest)
	return c.flush()
}

// flush writes what is in out. c.writing is held.
func (c *Conn) flush() error {
	err := c.write(c.out)
	c.out = c.out[:0]
	return err
}

// write closes the connection if it fails. c.writing is held.
func (c *Conn) write(b []byte) error {
	if len(b) == 0 {
		return nil
	}
	err := c.net.SetWriteDeadline(time.Now().Add(c.c.WriteTimeout))
	if err == nil {
		_, err = c.net.Write(b)
	}
	if err != nil {
		c.closeSocket()
		return c.closeCause(fmt.Errorf("send: %w", err))
	}
	return nil
}

// Close ends the connection. A Receive that waits returns.
func (c *Conn) Close() error {
	c.unhook()
	c.closeSocket()
	return nil
}

// closeSocket closes the socket once; a second caller waits for the first.
func (c *Conn) closeSocket() { c.close.Do(func() { c.net.Close() }) }

// closeCause prefers the context's error, since a socket closed by the context only reports that it
// is closed.
func (c *Conn) closeCause(err error) error {
	if c.ctx.Err() != nil {
		return c.ctx.Err()
	}
	return err
}

const (
	greetingBytes  = 64
	signatureBytes = 10
	mechanism      = "NULL"
	mechanismBytes = 20
)

// greeting is what both sides send first: signature, version 3.1, mechanism, and as-server set to
// false.
var greeting = func() (g [greetingBytes]byte) {
	g[0], g[9] = 0xFF, 0x7F
	g[10], g[11] = 3, 1
	copy(g[12:12+mechanismBytes], mechanism)
	return g
}()

// handshake exchanges greetings and READY commands.
func (c *Conn) handshake() error {
	if err := c.net.SetDeadline(time.Now().Add(handshakeTimeout)); err != nil {
		return err
	}
	if _, err := c.net.Write(greeting[:]); err != nil {
		return fmt.Errorf("send the greeting: %w", err)
	}
	if err := c.readGreeting(); err != nil {
		return err
	}
	if _, err := c.net.Write(appendCommand(nil, "READY", ready(c.socketType))); err != nil {
		return fmt.Errorf("send READY: %w", err)
	}
	if err := c.readReady(); err != nil {
		return err
	}
	if err := c.net.SetDeadline(time.Time{}); err != nil {
		return err
	}
	c.up, c.nextPing = true, time.Now().Add(c.c.Heartbeat)
	return nil
}

// readGreeting checks each part as soon as it is there, since a peer that speaks another protocol
// may never send the rest.
func (c *Conn) readGreeting() error {
	var g [greetingBytes]byte
	read := func(part []byte) error {
		_, err := io.ReadFull(c.in.src, part)
		if err != nil {
			return fmt.Errorf("read the greeting: %w", cutOff(err))
		}
		return nil
	}
	if err := read(g[:signatureBytes]); err != nil {
		return err
	}
	if g[0] != 0xFF || g[9] != 0x7F {
		return fmt.Errorf("no ZeroMQ socket: it begins with %q: want the signature ff .. 7f", g[:signatureBytes])
	}
	if err := read(g[signatureBytes : signatureBytes+1]); err != nil {
		return err
	}
	if g[10] < 3 {
		return fmt.Errorf("peer speaks ZMTP %d: want 3.0 or later, which libzmq does since 4.0", g[10])
	}
	if err := read(g[signatureBytes+1:]); err != nil {
		return err
	}
	name, padding, _ := bytes.Cut(g[12:12+mechanismBytes], []byte{0})
	if string(name) != mechanism || bytes.Trim(padding, "\x00") != nil {
		return fmt.Errorf("peer wants the mechanism %q: want NULL, a socket without security", name)
	}
	return nil
}

// readReady accepts only READY and ERROR, so that an unknown peer can't make this side buffer a
// message.
func (c *Conn) readReady() error {
	flags, size, err := c.in.header()
	if err != nil {
		return fmt.Errorf("read READY: %w", cutOff(err))
	}
	if flags&flagCommand == 0 {
		return errors.New("peer sent a message before READY: want the handshake first")
	}
	body, err := c.in.readCommand(flags, size)
	if err != nil {
		return fmt.Errorf("read READY: %w", err)
	}
	name, rest, err := splitCommand(body)
	if err != nil {
		return err
	}
	switch name {
	case "READY":
		return c.checkPeer(rest)
	case "ERROR":
		return refusal(rest)
	}
	return fmt.Errorf("peer sent the command %q: want READY", name)
}

func (c *Conn) checkPeer(properties []byte) error {
	theirs, err := peerType(properties)
	if err != nil {
		return err
	}
	if want := peers[c.socketType]; !slices.Contains(want, theirs) {
		return fmt.Errorf("peer is a %.20q socket: want %s for our %s; is this the right port?", theirs, strings.Join(want, " or "), c.socketType)
	}
	return nil
}

// maxMissed is how many intervals in a row may pass without a byte.
const maxMissed = 3

// heartbeatReader reads from the connection's socket and keeps the heartbeat meanwhile.
type heartbeatReader struct{ c *Conn }

// Read waits for bytes, one interval at a time. Intervals count only during this wait, since a
// handler that was slow must not make the peer look silent.
func (p heartbeatReader) Read(b []byte) (int, error) {
	c := p.c
	if !c.up || c.c.Heartbeat < 0 {
		return c.net.Read(b)
	}
	for missed := 0; ; {
		now := time.Now()
		if err := c.ping(now); err != nil {
			return 0, err
		}
		if err := c.net.SetReadDeadline(now.Add(c.c.Heartbeat)); err != nil {
			return 0, err
		}
		n, err := c.net.Read(b)
		if n > 0 || !errors.Is(err, os.ErrDeadlineExceeded) {
			return n, err
		}
		missed++
		// A peer that has never answered a PING may be alive and idle. Its silence counts only in
		// the middle of a frame or message.
		if missed >= maxMissed && (c.answered || c.in.partial) {
			return 0, fmt.Errorf("peer was silent for %v", maxMissed*c.c.Heartbeat)
		}
	}
}

// ping sends a PING if one is due, even while messages arrive, since the peer applies this side's
// time to live to what it receives.
func (c *Conn) ping(now time.Time) error {
	if now.Before(c.nextPing) {
		return nil
	}
	c.nextPing = now.Add(c.c.Heartbeat)
	// The time to live is in tenths of a second.
	ttl := min(maxMissed*c.c.Heartbeat/(100*time.Millisecond), math.MaxUint16)
	return c.sendCommand("PING", binary.BigEndian.AppendUint16(nil, max(uint16(ttl), 1)))
}

// splitCommand splits a command's body into its name and what follows.
func splitCommand(body []byte) (name string, rest []byte, err error) {
	if len(body) == 0 || int(body[0]) == 0 || len(body) < 1+int(body[0]) {
		return "", nil, fmt.Errorf("command of %d bytes without a name: want its length and the name first", len(body))
	}
	n := 1 + int(body[0])
	return string(body[1:n]), body[n:], nil
}

func appendCommand(dst []byte, name string, rest []byte) []byte {
	dst = appendHeader(dst, flagCommand, 1+len(name)+len(rest))
	dst = append(dst, byte(len(name)))
	dst = append(dst, name...)
	return append(dst, rest...)
}

// ready is the body of a READY command that names this socket's type.
func ready(socketType string) []byte {
	const property = "Socket-Type"
	b := append([]byte{byte(len(property))}, property...)
	b = binary.BigEndian.AppendUint32(b, uint32(len(socketType)))
	return append(b, socketType...)
}

// peerType finds the socket type in a READY command's properties.
func peerType(properties []byte) (string, error) {
	for rest := properties; len(rest) > 0; {
		n := 1 + int(rest[0])
		if len(rest) < n+4 {
			return "", errors.New("READY command with a property cut off: want name, length and value")
		}
		name := string(rest[1:n])
		size := binary.BigEndian.Uint32(rest[n:])
		rest = rest[n+4:]
		if uint64(size) > uint64(len(rest)) {
			return "", fmt.Errorf("READY command with a property of %d bytes, of which %d are there", size, len(rest))
		}
		if strings.EqualFold(name, "Socket-Type") {
			return string(rest[:size]), nil
		}
		rest = rest[size:]
	}
	return "", errors.New("READY command without a Socket-Type: want one")
}

// peers says which types a socket may talk with.
var peers = map[string][]string{
	"SUB":    {"PUB", "XPUB"},
	"DEALER": {"ROUTER", "DEALER", "REP"},
	"PUB":    {"SUB", "XSUB"},
	"ROUTER": {"DEALER", "REQ", "ROUTER"},
}

// refusal returns the error in an ERROR command.
func refusal(rest []byte) error {
	if len(rest) == 0 || len(rest) < 1+int(rest[0]) {
		return errors.New("refused by the peer without a reason")
	}
	return fmt.Errorf("refused by the peer: %q", rest[1:1+int(rest[0])])
}
