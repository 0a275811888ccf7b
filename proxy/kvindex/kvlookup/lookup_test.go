package kvlookup

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"kvca/proxy/backend"
	"kvca/proxy/kvindex/tokens"
	"kvca/state/cbr"
	"kvca/state/chain"
)

const testBlockSize = 64

// tokenRequest returns the token service's request for a chat with a system prompt and these
// messages. rest holds the fields after the messages.
func tokenRequest(t *testing.T, rest string, texts ...string) tokens.Request {
	messages := `{"role":"system","content":"Be brief."}`
	for i, text := range texts {
		messages += fmt.Sprintf(`,{"role":%q,"content":%q}`, []string{"user", "assistant"}[i%2], text)
	}
	var h chain.Hasher
	h.Reset(chain.DeriveKey("test"), testBlockSize)
	parsed, err := new(cbr.Encoder).Encode(cbr.Chat, []byte(`{"model":"m","messages":[`+messages+`]`+rest+`}`), nil, &h)
	if err != nil {
		t.Fatal(err)
	}
	q := Query{client: &Client{cfg: Config{Pool: new(backend.Pool)}}}
	q.setRequest(&Prompt{Endpoint: cbr.Chat, Parsed: &parsed, Hasher: &h})
	return q.request
}

func TestCachedTokensMatchOnlyTheirOwnConversationAtAnyLength(t *testing.T) {
	for _, rest := range []string{"", `,"unknown_field":1`} {
		for length := range 2 * testBlockSize {
			question := strings.Repeat("q", length+1)
			key := tokenRequest(t, rest, question).LastMessage
			if stranger := tokenRequest(t, rest, "another question"); slices.Contains(stranger.Earlier, key) {
				t.Errorf("a question of %d bytes%s counts as an earlier turn of another chat", len(question), rest)
			}
			if next := tokenRequest(t, rest, question, "an answer", "and then?"); !slices.Contains(next.Earlier, key) {
				t.Errorf("a question of %d bytes%s is no earlier turn of its own chat", len(question), rest)
			}
		}
	}
}
