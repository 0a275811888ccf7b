package link

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"time"
)

// CallConfig is how an agent reaches a node.
type CallConfig struct {
	// Addr is the node's link address, HOST:PORT.
	Addr string
	// Name and Token are the agent's credential; the token is never sent.
	Name  string
	Token []byte
	// MinProtocol and MaxProtocol are the versions that the agent speaks.
	MinProtocol, MaxProtocol uint8
	// Dial connects to Addr; default: TCP.
	Dial func(ctx context.Context, addr string) (net.Conn, error)
	// TLS protects the connection; nil: plain TCP, where others can read what is
	// streamed.
	TLS TLS
	// Receiver gets what the node says.
	Receiver Receiver
	Logger   *slog.Logger
}

// Call connects to a node as an agent, and serves the link until it ends or ctx does. It returns
// the reason once all its goroutines have ended.
func Call(ctx context.Context, c CallConfig) error {
	l, err := c.links()
	if err != nil {
		return err
	}
	timeout, cancel := context.WithTimeout(ctx, handshakeTimeout)
	conn, err := l.c.Dial(timeout, c.Addr)
	cancel()
	if err != nil {
		return fmt.Errorf("dial node at %s: %w", c.Addr, err)
	}
	h := &handshake{l: l, conn: conn, out: l.c.newNonblockingConn(conn), dialled: true, self: l.c.Self()}
	p, err := h.perform(ctx, func() (*Peer, error) { return h.callNode(c.Token) })
	if err != nil {
		conn.Close()
		return fmt.Errorf("call node at %s: %w", c.Addr, err)
	}
	p.m = l.m.unregistered
	defer close(p.down)
	defer context.AfterFunc(ctx, func() { p.end(endedf(byShutdown, "agent %s is stopping", c.Name)) })()
	p.runLoops()
	return fmt.Errorf("link with node %s at %s ended: %w", p.Name(), c.Addr, p.closeErr)
}

// links returns a minimal Links for one call, with unregistered metrics.
func (c *CallConfig) links() (*Links, error) {
	if c.Receiver == nil {
		return nil, errors.New("link: Receiver is missing")
	}
	self := Hello{
		Node: c.Name, Boot: uint64(time.Now().UnixNano()), MinProtocol: c.MinProtocol, MaxProtocol: c.MaxProtocol,
		Role: AgentRole, nonce: newNonce(),
	}
	if err := self.validate(); err != nil {
		return nil, fmt.Errorf("link: agent %q: %w", c.Name, err)
	}
	l := &Links{c: Config{
		Self: func() Hello { return self }, Dial: c.Dial, TLS: c.TLS, Handler: acceptAll{c.Receiver}, Logger: c.Logger,
	}, name: c.Name, m: newMetrics(nil)}
	l.c.setDefaults()
	return l, nil
}

// acceptAll adapts a Receiver to Handler. It accepts every hello, because the proof authenticates the
// node.
type acceptAll struct{ Receiver }

// Check implements Handler.
func (acceptAll) Check(*Hello) error { return nil }

// Refused reports whether the node rejected the agent, so that an immediate retry is useless.
func Refused(err error) bool {
	r := (*refusal)(nil)
	return errors.As(err, &r) && !r.code.temporary()
}
