package link

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/state"
)

const (
	// Lease is how long a peer may be silent before its link is closed and all that it held is
	// released. A shorter one mistakes a busy machine for a dead one.
	Lease = 1500 * time.Millisecond
	// heartbeatEvery is the idle time after which a ping is sent. Above a third of Lease, one or
	// two lost packets would close the link.
	heartbeatEvery = 400 * time.Millisecond
	// writeTimeout ends a link whose peer reads nothing.
	writeTimeout = 5 * time.Second
	// handshakeTimeout is from the connection to the last verdict.
	handshakeTimeout = 3 * time.Second
	// memberGrace is how long the link of a node that is no target is kept, since membership may
	// lag.
	memberGrace = 5 * time.Second
)

// Lane says how urgent a frame is. Lanes of one link overtake each other; within
// a lane frames arrive in the order in which they were sent.
type Lane uint8

const (
	// Urgent is for what a request waits for: reserve, its answer, release.
	Urgent Lane = iota
	// Deltas is for updates of the block map and the KV index.
	Deltas
	// Bulk is for digests and repair pages.
	Bulk

	lanes = 3
)

var laneNames = [lanes]string{"urgent", "deltas", "bulk"}

func (l Lane) String() string {
	if int(l) < lanes {
		return laneNames[l]
	}
	return fmt.Sprintf("lane %d", uint8(l))
}

// TLS gives the configurations of both ends of a connection. They are asked for
// at each handshake, so a rotated key takes effect with the next connection.
type TLS interface {
	Server() *tls.Config
	Client() *tls.Config
}

// Target is a node that is to be linked with.
type Target struct {
	Name string
	// Boot names the process that membership knows under this name; 0: any.
	Boot uint64
	Addr string
}

// Handler gets what happens on the links with other nodes.
type Handler interface {
	// Check may refuse a peer; the reason goes to the other side. It may be
	// called at any time, from any goroutine.
	Check(peer *Hello) error
	Receiver
}

// Receiver gets what comes over a link. Calls for one Peer come from one goroutine
// at a time and in order: Up, Frames, Down. None of them may block.
type Receiver interface {
	// Up comes before any frame of the peer, and after Down of an earlier link
	// to a node of the same name.
	Up(p *Peer)
	// Frame gets a frame; body is valid during the call only.
	Frame(p *Peer, kind byte, body []byte)
	// Down comes after the last frame, exactly once for each Up.
	Down(p *Peer, err error)
}

// Config describes this node, how it connects, and the bounds of its links.
type Config struct {
	// Self returns this node's hello for each handshake. The name must not change.
	Self func() Hello
	// Listener accepts the peers' connections. Run closes it.
	Listener net.Listener
	// WrapConn, if set, is applied to each connection. If its result has the method TryWrite, a
	// sender writes by itself instead of waking the link's writer.
	WrapConn func(net.Conn) net.Conn
	// Dial connects to a Target's Addr; default: TCP.
	Dial func(ctx context.Context, addr string) (net.Conn, error)
	// TLS protects both directions. With nil, any host that reaches the port can pose as a node.
	TLS TLS

	Handler Handler
	// Agents receives the frames of agents, and Token returns an agent's token. If both are nil, no
	// agent is accepted.
	Agents Receiver
	Token  func(agent string) (token []byte, ok bool)

	Logger     *slog.Logger
	Registerer prometheus.Registerer

	// Bounds are the most bytes that may wait in each lane of a link; default
	// 4 MiB, 4 MiB, 1 MiB.
	Bounds [lanes]int
}

func (c *Config) setDefaults() {
	for i, d := range [lanes]int{4 << 20, 4 << 20, 1 << 20} {
		c.Bounds[i] = cmp.Or(c.Bounds[i], d)
	}
	if c.Dial == nil {
		c.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
			var d net.Dialer
			return d.DialContext(ctx, "tcp", addr)
		}
	}
	c.Logger = cmp.Or(c.Logger, slog.New(slog.DiscardHandler))
}

func (c *Config) validate() error {
	var faults state.Faults
	faults.Want(c.Self != nil, "link: Self is missing")
	faults.Want(c.Listener != nil, "link: Listener is missing")
	faults.Want(c.Handler != nil, "link: Handler is missing")
	faults.Want((c.Agents == nil) == (c.Token == nil), "link: Agents and Token must be given both, or neither")
	for i, b := range c.Bounds {
		faults.Want(b >= 0, "link: the bound of lane %v is negative: %d", Lane(i), b)
	}
	if c.Self != nil {
		h := c.Self()
		faults.Wrap("link: Self", h.validate())
	}
	return errors.Join(faults...)
}
