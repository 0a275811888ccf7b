package proxy

import (
	"crypto/rand"
	"encoding/hex"
	"net/http"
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

// claimBodyID reports whether the request is the only one of this node with that id in its body. It then holds the
// id until it ends.
func (call *call) claimBodyID(id string) bool {
	if call.heldID != "" {
		return true
	}
	if _, taken := call.service.bodyIDs.LoadOrStore(id, struct{}{}); taken {
		return false
	}
	call.heldID = id
	return true
}

// releaseBodyID undoes claimBodyID.
func (call *call) releaseBodyID() {
	if call.heldID != "" {
		call.service.bodyIDs.Delete(call.heldID)
		call.heldID = ""
	}
}
