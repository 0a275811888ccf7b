package member

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
)

// labelTransport wraps memberlist's transport with a check of the cluster label. A node of another
// cluster is counted, logged and sent both names, where memberlist would just hang up. It also
// bounds the number and size of streams.
//
// Two goroutines forward packets and streams, and one more reads the label of each stream. All end
// with Shutdown.
type labelTransport struct {
	memberlist.Transport
	label     string
	encrypted bool // only our nodes can send readable messages
	events    transportEvents
	packets   chan *memberlist.Packet
	incoming  chan net.Conn
	done      chan struct{}
	wait      sync.WaitGroup

	closing sync.Once
	mu      sync.Mutex
	open    map[net.Conn]struct{} // inbound streams
	dialled map[net.Conn]struct{}
}

// transportEvents receives what the transport accepts and rejects.
type transportEvents interface {
	onPacket(from string)               // a packet of this cluster
	onOtherCluster(label, from string)  // a packet or stream of another cluster
	onMalformed(transport string)       // a missing label or an oversized message
	onRefusedBy(address, answer string) // a dialled node refused us
	onTooManyStreams()                  // maxStreams was reached
}

var _ memberlist.NodeAwareTransport = (*labelTransport)(nil)

const (
	maxStreams     = 64              // open at a time from outside
	maxStreamBytes = 4 << 20         // read from one: far above the state of maxKnown
	labelTimeout   = 2 * time.Second // for a stream's first bytes
	maxAnswer      = 1024            // bytes of a refusal that are read
)

func newLabelTransport(inner memberlist.Transport, label string, sealed bool, w transportEvents) *labelTransport {
	g := &labelTransport{
		Transport: inner, label: label, encrypted: sealed, events: w,
		packets:  make(chan *memberlist.Packet),
		incoming: make(chan net.Conn),
		done:     make(chan struct{}),
		open:     map[net.Conn]struct{}{},
		dialled:  map[net.Conn]struct{}{},
	}
	g.wait.Go(g.forwardPackets)
	g.wait.Go(g.forwardStreams)
	return g
}

func (g *labelTransport) forwardPackets() {
	for {
		select {
		case p := <-g.Transport.PacketCh():
			if !g.labelMatches(p) {
				continue
			}
			g.events.onPacket(p.From.String())
			select {
			case g.packets <- p:
			case <-g.done:
				return
			}
		case <-g.done:
			return
		}
	}
}

// labelMatches removes a packet's label and reports whether it is ours.
func (g *labelTransport) labelMatches(p *memberlist.Packet) bool {
	buf, label, err := memberlist.RemoveLabelHeaderFromPacket(p.Buf)
	switch {
	case err != nil || label == "":
		g.events.onMalformed("packet")
		return false
	case label != g.label:
		g.events.onOtherCluster(label, p.From.String())
		return false
	case !g.encrypted && isCompressed(buf):
		g.events.onMalformed("packet")
		return false
	}
	p.Buf = buf
	return true
}

func (g *labelTransport) forwardStreams() {
	for {
		select {
		case c := <-g.Transport.StreamCh():
			if !g.trackStream(c) {
				g.events.onTooManyStreams()
				_ = c.Close()
				continue
			}
			g.wait.Go(func() { g.checkStream(c) })
		case <-g.done:
			return
		}
	}
}

func (g *labelTransport) trackStream(c net.Conn) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if len(g.open) >= maxStreams {
		return false
	}
	g.open[c] = struct{}{}
	return true
}

// checkStream reads a stream's label and hands it on, or answers that it is not ours.
func (g *labelTransport) checkStream(c net.Conn) {
	stream := &limitedConn{c, maxStreamBytes, g}
	_ = c.SetDeadline(time.Now().Add(labelTimeout))
	labelled, label, err := memberlist.RemoveLabelHeaderFromStream(stream)
	switch {
	case err != nil || label == "":
		g.events.onMalformed("stream")
		_ = stream.Close()
	case label != g.label:
		g.events.onOtherCluster(label, c.RemoteAddr().String())
		g.refuseStream(stream, label)
	default:
		g.deliverStream(newPeekConn(labelled))
	}
}

// deliverStream gives memberlist a stream.
func (g *labelTransport) deliverStream(c *peekConn) {
	if !g.encrypted && !c.withinLimits() {
		g.events.onMalformed("stream")
		_ = c.Close()
		return
	}
	select {
	case g.incoming <- c:
	case <-g.done:
		_ = c.Close()
	}
}

// refuseStream sends a refusal, then reads until the other side closes. Closing with unread bytes
// would reset the stream before the refusal arrives.
func (g *labelTransport) refuseStream(stream net.Conn, label string) {
	r := refusal{reason: otherCluster, text: otherClusterText(label, g.label)}
	_, _ = stream.Write(appendMsgpack([]byte{errMsg}, map[string]string{"Error": r.Error()}))
	_, _ = io.Copy(io.Discard, stream)
	_ = stream.Close()
}

func (g *labelTransport) PacketCh() <-chan *memberlist.Packet { return g.packets }
func (g *labelTransport) StreamCh() <-chan net.Conn           { return g.incoming }

func (g *labelTransport) WriteToAddress(b []byte, a memberlist.Address) (time.Time, error) {
	return g.WriteTo(b, a.Addr)
}

func (g *labelTransport) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	return g.DialAddressTimeout(memberlist.Address{Addr: addr}, timeout)
}

