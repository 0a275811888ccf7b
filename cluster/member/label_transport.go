package member

import (
	"io"
	"net"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
)

// labelTransport wraps memberlist's transport with a check of the cluster label. A node of another cluster is
// counted, logged and told both names, where memberlist would just hang up. It also bounds the
// number and size of streams.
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

// labelMatches takes the label off a packet and tells whether it is ours.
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

// refuseStream sends a refusal, then reads until the other side closes. Closing with unread bytes would
// reset the stream before the refusal arrives.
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
