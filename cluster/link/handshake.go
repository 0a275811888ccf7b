package link

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"os"
	"time"
)

var errTLS = errors.New("TLS")

// handshake is a connection that is not yet a link.
type handshake struct {
	l       *Links
	conn    net.Conn // to be closed
	out     *nonblockingConn
	stream  net.Conn // out itself, or TLS on top of it
	in      frameReader
	dialled bool
	self    Hello
}

// handshake runs TLS and the exchange of hellos. target is the dialled name, or "" for an accepted
// connection. On failure the caller closes conn.
func (l *Links) handshake(ctx context.Context, conn net.Conn, target string) (*Peer, error) {
	h := &handshake{l: l, conn: conn, out: l.c.newNonblockingConn(conn), dialled: target != "", self: l.c.Self()}
	return h.perform(ctx, func() (*Peer, error) { return h.exchangeHellos(target) })
}

// perform runs TLS and then introduce, within handshakeTimeout.
func (h *handshake) perform(ctx context.Context, introduce func() (*Peer, error)) (*Peer, error) {
	conn := h.conn
	if err := conn.SetDeadline(time.Now().Add(handshakeTimeout)); err != nil {
		return nil, fmt.Errorf("handshake: %w", err)
	}
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	if err := h.startTLS(ctx); err != nil {
		return nil, err
	}
	h.in = frameReader{r: h.stream, limit: maxHello}
	p, err := introduce()
	if err != nil {
		return nil, err
	}
	if err := conn.SetDeadline(time.Time{}); err != nil {
		return nil, fmt.Errorf("handshake: %w", err)
	}
	return p, nil
}

func (h *handshake) startTLS(ctx context.Context) error {
	h.stream = h.out
	if h.l.c.TLS == nil {
		return nil
	}
	var t *tls.Conn
	if h.dialled {
		t = tls.Client(h.out, h.l.c.TLS.Client())
	} else {
		t = tls.Server(h.out, h.l.c.TLS.Server())
	}
	h.stream = t
	if err := t.HandshakeContext(ctx); err != nil {
		return fmt.Errorf("%w handshake: %w", errTLS, err)
	}
	return nil
}

// exchangeHellos exchanges hellos and verdicts. The dialler speaks first and says its
// verdict last: each side writes only when the other reads.
func (h *handshake) exchangeHellos(target string) (*Peer, error) {
	if h.dialled {
		if err := h.write(h.helloFrame()); err != nil {
			return nil, err
		}
	}
	peer, err := h.readHello()
	if err != nil {
		return nil, err
	}
	if peer.Role == AgentRole && !h.dialled {
		return h.authenticateAgent(peer)
	}
	p, ours := h.checkPeer(peer, target)
	theirs, err := h.exchangeVerdicts(ours)
	switch {
	case ours != nil: // our refusal takes precedence
		ours.peer = peer.Node
		return nil, ours
	case err != nil:
		return nil, err
	case theirs != nil:
		theirs.peer = peer.Node
		return nil, theirs
	}
	p.in = h.in // only now: it may hold what follows the verdict
	return p, nil
}

// exchangeVerdicts sends our verdict and reads theirs.
func (h *handshake) exchangeVerdicts(ours *refusal) (theirs *refusal, err error) {
	if !h.dialled {
		if err := h.write(append(h.helloFrame(), verdictFrame(ours)...)); err != nil {
			return nil, err
		}
		return h.readVerdict()
	}
	if theirs, err = h.readVerdict(); err != nil {
		return nil, err
	}
	return theirs, h.write(verdictFrame(ours))
}

