package websocket

import (
	"net/http"
	"net/url"
	"strings"

	"golang.org/x/net/http/httpguts"
)

// IsRequested reports whether the request asks for a WebSocket in the way of HTTP/1.1.
func IsRequested(r *http.Request) bool {
	return r.ProtoMajor == 1 && strings.EqualFold(r.Header.Get("Upgrade"), "websocket") && httpguts.HeaderValuesContainsToken(r.Header["Connection"], "upgrade")
}

// WithModel returns the query with another model. The rest of it stays unchanged.
func WithModel(query, model string) string {
	pairs := strings.Split(query, "&")
	for i, pair := range pairs {
		key, _, _ := strings.Cut(pair, "=")
		if plain, err := url.QueryUnescape(key); err == nil && plain == "model" {
			pairs[i] = "model=" + url.QueryEscape(model)
		}
	}
	return strings.Join(pairs, "&")
}

// KeyProtocol is how browsers, which can't set headers of a WebSocket, send a key: as
// the end of one of the subprotocols that they offer.
const KeyProtocol = "openai-insecure-api-key."

// ProtocolHeader is the header in which a client offers subprotocols, and an engine chooses one.
const ProtocolHeader = "Sec-Websocket-Protocol"

// ExtensionsHeader is the header in which a client offers extensions. The gateway removes it,
// because it can't read the usage in compressed messages.
const ExtensionsHeader = "Sec-Websocket-Extensions"

// ChooseProtocol returns the subprotocol for the response if the engine chose none. Browsers close
// a WebSocket when none of their offers is chosen. It returns "" if none was offered, and a
// subprotocol with a key only if there is no other.
func ChooseProtocol(offered []string) (chosen string) {
	for word := range strings.SplitSeq(strings.Join(offered, ","), ",") {
		switch word = strings.TrimSpace(word); {
		case word == "realtime":
			return word
		case word != "" && (chosen == "" || strings.HasPrefix(chosen, KeyProtocol)):
			chosen = word
		}
	}
	return chosen
}

// MoveKeyToHeader moves a key from the offered subprotocols into the header that authentication
// reads.
func MoveKeyToHeader(h http.Header) {
	var left []string
	var keys []string
	for word := range strings.SplitSeq(strings.Join(h[ProtocolHeader], ","), ",") {
		word = strings.TrimSpace(word)
		if found, ok := strings.CutPrefix(word, KeyProtocol); ok {
			keys = append(keys, found)
		} else if word != "" {
			left = append(left, word)
		}
	}
	if len(keys) == 0 {
		return
	}
	if delete(h, ProtocolHeader); len(left) > 0 {
		h[ProtocolHeader] = []string{strings.Join(left, ", ")}
	}
	if h["Authorization"] == nil {
		h["Authorization"] = []string{"Bearer " + keys[0]}
	}
	h["Api-Key"] = append(h["Api-Key"], keys...) // Find rejects keys that differ
}
