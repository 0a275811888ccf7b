package link

import (
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"time"
)

// maxAgents bounds the agents that are linked at a time.
const maxAgents = 256

// nonce is a random value that prevents replay of a proof.
type nonce [32]byte

func newNonce() (n nonce) {
	rand.Read(n[:]) //nolint:errcheck // never fails
	return n
}

// The labels of the two proofs. They are part of the protocol.
const (
	agentProof = "kvca agent proof"
	nodeProof  = "kvca node proof"
)

// computeProof returns an HMAC that proves possession of token on this connection.
func (h *handshake) computeProof(label string, token []byte, agent *Hello, node nonce) []byte {
	mac := hmac.New(sha256.New, token)
	mac.Write([]byte(label))
	mac.Write(agent.nonce[:])
	mac.Write(node[:])
	mac.Write(h.binding())
	mac.Write([]byte(agent.Node))
	return mac.Sum(nil)
}

// binding returns the TLS channel binding, which prevents relaying a proof. It is nil without TLS.
func (h *handshake) binding() []byte {
	t, ok := h.stream.(*tls.Conn)
	if !ok {
		return nil
	}
	state := t.ConnectionState()
	key, err := state.ExportKeyingMaterial("EXPORTER-kvca-agent", nil, 32)
	if err != nil {
		return nil // both sides fail alike
	}
	return key
}

// authenticateAgent is the node's side of an agent's handshake, once its hello is there.
func (h *handshake) authenticateAgent(agent *Hello) (*Peer, error) {
	h.self.nonce = newNonce()
	p, ours := h.checkAgent(agent)
	if err := h.write(append(h.helloFrame(), verdictFrame(ours)...)); err != nil {
		return nil, err
	}
	if ours != nil {
		ours.peer = "agent " + agent.Node
		return nil, ours
	}
	token, known := h.l.c.Token(agent.Node)
	if !known {
		n := newNonce() // an unknown name must take as long as a wrong token
		token = n[:]
	}
	shown, err := h.readProof(kindProof)
	if err != nil {
		return nil, err
	}
	if !hmac.Equal(shown, h.computeProof(agentProof, token, agent, h.self.nonce)) || !known {
		r := &refusal{code: refusedCredential, peer: "agent " + agent.Node, text: "unknown agent name or wrong token"}
		h.write(verdictFrame(r)) //nolint:errcheck // it is refused either way
		return nil, r
	}
	own := h.computeProof(nodeProof, token, agent, h.self.nonce)
	if err := h.write(appendFrame(nil, kindAccept, len(own), own)); err != nil {
		return nil, err
	}
	p.in = h.in
	return p, nil
}

// checkAgent checks an agent's hello, before its proof.
func (h *handshake) checkAgent(agent *Hello) (*Peer, *refusal) {
	if h.l.c.Agents == nil {
		return nil, &refusal{code: refusedCredential, text: "this node accepts no forwarders: it has no --agents-file"}
	}
	version, err := negotiateVersion(&h.self, agent)
	if err != nil {
		return nil, &refusal{code: refusedProtocol, text: err.Error()}
	}
	if r := h.l.checkAgentLimit(); r != nil {
		return nil, r
	}
	p := newPeer(h, agent, version)
	p.receiver = h.l.c.Agents
	p.confirmed.Store(true)
	return p, nil
}

// readProof reads a proof, or a refusal in its place.
func (h *handshake) readProof(want byte) ([]byte, error) {
	kind, body, err := h.in.next()
	switch {
	case err != nil:
		return nil, fmt.Errorf("read proof: %w", err)
	case kind == kindRefuse:
		return nil, parseRefusal(body)
	case kind != want:
		return nil, fmt.Errorf("%w: kind %#x where a proof was expected", errGarbage, kind)
	}
	return body, nil
}

func (l *Links) checkAgentLimit() *refusal {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case l.closed:
		return &refusal{code: refusedClosing, text: fmt.Sprintf("%s is stopping", l.name)}
	case len(l.agents) >= maxAgents:
		return &refusal{code: refusedCrowded, text: fmt.Sprintf("%d forwarders are linked", maxAgents)}
	}
	return nil
}

// serveAgent runs an agent's link until it is down.
func (l *Links) serveAgent(p *Peer) {
	p.m = l.m.unregistered
	if !l.registerAgent(p) {
		p.hangUp(endedf(byShutdown, "too many forwarders are linked"))
		return
	}
	defer close(p.down)
	defer l.removeAgent(p)
	l.c.Logger.Info("agent linked", slog.String("agent", p.Name()), slog.String("host", remoteHost(p.conn)))
	p.runLoops()
	l.c.Logger.Info("agent link down", slog.String("agent", p.Name()),
		slog.String("reason", string(p.closeErr.reason)), slog.String("error", p.closeErr.Error()))
}

func (l *Links) registerAgent(p *Peer) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed || len(l.agents) >= maxAgents {
		return false
	}
	l.agents[p] = true
	return true
}

func (l *Links) removeAgent(p *Peer) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.agents, p)
}

var errNoToken = errors.New("the node did not prove that it knows the token")

// callNode is the agent's side of its handshake.
func (h *handshake) callNode(token []byte) (*Peer, error) {
	if err := h.write(h.helloFrame()); err != nil {
		return nil, err
	}
	node, err := h.readHello()
	if err != nil {
		return nil, err
	}
	if theirs, err := h.readVerdict(); err != nil {
		return nil, err
	} else if theirs != nil {
		return nil, theirs
	}
	version, err := negotiateVersion(&h.self, node)
	if err != nil {
		return nil, err
	}
	own := h.computeProof(agentProof, token, &h.self, node.nonce)
	if err := h.write(appendFrame(nil, kindProof, len(own), own)); err != nil {
		return nil, err
	}
	shown, err := h.readProof(kindAccept)
	if err != nil {
		return nil, err
	}
	if !hmac.Equal(shown, h.computeProof(nodeProof, token, &h.self, node.nonce)) {
		return nil, fmt.Errorf("node %s: %w", node.Node, errNoToken)
	}
	p := newPeer(h, node, version)
	p.in = h.in
	p.confirmed.Store(true)
	return p, nil
}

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

// acceptAll adapts a Receiver to Handler. It accepts every hello, because the proof authenticates
// the node.
type acceptAll struct{ Receiver }

// Check implements Handler.
func (acceptAll) Check(*Hello) error { return nil }

// Refused reports whether the node rejected the agent, so that an immediate retry is useless.
func Refused(err error) bool {
	r := (*refusal)(nil)
	return errors.As(err, &r) && !r.code.temporary()
}
