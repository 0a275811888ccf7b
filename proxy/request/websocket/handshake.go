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

// WithModel is a query whose model is another one; the rest of it stays as it is
// spelled.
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

// ExtensionsHeader is the header in which a client offers extensions. The gateway removes it, because it can't read the usage in
// compressed messages.
const ExtensionsHeader = "Sec-Websocket-Extensions"

// ChooseProtocol is the subprotocol to answer with where the engine chose none: browsers close
// a WebSocket when none of what they offered is chosen. It is "" where none was offered, and
// one with a key only where there is no other.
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

// MoveKeyToHeader takes a key out of the offered subprotocols, to where keys are looked for.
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
	h["Api-Key"] = append(h["Api-Key"], keys...) // keys that differ are for Find to refuse
}
