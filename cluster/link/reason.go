package link

import (
	"errors"
	"fmt"
	"os"
)

// reason is why a link ended, as a label value.
type reason string

const (
	byLease     reason = "lease"      // the peer was silent for too long
	byRead      reason = "lost"       // the connection broke, or the other side closed it without a word
	byWrite     reason = "write"      // nothing could be written, or not in time
	byGarbage   reason = "garbage"    // what came was no frame
	byPeer      reason = "peer"       // the other side said that it closes
	byReplaced  reason = "replaced"   // a newer connection of the same node took its place
	byNotMember reason = "not_member" // membership does not know the node
	byCaller    reason = "caller"     // Peer.Close
	byShutdown  reason = "shutdown"   // Run's context ended
)

// closeError is why a link ended, as a label and as an error.
type closeError struct {
	reason reason
	err    error
}

func (e *closeError) Error() string { return e.err.Error() }
func (e *closeError) Unwrap() error { return e.err }

func ended(r reason, err error) *closeError { return &closeError{r, err} }

func endedf(r reason, format string, args ...any) *closeError {
	return &closeError{r, fmt.Errorf(format, args...)}
}

// isSent reports whether the reason is sent to the other side before closing.
func (r reason) isSent() bool {
	return r == byReplaced || r == byNotMember || r == byCaller || r == byShutdown || r == byGarbage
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
		return "refused by the other side: " + r.text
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
