package proxy

import (
	"crypto/rand"
	"encoding/hex"
	mathrand "math/rand/v2"
	"net/http"
	"strconv"

	"kvca/proxy/backend"
	"kvca/state/cbr"
)

// requestID is the client's own id if it is fit for a log line, else a new one.
func requestID(h http.Header) (id string, own bool) {
	if ids := h["X-Request-Id"]; len(ids) == 1 && validRequestID(ids[0]) {
		return ids[0], true
	}
	var b [16]byte
	rand.Read(b[:]) // never fails
	return hex.EncodeToString(b[:]), false
}

func validRequestID(id string) bool {
	if id == "" || len(id) > 128 {
		return false
	}
	for i := range len(id) {
		if id[i] <= ' ' || id[i] > '~' {
			return false
		}
	}
	return true
}

// attemptID is the X-Request-Id of the next attempt, "" for none. vLLM takes that header for its own id of the
// request, and else the body's request_id. Two alike at once could end its engine, so an attempt has an id of its own. It
// begins with the request's id, so that the engine's logs can be searched for that.
//
// An id by which the client will abort the request stays: that of a trusted client, and one in the body that no other
// request of this node has, unless clients may not steer engines.
func (x *admission) attemptID(b *backend.Backend) string {
	c, inBody := &x.client, x.routing.parsed.RequestID
	if c.endpoint.cbr == cbr.Responses { // there it names the response, and the header does not replace it
		inBody = ""
	}
	x.refusals.hasID = false
	switch {
	case c.ownID && x.caller.trusted:
		return c.id
	case inBody != "" && !c.ownID && (x.caller.trusted || !x.cfg.Steering.Headers && x.claimBodyID(inBody)):
		return ""
	case inBody == "" && (x.refusals.bare || !b.TakesID()):
		return ""
	}
	x.refusals.hasID = inBody == ""
	if x.caller.trusted {
		return c.id
	}
	var digits [13]byte
	return c.id + "-" + string(strconv.AppendUint(digits[:0], mathrand.Uint64(), 36)) // no secret
}

// claimBodyID reports whether the request is the only one of this node with that id in its body. It then holds the
// id until it ends.
func (x *admission) claimBodyID(id string) bool {
	if x.heldID != "" {
		return true
	}
	if _, taken := x.p.bodyIDs.LoadOrStore(id, struct{}{}); taken {
		return false
	}
	x.heldID = id
	return true
}

// releaseBodyID undoes claimBodyID.
func (x *admission) releaseBodyID() {
	if x.heldID != "" {
		x.p.bodyIDs.Delete(x.heldID)
		x.heldID = ""
	}
}
