package engine

import (
	"bytes"
	"net/http"
	"net/http/httptest"
	"testing"

	"kvca/bench/simtest"
)

func TestHeadersSetWhatAGatewayCannotKnow(t *testing.T) {
	for maxTokens, answer := range map[int]int{15: 15, 50: 25} {
		simtest.Test(t, func(t *testing.T) {
			s := started(t, ServerConfig{Profile: tenBlocks, Owners: []string{"a"}})
			body := m{"messages": []m{user("hi")}, "max_tokens": maxTokens, "stream": true}
			ask(t, s, "/v1/chat/completions", body)
			r := httptest.NewRequest(http.MethodPost, "/v1/chat/completions", bytes.NewReader(jsonOf(t, body)))
			r.Header = http.Header{OwnerHeader: {"a"}, AnswerTokensHeader: {"25"}, PictureTokensHeader: {"30"}, TokensPerWriteHeader: {"10"}}
			w := newTimed()
			s.ServeHTTP(w, r)
			s.Inspect(func(e *Engine) {
				want := Account{Prompts: 1, PromptTokens: e.Account("").PromptTokens + 30, OutputTokens: answer}
				if got := e.Account("a"); got != want {
					t.Errorf("got %+v, want %+v", got, want)
				}
			})
			// The headers, the first token, the last ones and [DONE] have a write each.
			if want := 4 + answer/10; w.flushes != want {
				t.Errorf("%d tokens took %d writes, want %d", answer, w.flushes, want)
			}
		})
	}
}
