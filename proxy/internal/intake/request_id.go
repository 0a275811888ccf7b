package intake

import (
	"crypto/rand"
	"encoding/hex"
	"net/http"
)

// RequestID is the client's own id if it is fit for a log line, else a new one.
func RequestID(h http.Header) (id string, own bool) {
	if ids := h["X-Request-Id"]; len(ids) == 1 && ValidRequestID(ids[0]) {
		return ids[0], true
	}
	var b [16]byte
	rand.Read(b[:]) // never fails
	return hex.EncodeToString(b[:]), false
}

// ValidRequestID reports whether an id has 1 to 128 printable ASCII characters, and no space.
func ValidRequestID(id string) bool {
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

// ClaimBodyID reports whether the request is the only one of this node with that id in its body. It then holds the
// id until it ends.
func (call *Call) ClaimBodyID(id string) bool {
	if call.heldID != "" {
		return true
	}
	if _, taken := call.Service.bodyIDs.LoadOrStore(id, struct{}{}); taken {
		return false
	}
	call.heldID = id
	return true
}

// releaseBodyID undoes ClaimBodyID.
func (call *Call) releaseBodyID() {
	if call.heldID != "" {
		call.Service.bodyIDs.Delete(call.heldID)
		call.heldID = ""
	}
}