// checkPeer accepts or refuses the other side's hello.
func (h *handshake) checkPeer(peer *Hello, target string) (*Peer, *refusal) {
	refuse := func(c refusalCode, format string, args ...any) (*Peer, *refusal) {
		return nil, &refusal{code: c, text: fmt.Sprintf(format, args...)}
	}
	switch {
	case peer.Node == h.self.Node:
		return refuse(refusedName, "both nodes are named %q", peer.Node)
	case h.dialled && peer.Node != target:
		return refuse(refusedName, "dialled %q, reached %q", target, peer.Node)
	}
	version, err := negotiateVersion(&h.self, peer)
	if err != nil {
		return refuse(refusedProtocol, "%v", err)
	}
	if err := h.l.c.Handler.Check(peer); err != nil {
		return refuse(refusedCheck, "%v", err)
	}
	p := newPeer(h, peer, version)
	if r := h.l.checkLink(p); r != nil {
		return nil, r
	}
	return p, nil
}

func (h *handshake) helloFrame() []byte {
	body := h.self.append(nil)
	return appendFrame(nil, kindHello, len(body), body)
}

func verdictFrame(r *refusal) []byte {
	if r == nil {
		return appendFrame(nil, kindAccept, 0)
	}
	body := r.body()
	return appendFrame(nil, kindRefuse, len(body), body)
}

func (h *handshake) write(b []byte) error {
	if _, err := h.stream.Write(b); err != nil {
		return fmt.Errorf("handshake: %w", err)
	}
	return nil
}

func (h *handshake) readHello() (*Hello, error) {
	kind, body, err := h.in.next()
	if err != nil {
		return nil, fmt.Errorf("read hello: %w", err)
	}
	if kind != kindHello {
		return nil, fmt.Errorf("%w: kind %#x where a hello was expected", errGarbage, kind)
	}
	peer, err := decodeHello(body)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errGarbage, err)
	}
	return peer, nil
}

func (h *handshake) readVerdict() (*refusal, error) {
	kind, body, err := h.in.next()
	if err != nil {
		return nil, fmt.Errorf("read verdict: %w", err)
	}
	switch kind {
	case kindAccept:
		return nil, nil
	case kindRefuse:
		return parseRefusal(body), nil
	}
	return nil, fmt.Errorf("%w: kind %#x where a verdict was expected", errGarbage, kind)
}

// A refusal is a handshake that one side ended on purpose.
type refusal struct {
	code   refusalCode
	text   string
	theirs bool
	peer   string // the other side's name
}

type refusalCode uint8

// These values are part of the protocol. Unknown ones count as other.
const (
	refusedOther      refusalCode = iota
	refusedProtocol               // no common version
	refusedName                   // not the node that was dialled, or our own name
	refusedCheck                  // Handler.Check
	refusedDuplicate              // there is a link already, and it is the one to keep
	refusedCrowded                // too many links of nodes that membership does not know
	refusedClosing                // the node is about to stop
	refusedCredential             // an agent's: unknown, or not proved
)

var refusalNames = []string{"other", "protocol", "name", "check", "duplicate", "crowded", "closing", "credential"}

func (c refusalCode) String() string {
	if int(c) < len(refusalNames) {
		return refusalNames[c]
	}
	return refusalNames[refusedOther]
}

// temporary reports whether the refusal is transient. Those are not logged and do not slow down
// dialling.
func (c refusalCode) temporary() bool {
	return c == refusedDuplicate || c == refusedCrowded || c == refusedClosing
}

func (r *refusal) Error() string {
	if r.theirs {
		return "rejected by the other side: " + r.text
	}
	return "refused: " + r.text
}

// maxReason bounds what the other side may make us log.
const maxReason = 512

func (r *refusal) body() []byte {
	text := r.text[:min(len(r.text), maxReason)]
	return append([]byte{byte(r.code)}, text...)
}

func parseRefusal(body []byte) *refusal {
	r := &refusal{theirs: true}
	if len(body) > 0 {
		r.code = refusalCode(body[0])
		r.text = string(body[1:min(len(body), 1+maxReason)])
	}
	return r
}

// failureLabel names what went wrong before a link was up, for the counter.
func failureLabel(err error) string {
	switch {
	case errors.Is(err, errGarbage):
		return "garbage"
	case errors.Is(err, errTLS):
		return "tls"
	case errors.Is(err, os.ErrDeadlineExceeded):
		return "timeout"
	}
	return "lost"
}