// DialAddressTimeout also gives the stream a first deadline: memberlist writes the
// label before it sets its own.
func (g *labelTransport) DialAddressTimeout(a memberlist.Address, timeout time.Duration) (net.Conn, error) {
	c, err := g.Transport.DialTimeout(a.Addr, timeout)
	if err != nil {
		return nil, err
	}
	_ = c.SetDeadline(time.Now().Add(timeout))
	g.mu.Lock()
	defer g.mu.Unlock()
	g.dialled[c] = struct{}{}
	return &outbound{peekConn: newPeekConn(&limitedConn{c, maxStreamBytes, g}), transport: g}, nil
}

// Shutdown closes the transport, then the streams that memberlist is still busy with,
// so that its goroutines end.
func (g *labelTransport) Shutdown() (err error) {
	g.closing.Do(func() {
		err = g.Transport.Shutdown()
		close(g.done)
		g.closeStreams()
		g.wait.Wait()
	})
	return err
}

func (g *labelTransport) closeStreams() {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, set := range []map[net.Conn]struct{}{g.open, g.dialled} {
		for c := range set {
			_ = c.Close()
		}
	}
}

// limitedConn is a stream with a limit on the bytes read.
type limitedConn struct {
	net.Conn
	left      int
	transport *labelTransport
}

func (l *limitedConn) Read(b []byte) (int, error) {
	if l.left <= 0 {
		return 0, fmt.Errorf("read gossip stream: more than %d bytes", maxStreamBytes)
	}
	n, err := l.Conn.Read(b[:min(len(b), l.left)])
	l.left -= n
	return n, err
}

// Close also makes room for another stream.
func (l *limitedConn) Close() error {
	l.transport.mu.Lock()
	delete(l.transport.open, l.Conn)
	delete(l.transport.dialled, l.Conn)
	l.transport.mu.Unlock()
	return l.Conn.Close()
}

// outbound is a dialled stream. It checks the answer for another cluster's refusal, which
// memberlist can't read when encryption is on.
type outbound struct {
	*peekConn
	transport *labelTransport
	checked   bool
}

func (o *outbound) Read(b []byte) (int, error) {
	if !o.checked {
		o.checked = true
		if err := o.checkAnswer(); err != nil {
			return 0, err
		}
	}
	return o.peekConn.Read(b)
}

func (o *outbound) checkAnswer() error {
	ok := o.withinLimits() // waits for the first bytes
	if !ok && !o.transport.encrypted {
		o.transport.events.onMalformed("stream")
		return errOversized
	}
	if head, _ := o.r.Peek(o.r.Buffered()); len(head) > 0 {
		if text, ok := refusalIn(head); ok {
			o.transport.events.onRefusedBy(o.RemoteAddr().String(), text)
			return errors.New(text)
		}
	}
	return nil
}

// refusalIn extracts a refusal from the first bytes of an answer.
func refusalIn(b []byte) (string, bool) {
	if b[0] != errMsg {
		return "", false
	}
	at := bytes.Index(b, []byte(refusedPrefix))
	if at < 0 {
		return "", false
	}
	return strings.ToValidUTF8(string(b[at:]), "?"), true
}

// Without encryption, any host can send gossip. memberlist trusts a message's declared size, up to
// tens of megabytes, and decompresses by up to a thousand times. So the transport first rejects
// what our nodes never send: compression, user messages on streams, user state, and oversized
// member lists.

// memberlist's message types.
const (
	pingMsg     = 0
	pushPullMsg = 6
	compoundMsg = 7
	userMsg     = 8
	compressMsg = 9
	encryptMsg  = 10
	hasCrcMsg   = 12
	errMsg      = 13 // carries an error's text
)

const (
	crcHead   = 5
	stateHead = 64            // more than a state's header has, less than one with a node
	maxStates = 16 * maxKnown // nodes in a state; the dead are in it for a while
)

var errOversized = errors.New("gossip stream declares a size above the limit")

// isCompressed reports whether a packet holds something compressed.
func isCompressed(b []byte) bool {
	if len(b) >= crcHead && b[0] == hasCrcMsg {
		b = b[crcHead:]
	}
	if len(b) < 2 || b[0] != compoundMsg {
		return len(b) > 0 && b[0] == compressMsg
	}
	n := int(b[1])
	if b = b[2:]; len(b) < 2*n {
		return false
	}
	sizes, parts := b[:2*n], b[2*n:]
	for ; len(sizes) > 0; sizes = sizes[2:] {
		size := int(binary.BigEndian.Uint16(sizes))
		if size > len(parts) {
			return false // memberlist leaves off here too
		}
		if size > 0 && (parts[0] == compressMsg || parts[0] == compoundMsg) {
			return true
		}
		parts = parts[size:]
	}
	return false
}

// peekConn is a stream whose first bytes can be inspected before they are read.
type peekConn struct {
	net.Conn
	r *bufio.Reader
}

func newPeekConn(c net.Conn) *peekConn { return &peekConn{c, bufio.NewReaderSize(c, maxAnswer)} }

func (b *peekConn) Read(p []byte) (int, error) { return b.r.Read(p) }

// withinLimits waits for a stream's first bytes and reports whether one of our nodes could have
// sent them. A stream that ends earlier is left to memberlist.
func (b *peekConn) withinLimits() bool {
	kind, err := b.r.Peek(1)
	if err != nil {
		return true
	}
	switch kind[0] {
	case compressMsg, userMsg:
		return false
	case pushPullMsg:
		head, _ := b.r.Peek(1 + stateHead)
		return stateWithinLimits(head[1:])
	}
	return true
}

// stateWithinLimits checks the header of a state exchange, a small msgpack map.
func stateWithinLimits(b []byte) bool {
	d := newDecoder(b)
	for range d.readMapLen() {
		name := d.readString()
		if name == "Join" {
			d.readBool()
			continue
		}
		n := d.readUint()
		if !(name == "Nodes" && n <= maxStates || name == "UserStateLen" && n == 0) {
			return false
		}
	}
	return d.err == nil
}
