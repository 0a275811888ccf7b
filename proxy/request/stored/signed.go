package stored

import (
	"bytes"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"strings"
)

// A provider chooses the ids of its responses. So the gateway appends a signature of the tenant to
// the id that the client gets, and removes it from the id that the provider gets. The signature's
// secret is the provider's API key, which all nodes have and no tenant knows, or else the hash key.
const (
	signaturePrefix = "-kvca"
	signatureDigits = 16
)

// Sign returns the id under which a tenant gets a provider's response.
func Sign(id, tenant, secret string) string {
	mac := hmac.New(sha256.New, []byte(secret))
	fmt.Fprintf(mac, "owner of %q is %q", id, tenant)
	return id + signaturePrefix + hex.EncodeToString(mac.Sum(nil))[:signatureDigits]
}

// Unsigned returns the id that the backend knows. It does not check the signature.
func Unsigned(id string) string {
	if end := len(id) - signatureDigits - len(signaturePrefix); end > 0 && strings.HasPrefix(id[end:], signaturePrefix) {
		return id[:end]
	}
	return id
}

// Signer signs the ids in a provider's response while that passes to the client.
type Signer struct {
	Tenant, Secret string

	held []byte // the last piece's end, if an id may continue in the next
}

// Sign returns the next piece with a signature in each JSON string that equals one of the ids. An
// id is random, so only the provider can have written it. isLast says that no piece follows.
func (s *Signer) Sign(piece []byte, isLast bool, ids ...string) []byte {
	text := append(s.held, piece...)
	for _, id := range ids {
		if quoted := `"` + id + `"`; id != "" && bytes.Contains(text, []byte(quoted)) {
			text = bytes.ReplaceAll(text, []byte(quoted), []byte(`"`+Sign(id, s.Tenant, s.Secret)+`"`))
		}
	}
	end := bytes.LastIndexByte(text, '"')
	if isLast || end < 0 || end+1 < len(text) && !validResponseID(string(text[end+1:])) {
		end = len(text)
	}
	s.held = bytes.Clone(text[end:])
	return text[:end]
}
