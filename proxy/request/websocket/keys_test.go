package websocket

import (
	"net/http"
	"slices"
	"strings"
	"testing"
)

func TestAllKeysOfAWebSocketAreChecked(t *testing.T) {
	for _, c := range []struct {
		authorization, offers, left string
		keys                        []string // the keys that Find sees
	}{
		{"", KeyProtocol + "A, realtime", "realtime", []string{"A"}},
		{"Bearer B", KeyProtocol + "A", "", []string{"B", "A"}},
		{"", KeyProtocol + "A, " + KeyProtocol + "B", "", []string{"A", "B"}},
		{"Bearer B", "realtime", "realtime", []string{"B"}},
	} {
		h := http.Header{"Sec-Websocket-Protocol": {c.offers}}
		if c.authorization != "" {
			h.Set("Authorization", c.authorization)
		}
		MoveKeyToHeader(h)
		var keys []string
		for _, name := range []string{"Authorization", "Api-Key"} {
			for _, value := range h[name] {
				if key := strings.TrimPrefix(value, "Bearer "); !slices.Contains(keys, key) {
					keys = append(keys, key)
				}
			}
		}
		if !slices.Equal(keys, c.keys) || h.Get("Sec-Websocket-Protocol") != c.left {
			t.Errorf("%q offering %q: keys %q, want %q; left %q", c.authorization, c.offers, keys, c.keys, h.Get("Sec-Websocket-Protocol"))
		}
	}
}

func TestKeyInASubprotocolMovesToTheAuthorizationHeader(t *testing.T) {
	h := http.Header{"Sec-Websocket-Protocol": {"realtime, openai-insecure-api-key.kvca-1", "openai-beta.realtime-v1"}}
	MoveKeyToHeader(h)
	if h.Get("Authorization") != "Bearer kvca-1" || h.Get("Sec-Websocket-Protocol") != "realtime, openai-beta.realtime-v1" {
		t.Errorf("%v", h)
	}
	h = http.Header{"Sec-Websocket-Protocol": {"realtime"}}
	if MoveKeyToHeader(h); len(h) != 1 || h.Get("Sec-Websocket-Protocol") != "realtime" {
		t.Errorf("%v", h)
	}
}
