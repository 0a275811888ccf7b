package backend

import (
	"net/http"
	"slices"
	"strings"
	"sync/atomic"

	"kvca/internal/credentials"
)

// apiKey is a key in the form in which it is sent.
type apiKey struct {
	secret string
	header string
	value  []string
	// isAnthropics marks an Anthropic API key without a configured header. Anthropic's SDK sends it
	// as X-Api-Key. Other vendors of that API document a bearer token.
	isAnthropics bool
}

// newAPIKey returns a bearer token, or the plain secret if header names where it goes.
func newAPIKey(secret, header string) *apiKey {
	if header == "" {
		return &apiKey{secret, "Authorization", []string{"Bearer " + secret}, strings.HasPrefix(secret, "sk-ant-api")}
	}
	return &apiKey{secret, http.CanonicalHeaderKey(header), []string{secret}, false}
}

// equal reports whether an engine can't tell the keys apart. nil is no key.
func (k *apiKey) equal(other *apiKey) bool {
	if k == nil || other == nil {
		return k == other
	}
	return k.header == other.header && k.value[0] == other.value[0]
}

// keyChoice is one version of a backend's keys, and which of them the engine accepts. A change of
// the key file makes a new one.
//
// Say the key file changes from A to B, and four engines then restart in turn. Each backend keeps
// A, and tests B once with its model list. An engine that has restarted rejects A with 401, before
// any work. That request goes out again with B, and the backend keeps B.
type keyChoice struct {
	// keys has the keys of the file, and then the one that was in use when the file changed: three
	// at most. It is empty for an engine without a key.
	keys []*apiKey
	// accepted is the key that requests get first; nil if keys is empty.
	accepted atomic.Pointer[apiKey]
	// untested says that the engine has not been asked whether it accepts keys[0].
	untested atomic.Bool
}

// newKeyChoice begins with inUse, which may be nil.
func newKeyChoice(secrets *credentials.Keys, header string, inUse *apiKey) *keyChoice {
	c := new(keyChoice)
	if secrets == nil {
		return c
	}
	for _, secret := range *secrets {
		c.keys = append(c.keys, newAPIKey(secret, header))
	}
	first := 0
	if inUse != nil {
		first = slices.IndexFunc(c.keys, inUse.equal)
	}
	if first < 0 {
		first = len(c.keys)
		c.keys = append(c.keys, inUse)
	}
	c.accepted.Store(c.keys[first])
	c.untested.Store(first > 0)
	return c
}

// try calls send with the accepted key, which is nil for none, and then with each other key as long
// as the engine rejects them. send returns the response's status, 0 for none, and releases the
// response of the previous call. A key that the engine accepts becomes the accepted one.
func (c *keyChoice) try(refuses func(status int) bool, send func(*apiKey) (status int)) {
	first := c.accepted.Load()
	if !refuses(send(first)) {
		return
	}
	for _, key := range c.keys {
		if key == first {
			continue
		}
		status := send(key)
		if refuses(status) {
			continue
		}
		if status != 0 {
			c.accepted.Store(key)
		}
		return
	}
}

// refusesRequestKey is for a request that may cause work. Its 403 may come from a filter that has
// read the engine's response.
func refusesRequestKey(status int) bool { return status == http.StatusUnauthorized }

// refusesProbeKey is for a request that is harmless to send twice. Some proxies reject a wrong key
// with 403.
func refusesProbeKey(status int) bool {
	return status == http.StatusUnauthorized || status == http.StatusForbidden
}
