package proxy

import (
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"net/http"
	"strconv"
	"strings"

	"github.com/dchest/siphash"
)

// A response that an engine keeps belongs to the tenant that made it. Engines that keep any
// (vLLM, SGLang) give it the id that the request's request_id asks for. The gateway sets that,
// with the tenant's mark in its second half: so any node can tell whose a response is, after a
// restart too, and needs no state for it. Ids of other engines are remembered by the node that
// passed the response on.

const responseIDPrefix = "resp_"

// newResponseID is the id for a response of the request's tenant: 64 bits of chance and the
// mark, in hex digits as engines write them.
func (x *exchange) newResponseID() string {
	var chance [8]byte
	rand.Read(chance[:]) // never fails: the runtime ends the program first
	n := binary.LittleEndian.Uint64(chance[:])
	return fmt.Sprintf("%s%016x%016x", responseIDPrefix, n, x.responseMark(n))
}

// responseMark ties an id's chance to the request's tenant. Nobody can move a response to
// another tenant by it, since the engine knows it by its whole id only.
func (x *exchange) responseMark(chance uint64) uint64 {
	text := binary.LittleEndian.AppendUint64(make([]byte, 0, 64), chance)
	return siphash.Hash(x.cfg.Key.K0, x.cfg.Key.K1, append(text, x.tenant.Name...))
}

// checkOwner refuses a response of another tenant, in the same words as one that there is not.
func (x *exchange) checkOwner(id, param string) error {
	if x.tenant == nil || x.cfg.ShareResponses || x.p.pins.madeBy(id, x.tenant.Name) {
		return nil
	}
	digits, ok := strings.CutPrefix(id, responseIDPrefix)
	if ok && len(digits) == 32 {
		chance, err := strconv.ParseUint(digits[:16], 16, 64)
		mark, err2 := strconv.ParseUint(digits[16:], 16, 64)
		if err == nil && err2 == nil && mark == x.responseMark(chance) {
			return nil
		}
	}
	return responseNotFound(id, param)
}

func responseNotFound(id, param string) *apiError {
	return &apiError{
		status: http.StatusNotFound, code: "response_not_found", param: param,
		message: "No backend keeps the response " + quoteShort(id) + " for this client: it was made elsewhere or with another key, deleted, or forgotten. Send the whole conversation instead. (Gateways with --share-responses let all keys use it.)",
	}
}
