package stored

import (
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"net/http"
	"strconv"
	"strings"

	"github.com/dchest/siphash"

	"kvca/proxy/internal/apierror"
	"kvca/state/chain"
)

// A response that an engine keeps belongs to the tenant that made it. Engines that keep any
// (vLLM, SGLang) give it the id that the request's request_id asks for. The gateway sets that,
// with the tenant's mark in its second half: so any node can tell whose a response is, after a
// restart too, and needs no state for it. Ids of other engines are remembered by the node that
// passed the response on.

const responseIDPrefix = "resp_"

// NewID makes an id of 64 random bits and the tenant's mark, in hex as engines write ids.
func NewID(key chain.Key, tenant string) string {
	var random [8]byte
	rand.Read(random[:]) // never fails: the runtime ends the program first
	n := binary.LittleEndian.Uint64(random[:])
	return fmt.Sprintf("%s%016x%016x", responseIDPrefix, n, responseMark(key, tenant, n))
}

// responseMark ties an id's random half to the tenant. Replacing the mark gives access to nothing,
// since the engine knows a response only by its whole id.
func responseMark(key chain.Key, tenant string, random uint64) uint64 {
	text := binary.LittleEndian.AppendUint64(make([]byte, 0, 64), random)
	return siphash.Hash(key.K0, key.K1, append(text, tenant...))
}

// Owns reports whether the tenant made a response.
func (p *Locator) Owns(key chain.Key, tenant, id string) bool {
	if p.madeBy(id, tenant) {
		return true
	}
	digits, ok := strings.CutPrefix(id, responseIDPrefix)
	if !ok || len(digits) != 32 {
		return false
	}
	random, err := strconv.ParseUint(digits[:16], 16, 64)
	mark, err2 := strconv.ParseUint(digits[16:], 16, 64)
	return err == nil && err2 == nil && mark == responseMark(key, tenant, random)
}

// NotFound is the error both for an unknown response and for another tenant's.
func NotFound(id, param string) *apierror.Error {
	return &apierror.Error{
		Status: http.StatusNotFound, Code: "response_not_found", Param: param,
		Message: "No backend keeps the response " + apierror.Quote(id) + " for this client: it was made elsewhere or with another key, deleted, or forgotten. Send the whole conversation instead. (Gateways with --share-responses let all keys use it.)",
	}
}
